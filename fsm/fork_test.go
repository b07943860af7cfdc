package fsm

import (
	"fmt"
	"testing"

	"github.com/stretchr/testify/require"

	"penstock/event"
	"penstock/fsm/command"
	"penstock/internal/delivery"
)

// A cluster restored from a backup reuses log indexes, so Fork gives later batches different ids, or destinations would
// drop them as duplicates. Earlier batches keep their ids.
func TestForkChangesOnlyTheBatchIDsOfLaterEvents(t *testing.T) {
	r := newHarness(t)
	endingAt := func(m *Machine, index uint64) string {
		return m.BatchID(delivery.EmitterRef{}, event.Position{Index: 1}, event.Position{Index: index})
	}

	for _, id := range [][16]byte{{0xa}, {0xb}} { // the second is the restore of a restored cluster
		index, _ := r.m.Applied()
		before := endingAt(r.m, index)
		after := endingAt(r.m, index+1)

		r.m.Fork(id)
		r.apply(command.Tick{})
		require.Equal(t, before, endingAt(r.m, index))
		require.NotEqual(t, after, endingAt(r.m, index+1))

		require.NoError(t, r.m.Checkpoint())
		reopened := r.reopen()
		require.Equal(t, before, endingAt(reopened, index))
		require.Equal(t, endingAt(r.m, index+1), endingAt(reopened, index+1))
	}
}

// failNext accepts an event in the channel "c", makes it a dead letter of the first emitter, and returns that letter.
func (r *harness) failNext(eventID string) FailedDelivery {
	at := event.Position{Index: r.send("c", eventID).Index}
	e := r.emitter("c", 0)
	seq := e.NextSeq - 1
	require.Equal(r.t, command.OK, r.report(e, command.Outcome{First: seq, Last: seq, Kind: delivery.Dead, Positions: []event.Position{at}}))

	letter, _ := r.m.DeadLetterOf(e.EmitterRef, seq)
	return letter
}

// An id that is pasted from staging must not find the event that has failed at the same position in production.
func TestDeadLettersOfDifferentHistoriesHaveDifferentIDs(t *testing.T) {
	for name, diverge := range map[string]func(*harness){
		"another cluster": func(r *harness) { r.apply(command.ClusterInit{ClusterID: [16]byte{0xa}}) },
		"a restore": func(r *harness) {
			r.apply(command.ClusterInit{ClusterID: [16]byte{1}})
			r.m.Fork([16]byte{0xa})
		},
	} {
		production, staging := newHarness(t), newHarness(t)
		production.apply(command.ClusterInit{ClusterID: [16]byte{1}})
		diverge(staging)
		for _, r := range []*harness{production, staging} {
			r.putChannel(channelOf("c", singlesEmitter("e")))
			r.assignOwner(r.emitter("c", 0))
		}

		own, foreign := production.failNext("order"), staging.failNext("test")
		require.Equal(t, own.Position, foreign.Position, name)
		require.True(t, production.m.FindLetter(own.ID).Open, name)
		require.Zero(t, production.m.FindLetter(foreign.ID), name)
	}
}

func TestDeadLettersKeepTheirIDsThroughRestoresRecoveriesAndRestarts(t *testing.T) {
	r := newHarness(t)
	r.apply(command.ClusterInit{ClusterID: [16]byte{1}})
	r.putChannel(channelOf("c", singlesEmitter("e")))
	e := r.assignOwner(r.emitter("c", 0))

	// Each history leaves an open letter and a closed one.
	var open, closed []FailedDelivery
	for i, fork := range []func(){
		func() { r.m.Fork([16]byte{0xa}) },
		func() { r.apply(command.ClusterInit{ClusterID: [16]byte{0xb}}) },
		func() {},
	} {
		open = append(open, r.failNext(fmt.Sprint("open", i)))
		letter := r.failNext(fmt.Sprint("closed", i))
		r.report(e, command.Outcome{First: letter.Seq, Last: letter.Seq, Kind: delivery.Replayed})
		closed = append(closed, letter)
		fork()
	}

	for _, m := range []*Machine{r.m, r.reopen()} {
		require.Equal(t, open, allLetters(m))
		for i := range open {
			require.Equal(t, open[i], m.FindLetter(open[i].ID).Letter)
			require.True(t, m.FindLetter(closed[i].ID).Closed)
		}
	}
}

func TestAStuckBatchOfARestoredClusterKeepsItsIDThroughARestart(t *testing.T) {
	r := newHarness(t)
	r.m.Fork([16]byte{0xa})
	e, failed := failingBatch(r)
	r.report(e, failed)

	id := r.m.DeadLetterID(e.EmitterRef, failed.Wait.Head)
	for _, m := range []*Machine{r.m, r.reopen()} {
		_, found := m.FindStuck(id)
		require.True(t, found)
	}
}
