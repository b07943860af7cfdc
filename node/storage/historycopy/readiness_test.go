package historycopy

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

// soleFounder adds the only member with the entries up to label.
func (w *world) soleFounder(id string) *testNode {
	n := w.founder(id)
	n.soleUpTo = label
	return n
}

func TestANodeWaitsForHistoryThatOneMemberHasForAsLongAsTheCopyAdvances(t *testing.T) {
	inWorld(t, func(t *testing.T, w *world) {
		w.soleFounder("old")
		n := w.joiner("new")

		for n.first() > startHorizon {
			require.ErrorContains(t, n.copier.Awaited(), "only old has")
			time.Sleep(maxStall - time.Second)
			require.Error(t, n.copier.Awaited())
			n.step()
		}
		require.NoError(t, n.copier.Awaited())
	})
}

func TestANodeWaitsForNoHistoryThatIsSafeOrOutOfReach(t *testing.T) {
	for name, change := range map[string]func(w *world, holder, n *testNode){
		"it has everything":      func(w *world, _, n *testNode) { w.horizon, n.lags = label+1, true },
		"two members have it":    func(_ *world, holder, _ *testNode) { holder.soleUpTo = 0 },
		"the holder is down":     func(_ *world, holder, _ *testNode) { holder.unreachable = true },
		"it has no space":        func(_ *world, _, n *testNode) { n.full = true },
		"its deadline is sooner": func(_ *world, _, n *testNode) { n.erasureDue = label },
	} {
		runInWorld(t, name, func(t *testing.T, w *world) {
			holder, n := w.soleFounder("old"), w.joiner("new")
			change(w, holder, n)
			require.NoError(t, n.copier.Awaited())
		})
	}
}

func TestANodeStopsWaitingForACopyThatHasStalled(t *testing.T) {
	for name, change := range map[string]func(holder, n *testNode){
		"it distrusts the holder": func(holder, _ *testNode) { holder.distrusted = true },
		"it has no reports":       func(holder, n *testNode) { holder.unreported, n.lags = true, true },
	} {
		runInWorld(t, name, func(t *testing.T, w *world) {
			holder, n := w.soleFounder("old"), w.joiner("new")
			change(holder, n)
			require.Error(t, n.copier.Awaited())

			time.Sleep(maxStall)
			require.NoError(t, n.copier.Awaited())
		})
	}
}

func TestANodeThatServesDoesNotBeginToWaitWhenAnotherOneStops(t *testing.T) {
	inWorld(t, func(t *testing.T, w *world) {
		holder, n := w.founder("old"), w.joiner("new")
		require.NoError(t, n.copier.Awaited())

		holder.soleUpTo = label
		require.NoError(t, n.copier.Awaited())
	})
}
