package snapshot

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
)

// releaseCopies returns the index below which the floor lets copies go, or 0 if it lets none.
func releaseCopies(s *Store, index uint64) (below uint64, held bool) {
	held = s.Floor.ReleaseCopies(index, func(index uint64) { below = index })
	return below, held
}

func TestCopiesAreReleasedAboveTheHorizonUnlessSomethingElseNeedsThem(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		state := &needyState{indexState: indexState{index: 40}, floor: 21, horizon: 11}
		s := storeWithSnapshotsAt30And40(t, &spanLog{last: 50, term: 1}, state)
		requireReleased := func(index, want uint64, wantHeld bool, why string) {
			t.Helper()
			below, held := releaseCopies(s, index)
			require.Equal(t, want, below, why)
			require.Equal(t, wantHeld, held, why)
		}

		requireReleased(15, 15, false, "readers can borrow the entries")
		requireReleased(45, 21, false, "the state")

		_, sent, err := s.Open(s.Newest().ID)
		require.NoError(t, err)
		sent.(*Reader).Assign("n2")
		require.NoError(t, sent.Close())
		state.floor = 41
		requireReleased(45, 21, false, "a transfer")

		s.Floor.Reached("n2", 20, 50)
		requireReleased(45, 31, false, "the older snapshot")

		hold := s.Floor.Hold()
		hold.From(13)
		requireReleased(15, 13, true, "a hold")
		requireReleased(13, 13, false, "the hold is not in the way")
		requireReleased(45, 13, false, "the end of the hold would not be enough")

		startCatchingUp(t, s)
		requireReleased(15, 0, false, "an installation")
	})
}

func TestAnExportObstructsWhileItHoldsCopiesWhoseSpaceIsNeeded(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		state := &needyState{indexState: indexState{index: 40}, floor: 21, horizon: 11}
		s := storeWithSnapshotsAt30And40(t, &spanLog{last: 50, term: 1}, state)
		x, err := s.Floor.Export(func() error { return nil })
		require.NoError(t, err)
		defer x.Close()
		require.False(t, x.Obstructs())

		releaseCopies(s, 12)
		require.True(t, x.Obstructs())

		time.Sleep(copiesHeldFor + time.Second)
		require.False(t, x.Obstructs(), "space is no longer short")

		releaseCopies(s, 12)
		_, err = x.Entry(11)
		require.NoError(t, err)
		require.False(t, x.Obstructs(), "it has read the copies")
	})
}
