package delivery

import (
	"testing"

	"github.com/stretchr/testify/require"
)

// Every cluster stores these numbers in its logs, snapshots and checkpoints.
func TestNumbersNeverChange(t *testing.T) {
	for i, name := range []string{"unknown", "delivered", "failed", "dead", "poison", "lost", "attempted", "replayed", "replay-failed", "discarded", "filtered", "moved", "expired", "unknown"} {
		require.Equal(t, name, Kind(i).String())
	}
	for i, name := range []string{"", "transient", "permanent", "auth", "poison", "lease", "rate-limited", "unknown"} {
		require.Equal(t, name, Class(i).String())
		got, err := ParseClass(name)
		require.Equal(t, i > 0 && i < 7, err == nil, name)
		if err == nil {
			require.EqualValues(t, i, got)
		}
	}
}

func TestOnlyAnAttemptThatLeavesItsDeliveriesOpenIsNotFinal(t *testing.T) {
	for _, k := range []Kind{Delivered, Dead, Poison, Lost, Replayed, Discarded, Filtered, Moved, Expired} {
		require.True(t, k.Final(), k)
	}
	for _, k := range []Kind{Failed, Attempted, ReplayFailed} {
		require.False(t, k.Final(), k)
	}
}
