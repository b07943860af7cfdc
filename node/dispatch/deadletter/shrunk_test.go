package deadletter

import (
	"testing"

	"github.com/stretchr/testify/require"

	"penstock/dlq"
	"penstock/fsm/command"
	"penstock/internal/delivery"
)

const quote = "a, b and c are invalid"

// withQuotedBatch returns nodes of which n1 has the records of a parked batch, with a response that quotes its three events. It
// also returns the id of the last record.
func withQuotedBatch(t *testing.T) (*volumes, string) {
	v, batch := withParkedBatch(t)
	v.Commit(command.Feature{Level: 2})
	v.work("n1")

	var id string
	for position := batch.Position; position.Ordinal < 3; position.Ordinal++ {
		id = v.Machine.DeadLetterID(batch.EmitterRef, position)
		failure := dlq.Change{ID: id, Attempt: new(v.attempt(0, quote)), BatchEvents: 3}
		require.NoError(t, v.volume("n1").Update(t.Context(), []dlq.Change{failure}))
	}
	require.Equal(t, []string{quote}, v.responses("n1", id))
	return v, id
}

func (v *volumes) loseFirstEvent() {
	require.Equal(v.T, command.OK, v.Report(v.e, command.Outcome{First: 1, Last: 1, Kind: delivery.Delivered}))
}

// stored returns the record as the files have it.
func (v *volumes) stored(node, id string) string {
	_, lines, err := v.volume(node).Lines(v.T.Context(), []string{id}, func(delivery.EmitterRef) bool { return true }, recordsBytes)
	require.NoError(v.T, err)
	require.NotEmpty(v.T, lines)
	return string(lines)
}

func TestABatchThatLosesAnEventLosesItsResponses(t *testing.T) {
	for name, meanwhile := range map[string]func(v *volumes){
		"while it is parked": func(*volumes) {},
		"while it is retrying": func(v *volumes) {
			batch, _ := v.Machine.StuckAt(v.e.EmitterRef, 1)
			failure := command.Outcome{First: 1, Last: 3, Kind: delivery.Failed, Attempts: 1, At: 2, Class: delivery.ClassTransient}
			failure.Wait.Head = batch.Position
			require.Equal(t, command.OK, v.Report(v.e, failure))
		},
		"after the node has lost the emitter": func(v *volumes) { v.moveTo("nobody") },
	} {
		t.Run(name, func(t *testing.T) {
			v, id := withQuotedBatch(t)
			meanwhile(v)
			v.loseFirstEvent()

			// Readers don't wait for the files.
			require.Equal(t, []string{""}, v.responses("n1", id))
			exported, err := v.nodes["n1"].recordsHere(t.Context(), recordsRequest{IDs: []string{id}})
			require.NoError(t, err)
			require.Contains(t, string(exported.Lines), id)
			require.NotContains(t, string(exported.Lines), quote)

			v.nodes["n1"].keeper.prune(t.Context())
			require.NotContains(t, v.stored("n1", id), quote)
		})
	}
}

func TestANewProcessErasesTheResponsesThatTheLastOneHasLeft(t *testing.T) {
	v, id := withQuotedBatch(t)
	v.loseFirstEvent()

	// Only the record of the lost event has gone, so the number of records shows nothing.
	first, _ := v.Machine.StuckAt(v.e.EmitterRef, 2)
	require.NoError(t, v.volume("n1").Update(t.Context(), []dlq.Change{{ID: first.ID, Resolved: true}}))
	require.Contains(t, v.stored("n1", id), quote)

	old := v.nodes["n1"].keeper
	keeper := &VolumeKeeper{NodeID: old.NodeID, Machine: old.Machine, Reader: old.Reader, Volume: old.Volume, Logger: old.Logger}
	keeper.Upkeep(t.Context())
	require.NotContains(t, v.stored("n1", id), quote)
}

func TestALateHandOverBringsNoResponseToALargerBatchBack(t *testing.T) {
	v, id := withQuotedBatch(t)
	v.moveTo("n2")
	v.loseFirstEvent()
	v.work("n2")

	v.nodes["n1"].handOver.round(t.Context())
	require.False(t, v.volume("n1").Holds(id))
	require.NotContains(t, v.stored("n2", id), quote)
}
