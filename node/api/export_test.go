package api

import (
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"penstock/dlq"
	"penstock/fsm"
	"penstock/internal/testkit/bubble"
)

// serveRecords lets the other nodes respond to this many requests for records, after which they are down.
func (s *surface) serveRecords(requests int) {
	s.OnCall = func(_ string, body []byte) ([]byte, error) {
		if requests == 0 {
			return nil, errors.New("connection refused")
		}
		requests--

		var asked struct{ IDs []string }
		if err := json.Unmarshal(body, &asked); err != nil {
			return nil, err
		}

		var lines []byte
		for _, id := range asked.IDs {
			lines = fmt.Appendf(lines, "{\"id\":%q,\"data\":%q}\n", id, strings.Repeat("x", 100))
		}
		return json.Marshal(map[string]any{"ids": asked.IDs, "lines": lines})
	}
}

// downloadExport uses a connection, because a recorder can't show that a response was aborted.
func (s *surface) downloadExport(t *testing.T, query string) (string, error) {
	response, err := bubble.Client(t).Get(s.serve().URL + "/v1/dlq/export" + query)
	require.NoError(t, err)
	defer response.Body.Close()
	require.Equal(t, 200, response.StatusCode)

	text, err := io.ReadAll(response.Body)
	return string(text), err
}

func TestExportCoversAllNodesByDefault(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		s := newSurface(t)
		ids := s.DeadLetters("n2", maxDeadLetters+1)
		s.serveRecords(100)

		for query, want := range map[string]int{"": len(ids), "?all_nodes=1": len(ids), "?all_nodes=0": 0, "?all_nodes=false": 0} {
			text, err := s.downloadExport(t, query)
			require.NoError(t, err)
			require.Equal(t, want, strings.Count(text, "\n"), query)
		}
	})
}

func TestExportOfOneNodeLeavesOutRecordsFromAnotherHistory(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		s := newSurface(t)
		letter := s.Machine.FindLetter(s.DeadLetters("n1", 1)[0]).Letter
		own := dlq.Record{ID: letter.ID, State: dlq.Dead, EmitterRef: letter.EmitterRef, Seq: letter.Seq, Position: letter.Position}
		foreign := own
		foreign.ID = "255238ad639fd972f98dafde5b2a0e24"
		require.NoError(t, s.deps.Volume.Append(t.Context(), []dlq.Record{foreign, own}))

		text, err := s.downloadExport(t, "?all_nodes=0")
		require.NoError(t, err)
		require.Contains(t, text, own.ID)
		require.NotContains(t, text, foreign.ID)
	})
}

func TestExportReturns503IfItFailsBeforeItsFirstRecord(t *testing.T) {
	s := newSurface(t)
	s.DeadLetters("n2", 3)

	s.serveRecords(0)
	require.Contains(t, s.get("/v1/dlq/export").problem(503, "not-ready").Detail, "node n2")
	require.Empty(t, s.Machine.Audit(fsm.AuditQuery{Limit: 10}), "waiting for an owner does not fill the audit trail")
	s.get("/v1/dlq/export?all_nodes=0").ok(nil)

	// This owner dies just after the check.
	s.serveRecords(1)
	require.Contains(t, s.get("/v1/dlq/export").problem(503, "not-ready").Detail, "node n2")

	// A node that can't catch up may not know the newest dead letters.
	s.serveRecords(100)
	s.ReadIndexError = errors.New("no leader within 3s")
	s.get("/v1/dlq/export").problem(503, "no-leader")
}

func TestExportThatLosesAnOwnerHalfwayIsAbortedAndSaysSo(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		s := newSurface(t)
		s.DeadLetters("n2", maxDeadLetters+1)
		s.serveRecords(2)

		text, err := s.downloadExport(t, "")
		require.ErrorIs(t, err, io.ErrUnexpectedEOF)

		lines := strings.Split(text, "\n")
		require.Len(t, lines, maxDeadLetters+1)
		require.Regexp(t, "^export incomplete: .*node n2", lines[maxDeadLetters])
	})
}
