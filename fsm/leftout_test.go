package fsm

import (
	"testing"

	"github.com/stretchr/testify/require"

	"penstock/event"
	"penstock/fsm/command"
	"penstock/internal/delivery"
	"penstock/internal/spec"
)

// idOfFive returns the id of the batch of the first five events.
func idOfFive(m *Machine, e EmitterInfo) string {
	return m.BatchIDAfterPurges(e.EmitterRef, Batch{1, 5}, event.Position{Index: 2}, event.Position{Index: 2, Ordinal: 4})
}

func withAPausedBatch(t *testing.T) (*harness, EmitterInfo) {
	r, e := withFivePendingEvents(t, batchEmitter("e", 5))
	r.raiseLevel()
	r.apply(command.EmitterPause{EmitterRef: e.EmitterRef, Paused: true})
	return r, r.emitter("c", 0)
}

func (r *harness) purgeUnsent(e EmitterInfo, seqs ...uint64) {
	selection := command.PurgeSelection{PausedAt: e.PausedAt, Seqs: seqs}
	require.Equal(r.t, command.OK, r.applyStatus(command.PurgeEvents{EmitterRef: e.EmitterRef, Last: 5, PurgeSelection: selection, LeftOut: seqs}))
}

func TestTheIDOfAPurgedBatchDependsOnlyOnWhatItHasLost(t *testing.T) {
	idAfter := func(purges ...[]uint64) string {
		r, e := withAPausedBatch(t)
		for _, seqs := range purges {
			r.purgeUnsent(e, seqs...)
		}
		require.Equal(t, idOfFive(r.m, e), idOfFive(r.reopen(), e))
		return idOfFive(r.m, e)
	}

	require.NotEqual(t, idAfter(), idAfter([]uint64{2}))
	require.NotEqual(t, idAfter([]uint64{2}), idAfter([]uint64{4}))
	require.Equal(t, idAfter([]uint64{2, 4}), idAfter([]uint64{4}, []uint64{2}))
}

func TestABatchKeepsItsIDThroughADiscardAfterItsFirstAttempt(t *testing.T) {
	r, e := withAPausedBatch(t)
	r.purgeUnsent(e, 2)
	sentAs := idOfFive(r.m, e)

	selection := command.PurgeSelection{PausedAt: e.PausedAt, Seqs: []uint64{3}}
	require.Equal(t, command.OK, r.applyStatus(command.PurgeEvents{EmitterRef: e.EmitterRef, Last: 5, PurgeSelection: selection}))
	require.Equal(t, sentAs, idOfFive(r.m, e))
}

func TestAPurgeOfTheStartOfTheOpenBatchRenamesItFromTheSecondLevel(t *testing.T) {
	for _, isRaised := range []bool{false, true} {
		r, e := withFivePendingEvents(t, fileEmitter("e", 10, anySize, spec.Duration(3600*second)))
		if isRaised {
			r.raiseLevel()
		}

		whole := idOfFive(r.m, e)
		require.Equal(t, command.OK, r.applyStatus(command.Purge{EmitterRef: e.EmitterRef, Last: 2}))
		require.Equal(t, isRaised, idOfFive(r.m, e) != whole)
	}
}

func TestWhatABatchHasLostIsKeptUntilItIsResolved(t *testing.T) {
	r, e := withAPausedBatch(t)
	r.purgeUnsent(e, 1)
	stored := r.m.mu.emitter(e.EmitterRef)

	r.m.mu.forgetLeftOut(stored, 5)
	require.NotEmpty(t, stored.discards.leftOut)

	require.Equal(t, command.OK, r.report(e, command.Outcome{First: 2, Last: 5, Kind: delivery.Delivered}))
	r.m.mu.forgetLeftOut(stored, 5)
	require.Empty(t, stored.discards.leftOut)
}

func TestGoldenSnapshotWithAPurgedBatchRestoresForEver(t *testing.T) {
	r, e := withAPausedBatch(t)
	r.purgeUnsent(e, 2, 5)

	m := goldenSnapshot(t, "snapshot-left-out.bin", r.m)
	require.Equal(t, "7e49e928ee0d97fb5f633b70e9e97244", idOfFive(m, e))
}
