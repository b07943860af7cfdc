package fsm

import (
	"testing"

	"github.com/stretchr/testify/require"

	"penstock/fsm/command"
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
