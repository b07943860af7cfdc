package node

import (
	"fmt"
	"net/http"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"penstock/client/apitype"
	"penstock/internal/testkit/bubble"
	"penstock/internal/testkit/systems"
)

// fanOut is the channel c, whose webhooks all go to one receiver.
type fanOut struct {
	queues
	arrived atomic.Int64
}

// newFanOut gives the emitter i the further members that with returns.
func newFanOut(q queues, emitters int, with func(i int) params) *fanOut {
	f := &fanOut{queues: q}
	receiver := bubble.Server(q.t, http.HandlerFunc(func(http.ResponseWriter, *http.Request) { f.arrived.Add(1) }))
	var all []params
	for i := range emitters {
		e := with(i)
		e["name"], e["kind"], e["webhook"] = fmt.Sprint("e", i), "webhook", params{"url": receiver.URL}
		all = append(all, e)
	}
	ask[apitype.Applied](q.nodes[0], "PUT /v1/channels/c", params{"semantics": "at-least-once", "order": "none", "emitters": all})
	time.Sleep(5 * time.Second)
	return f
}

func (f *fanOut) post(k int) {
	status, text := f.nodes[0].request("POST", "/v1/channels/c/events", "application/json", strings.NewReader(fmt.Sprintf(`{"k":%d}`, k)))
	require.Equal(f.t, http.StatusOK, status, text)
}

func (f *fanOut) pending() (n uint64) {
	for _, row := range f.ledger("c") {
		n += row.Pending
	}
	return n
}

func unfiltered(int) params { return params{} }

func filtered(i int) params { return params{"filter": fmt.Sprint("data.k == ", i)} }

func TestOutcomesThatNobodyWaitsForShareTheEntriesOfEvents(t *testing.T) {
	checkEntriesPerEvent(t, 1, 1, unfiltered, 1.1)
}

func TestATransformOfSingleEventsAddsNoLogEntries(t *testing.T) {
	transformed := func(int) params { return params{"transform": `{"key": data.k}`} }
	checkEntriesPerEvent(t, 1, 1, transformed, 1.05)
}

func TestOutcomesAndVerdictsThatNobodyWaitsForShareTheEntriesOfEvents(t *testing.T) {
	systems.Only(t)
	t.Run("64 webhooks", func(t *testing.T) { checkEntriesPerEvent(t, 64, 64, unfiltered, 1.1) })
	t.Run("64 filters", func(t *testing.T) { checkEntriesPerEvent(t, 64, 1, filtered, 2.1) })
}

// checkEntriesPerEvent sends events to a fan-out that makes the given deliveries for each, and bounds their log entries.
func checkEntriesPerEvent(t *testing.T, emitters, deliveries int, with func(int) params, most float64) {
	withQueues(t, 3, func(t *testing.T, q queues) {
		const events = 60
		f := newFanOut(q, emitters, with)
		before := q.nodes[0].metric("penstock_fsm_applied_index")

		for i := range events {
			f.post(i)
			time.Sleep(100 * time.Millisecond)
			require.EqualValues(t, (i+1)*deliveries, f.arrived.Load(), "no delivery waits for a deferred command")
		}
		time.Sleep(time.Second)

		require.Zero(t, f.pending())
		perEvent := (q.nodes[0].metric("penstock_fsm_applied_index") - before) / events
		t.Logf("%.2f log entries per event", perEvent)
		require.LessOrEqual(t, perEvent, most)
	})
}

// The second outcome waits for the proposal of the first, and is then deferred itself.
func TestAnOutcomeIsCommittedWithinASecondWithoutAFurtherEvent(t *testing.T) {
	withQueues(t, 3, func(t *testing.T, q queues) {
		f := newFanOut(q, 3, func(int) params { return params{"rate": "10/s"} })
		status, text := f.nodes[0].request("POST", "/v1/channels/c/events", "application/x-ndjson", strings.NewReader("1\n2\n3\n"))
		require.Equal(t, http.StatusOK, status, text)
		for f.arrived.Load() < 9 {
			time.Sleep(time.Millisecond)
		}
		time.Sleep(900 * time.Millisecond)
		require.Zero(t, f.pending())
	})
}

// Each node has a filter, so that the leader and a follower both have deferred verdicts.
func TestAMatchingEventDoesNotWaitForTheVerdictOfTheOneBefore(t *testing.T) {
	withQueues(t, 3, func(t *testing.T, q queues) {
		f := newFanOut(q, 3, filtered)
		for i := range 30 {
			f.post(-1)
			time.Sleep(time.Duration(i) * 500 * time.Microsecond)
			f.post(i % 3)
			time.Sleep(60 * time.Millisecond)
			require.EqualValues(t, i+1, f.arrived.Load())
			time.Sleep(time.Second)
		}
	})
}
