package fsm

import (
	"testing"

	"github.com/stretchr/testify/require"

	"penstock/fsm/command"
	"penstock/internal/delivery"
)

// The emitter may have sent the chosen events since, even if it is paused again.
func TestAPurgeWithASelectionAppliesOnlyDuringItsOwnPause(t *testing.T) {
	r, e := withFivePendingEvents(t, singlesEmitter("e"))
	setPaused := func(paused bool) int64 {
		r.stamp++
		r.apply(command.EmitterPause{EmitterRef: e.EmitterRef, Paused: paused})
		return r.emitter("c", 0).PausedAt
	}
	purge := func(pausedAt int64) command.Status {
		return r.applyStatus(command.Purge{EmitterRef: e.EmitterRef, Last: 5, Selected: &command.PurgeSelection{PausedAt: pausedAt, Seqs: []uint64{2, 4}}})
	}

	first := setPaused(true)
	require.Equal(t, command.StaleSpec, purge(setPaused(false)))
	second := setPaused(true)
	require.Equal(t, command.StaleSpec, purge(first))

	require.Equal(t, command.OK, purge(second))
	require.Equal(t, command.OK, purge(second), "a retried proposal")
	require.EqualValues(t, 2, ledgerOf(t, r.reopen(), "c")[0].Discarded)
}

func TestAPurgeMustBeAppliedBeforeAnOwnerGetsItsLeaseBack(t *testing.T) {
	r, e := withFivePendingEvents(t, singlesEmitter("e"))

	r.apply(command.Purge{EmitterRef: e.EmitterRef, Last: 5})

	purgedAt, _ := r.m.Applied()
	require.Equal(t, purgedAt, r.m.OwnersIndex())
}

func TestAPurgeOfEventsTakesDeadLettersOnlyIfAskedAndUnlessAReplayHasThem(t *testing.T) {
	r, e := withFivePendingEvents(t, singlesEmitter("e"))
	r.raiseLevel()
	r.makeLetter(e, 1, delivery.Poison)
	r.makeLetter(e, 2, delivery.Dead)
	r.makeLetter(e, 3, delivery.Dead)

	intent := [16]byte{1}
	r.apply(command.AuditIntent{ID: intent}, command.ReplayClaim{EmitterRef: e.EmitterRef, Epoch: e.Epoch, Node: e.Owner, ID: intent, Seqs: []uint64{3}})
	r.apply(command.EmitterPause{EmitterRef: e.EmitterRef, Paused: true})

	purge := command.PurgeEvents{EmitterRef: e.EmitterRef, Last: 5}
	purge.PausedAt, purge.Seqs = r.emitter("c", 0).PausedAt, []uint64{1, 2, 3, 4}
	require.Equal(t, command.OK, r.applyStatus(purge))
	require.Equal(t, []uint64{4}, discardedOf(r.reopen(), e, 5))

	purge.Letters = true
	require.Equal(t, command.OK, r.applyStatus(purge))
	require.Equal(t, []uint64{1, 2, 4}, discardedOf(r.reopen(), e, 5))
	require.EqualValues(t, 1, ledgerOf(t, r.reopen(), "c")[0].Dead)
}
