package main

import (
	"encoding/csv"
	"encoding/json"
	"fmt"
	"net/http"
	"path"
	"strconv"
	"strings"
	"sync/atomic"
	"testing"

	"github.com/stretchr/testify/require"

	"penstock/client/apitype"
)

// sparseLetters is a node whose channel has one event in each log entry, with its index as its data. Every step-th is a dead
// letter. Pages of the channel begin at firstReadable.
type sparseLetters struct {
	letters, step, firstReadable int

	requests, served atomic.Int64 // for events, and the events in their responses
}

func (s *sparseLetters) event(index int) string {
	s.served.Add(1)
	return fmt.Sprintf(`{"specversion":"1.0","id":"e","source":"/s","type":"t","penstockindex":%d,"penstockordinal":0,"data":[ %[1]d ]}`, index)
}

func (s *sparseLetters) serve(w http.ResponseWriter, r *http.Request) {
	switch {
	case r.URL.Path == "/v1/dlq":
		var page apitype.DeadLetterPage
		for i := 1; i <= s.letters; i++ {
			page.DeadLetters = append(page.DeadLetters, apitype.DeadLetter{Channel: "orders", Position: apitype.Position{Index: uint64(i * s.step)}})
		}
		_ = json.NewEncoder(w).Encode(page)

	case r.URL.Path == "/v1/channels/orders/events":
		s.requests.Add(1)
		from, _ := apitype.ParsePosition(r.URL.Query().Get("from"))
		if int(from.Index) < s.firstReadable {
			w.Header().Set("Content-Type", "application/problem+json")
			w.WriteHeader(http.StatusGone)
			fmt.Fprintf(w, `{"type":"%sgone","status":410,"first":%d}`, apitype.ProblemPrefix, s.firstReadable)
			return
		}

		limit, _ := strconv.Atoi(r.URL.Query().Get("limit"))
		for i := range limit {
			fmt.Fprintln(w, s.event(int(from.Index)+i))
		}

	default:
		s.requests.Add(1)
		at, _ := apitype.ParsePosition(path.Base(r.URL.Path))
		_ = json.NewEncoder(w).Encode(apitype.Event{CloudEvent: []byte(s.event(int(at.Index)))})
	}
}

// listAsCSV checks that each row has the data of its own event, laid out alike however it was read.
func (s *sparseLetters) listAsCSV(t *testing.T) {
	code, out, errs := cli(t, serving(t, s.serve), "", "dlq", "list", "-o", "csv")
	require.Zero(t, code, errs)

	rows, err := csv.NewReader(strings.NewReader(out)).ReadAll()
	require.NoError(t, err)
	require.Len(t, rows, 1+s.letters)
	for i, row := range rows[1:] {
		require.Equal(t, fmt.Sprintf("[%d]", (i+1)*s.step), row[len(row)-2])
	}
}

func TestACSVListReadsNeighbouringEventsTogether(t *testing.T) {
	node := &sparseLetters{letters: 1000, step: 2}
	node.listAsCSV(t)
	require.Less(t, node.requests.Load(), int64(10))
}

func TestACSVListReadsLittleBetweenDistantEvents(t *testing.T) {
	node := &sparseLetters{letters: 100, step: 5000}
	node.listAsCSV(t)
	require.LessOrEqual(t, node.served.Load(), int64(readAheadFactor*node.letters))
}

func TestACSVListHasTheDataOfDeadLettersThatAreOlderThanTheHistory(t *testing.T) {
	node := &sparseLetters{letters: 1000, step: 1, firstReadable: 50}
	node.listAsCSV(t)
	require.Less(t, node.requests.Load(), int64(node.firstReadable+10))
}
