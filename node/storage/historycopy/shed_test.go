package historycopy

import (
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

// copyHolder adds a node that has copied the whole history.
func (w *world) copyHolder(id string) *testNode {
	n := w.joiner(id)
	require.NoError(w.t, n.copyAll())
	n.requireLogFrom(startHorizon)
	return n
}

func (n *testNode) shed(index uint64) (handled bool) {
	handled, err := n.copier.Shed(n.w.t.Context(), index)
	require.NoError(n.w.t, err)
	return handled
}

func TestShedDeletesTheOldestCopiesIfAnotherMemberHasThem(t *testing.T) {
	inWorld(t, func(t *testing.T, w *world) {
		w.founder("large")
		small := w.copyHolder("small")
		below := small.Prepended()[2].Next

		freeBytes := func() int64 {
			free, err := small.disk.FreeBytes("/wal")
			require.NoError(t, err)
			return free
		}
		small.disk.SetCapacity(1 << 30)
		time.Sleep(time.Minute) // until the log has written its index files and spares
		before := freeBytes()

		require.True(t, small.shed(below))
		require.Greater(t, freeBytes(), before)
		small.requireLogFrom(below)
	})
}

func TestShedKeepsCopiesThatNoReliableMemberHas(t *testing.T) {
	for name, spoil := range map[string]func(other *testNode) error{
		"the other is unreachable":  func(other *testNode) error { other.unreachable = true; return nil },
		"the other's state differs": func(other *testNode) error { other.distrusted = true; return nil },
		"the other lacks the oldest": func(other *testNode) error {
			other.ReleaseBelow(30)
			other.SetFloor(30)
			return nil
		},
		"the other lacks the newest": func(other *testNode) error { return other.DeleteRange(label, lastIndex) },
	} {
		runInWorld(t, name, func(t *testing.T, w *world) {
			other := w.founder("other")
			small := w.copyHolder("small")
			require.NoError(t, spoil(other))

			require.False(t, small.shed(label+1))
			small.requireLogFrom(startHorizon)
		})
	}
}

func TestShedGivesUpNoHistoryBeforeARestartedNodeHasHeardFromTheOthers(t *testing.T) {
	inWorld(t, func(t *testing.T, w *world) {
		w.founder("large")
		small := w.copyHolder("small")

		small.cutPower()
		small.uninformed = true
		require.True(t, small.shed(label+1), "the caller would raise the horizon")
		small.requireLogFrom(startHorizon)

		time.Sleep(maxUninformed)
		require.False(t, small.shed(label+1), "the others may never respond")

		small.uninformed = false
		require.True(t, small.shed(label+1))
		small.requireLogFrom(label + 1)
	})
}

// Reports reach the members through the leader, so they are all stale during a long election.
func TestShedFindsAHolderWhoseReportIsStale(t *testing.T) {
	inWorld(t, func(t *testing.T, w *world) {
		large := w.founder("large")
		small := w.copyHolder("small")
		large.unreported = true

		require.True(t, small.shed(label+1))
		small.requireLogFrom(label + 1)
	})
}

func TestShedNeedsNoOtherMemberForCopiesBelowTheHorizon(t *testing.T) {
	inWorld(t, func(t *testing.T, w *world) {
		old := w.founder("old")
		last := w.copyHolder("last")
		old.unreachable = true
		w.horizon = last.Prepended()[1].Next

		require.True(t, last.shed(label+1))
		last.requireLogFrom(w.horizon)
	})
}

func TestTwoNodesThatShedAtOnceNeverBothDelete(t *testing.T) {
	// A response takes a second to arrive, so the second node begins before, while or after the first one decides.
	for _, delay := range []time.Duration{0, 500 * time.Millisecond, time.Second, 2 * time.Second} {
		runInWorld(t, delay.String()+" apart", func(t *testing.T, w *world) {
			old := w.founder("old")
			a, b := w.copyHolder("a"), w.copyHolder("b")
			old.unreachable = true
			w.beforeResponse = func(string) { time.Sleep(time.Second) }

			var shedding sync.WaitGroup
			shedding.Go(func() { a.shed(label + 1) })
			time.Sleep(delay)
			b.shed(label + 1)
			shedding.Wait()

			require.EqualValues(t, startHorizon, min(a.first(), b.first()))
		})
	}
}

func TestANodeThatKeptItsCopiesCountsAsTheirHolderAgain(t *testing.T) {
	inWorld(t, func(t *testing.T, w *world) {
		old := w.founder("old")
		a, b := w.copyHolder("a"), w.copyHolder("b")
		old.unreachable, b.unreachable = true, true
		require.False(t, a.shed(label+1))

		require.True(t, b.shed(label+1))
		b.requireLogFrom(label + 1)
	})
}

func TestShedWaitsForABackupsHoldInsteadOfGivingUpHistory(t *testing.T) {
	inWorld(t, func(t *testing.T, w *world) {
		w.founder("large")
		small := w.copyHolder("small")

		small.heldFrom = startHorizon
		require.True(t, small.shed(label+1))
		small.requireLogFrom(startHorizon)

		small.heldFrom = 0
		require.True(t, small.shed(label+1))
		small.requireLogFrom(label + 1)
	})
}
