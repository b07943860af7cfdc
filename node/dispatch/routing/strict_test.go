package routing

import (
	"testing"

	"github.com/stretchr/testify/require"

	"penstock/event"
	"penstock/fsm"
	"penstock/fsm/command"
	"penstock/internal/expr"
)

func TestAnEventKeepsTheFilterRulesOfTheLevelAtWhichItWasAccepted(t *testing.T) {
	const filter = `data.items.length > 0`
	r, b := routerWith(t, filter)
	send := func(id string) (event.Event, event.Position) {
		e := event.Event{ID: id, Source: "/s", Type: "t", DataKind: event.DataJSON, Data: []byte(`{"items":[1]}`)}
		index, _ := b.Commit(b.RequestOf("c", e))
		return e, event.Position{Index: index}
	}

	before, beforeAt := send("before")
	b.Commit(command.Feature{Level: 2})
	after, afterAt := send("after")
	runRound(t, r)

	emitter := b.Emitter("c", "e0")
	filtered, failed := b.Machine.Excluded(emitter.EmitterRef, fsm.Batch{First: 1, Last: 2})
	require.Equal(t, []uint64{1}, filtered)
	require.Equal(t, []uint64{2}, failed)

	gate, job := NewWorkers().Gate(b.Machine, emitter.EmitterRef), &fsm.Job{Channel: "c", Filter: filter}
	replayed, err := gate.Event(t.Context(), job, before, beforeAt)
	require.NoError(t, err)
	require.Equal(t, expr.NoMatch, replayed.Verdict)

	replayed, err = gate.Event(t.Context(), job, after, afterAt)
	require.NoError(t, err)
	require.Equal(t, expr.Failed, replayed.Verdict)
	require.Contains(t, replayed.Reason, "a list has no fields")
}
