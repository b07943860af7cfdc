package historycopy

import (
	"context"
	"slices"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/raft"
	"github.com/stretchr/testify/require"

	"penstock/cluster"
	"penstock/cluster/replica"
)

func TestTheCopyGoesBackOneSegmentAtATimeAndEndsAtTheHorizon(t *testing.T) {
	inWorld(t, func(t *testing.T, w *world) {
		w.founder("old")
		n := w.joiner("new")

		n.step()
		require.Len(t, n.Prepended(), 1)
		require.InDelta(t, segmentBytes, n.Stats().PrependedBytes, segmentBytes/2)
		n.requireLogFrom(n.first())

		require.NoError(t, n.copyAll())
		n.requireLogFrom(startHorizon)
		require.Empty(t, n.copier.Obstacle())
	})
}

func TestTheCopyLeavesOutTheEntriesThatNeverHoldEvents(t *testing.T) {
	inWorld(t, func(t *testing.T, w *world) {
		w.horizon = 0
		w.founder("old")
		n := w.joiner("new")

		require.NoError(t, n.copyAll())
		n.requireLogFrom(firstPayload)
		require.Empty(t, n.copier.Obstacle())
	})
}

func TestTheCopyResumesAfterAPowerCut(t *testing.T) {
	inWorld(t, func(t *testing.T, w *world) {
		w.founder("old")
		n := w.joiner("new")
		n.step()
		n.step()
		reached := n.first()

		n.cutPower()
		n.requireLogFrom(reached)

		require.NoError(t, n.copyAll())
		n.requireLogFrom(startHorizon)
	})
}

func TestACopiedSegmentKnowsTheTermBeforeIt(t *testing.T) {
	inWorld(t, func(t *testing.T, w *world) {
		// The term changes at every entry, and so at the edge of every segment.
		w.termOf = func(index uint64) uint64 { return 3 * index }
		w.founder("old")
		n := w.joiner("new")

		for n.first() > startHorizon {
			n.step()
			n.requireLogFrom(n.first())
		}
	})
}

func TestACopyCanBeCopied(t *testing.T) {
	inWorld(t, func(t *testing.T, w *world) {
		old, second, third := w.founder("old"), w.joiner("second"), w.joiner("third")
		require.NoError(t, second.copyAll())

		old.unreachable = true
		require.NoError(t, third.copyAll())
		third.requireLogFrom(startHorizon)
	})
}

func TestTheLeaderIsAskedLast(t *testing.T) {
	for _, leader := range []string{"a", "b"} {
		runInWorld(t, leader+" leads", func(t *testing.T, w *world) {
			w.founder("a")
			w.founder("b")
			w.node(leader).leads = true
			n := w.joiner("new")

			n.step()
			require.Len(t, w.asked(), 1)
			require.NotContains(t, w.asked(), leader)

			follower := w.node(w.asked()[0])
			follower.damaged = map[uint64]bool{n.first() - 1: true}
			n.step()
			require.Equal(t, []string{follower.id, follower.id, leader}, w.asked())
		})
	}
}

func TestDamagedDonorsCompleteEachOther(t *testing.T) {
	// The distance moves the second bad entry through every place in an offer, including the entry before it. Neighbouring
	// entries are left out, because a donor must be able to read the entry before those that it gives.
	for distance := uint64(2); distance <= 12; distance++ {
		inWorld(t, func(t *testing.T, w *world) {
			w.founder("a").damaged = map[uint64]bool{70: true, 30 - distance: true}
			w.founder("b").damaged = map[uint64]bool{70 - distance: true, 30: true}
			n := w.joiner("new")

			require.NoError(t, n.copyAll(), "at a distance of %d", distance)
			n.requireLogFrom(startHorizon)
		})
	}
}

func TestAnEntryThatNoMemberCanReadEndsTheCopyUntilItIsRepaired(t *testing.T) {
	inWorld(t, func(t *testing.T, w *world) {
		old, n := w.founder("old"), w.joiner("new")
		old.damaged = map[uint64]bool{50: true}

		// The entry after the damaged one becomes the base, because nobody knows the term before it.
		require.ErrorContains(t, n.copyAll(), "entry 50")
		n.requireLogFrom(52)
		require.Equal(t, cluster.ObstacleFailure, n.copier.Obstacle())

		old.damaged = nil
		require.NoError(t, n.copyAll())
		n.requireLogFrom(startHorizon)
		require.Empty(t, n.copier.Obstacle())
	})
}

func TestADonorWhoseLogHasDivergedOffersNothing(t *testing.T) {
	inWorld(t, func(t *testing.T, w *world) {
		deposed, n := w.founder("deposed"), w.joiner("new")
		require.NoError(t, deposed.DeleteRange(label-2, lastIndex))
		for index := uint64(label - 2); index <= lastIndex; index++ {
			require.NoError(t, deposed.StoreLog(&raft.Log{Index: index, Term: w.termOf(label) - 1, Data: []byte("never committed")}))
		}

		require.ErrorContains(t, n.copyAll(), "this node lacks entry 100 of term 5")
		n.requireLogFrom(label + 1)

		w.founder("old").leads = true
		require.NoError(t, n.copyAll())
		n.requireLogFrom(startHorizon)
	})
}

func TestNothingIsFetchedWhileSomethingStandsInTheWay(t *testing.T) {
	for name, c := range map[string]struct {
		set  func(donor, n *testNode, on bool)
		want cluster.CopyObstacle
	}{
		"the node lags":             {func(_, n *testNode, on bool) { n.lags = on }, ""},
		"space is short":            {func(_, n *testNode, on bool) { n.full = on }, cluster.ObstacleSpace},
		"the donor is unreachable":  {func(donor, _ *testNode, on bool) { donor.unreachable = on }, cluster.ObstacleNoPeer},
		"the donor's state differs": {func(donor, _ *testNode, on bool) { donor.distrusted = on }, cluster.ObstacleNoPeer},
	} {
		runInWorld(t, name, func(t *testing.T, w *world) {
			donor, n := w.founder("old"), w.joiner("new")
			w.joiner("as new")

			c.set(donor, n, true)
			require.NoError(t, n.copyAll())
			require.Empty(t, w.asked())
			require.Equal(t, c.want, n.copier.Obstacle())

			c.set(donor, n, false)
			n.step()
			require.Empty(t, n.copier.Obstacle())
		})
	}
}

func TestALogThatCannotGrowAtItsOldEndReportsThat(t *testing.T) {
	inWorld(t, func(t *testing.T, w *world) {
		w.founder("whole")
		cut := w.founder("cut")
		cut.ReleaseBelow(50)
		cut.SetFloor(50)

		require.NoError(t, cut.copyAll())
		require.Empty(t, w.asked())
		require.Equal(t, cluster.ObstacleOldLog, cut.copier.Obstacle())
	})
}

func TestAnEntryThatIsDueForErasureIsNeverStored(t *testing.T) {
	runInWorld(t, "due before the copy", func(t *testing.T, w *world) {
		w.founder("old")
		n := w.joiner("new")
		n.erasureDue = 60

		require.NoError(t, n.copyAll())
		n.requireLogFrom(61)
		require.Equal(t, cluster.ObstacleMaxAge, n.copier.Obstacle())
	})

	for name, due := range map[string]uint64{"a part of a fetch becomes due": label - 3, "a whole fetch becomes due": label} {
		runInWorld(t, name, func(t *testing.T, w *world) {
			w.founder("old")
			n := w.joiner("new")
			w.beforeResponse = func(string) { n.erasureDue = due }

			require.NoError(t, n.copyAll())
			n.requireLogFrom(due + 1)
		})
	}
}

func TestAnOfferStaysWithinItsLimits(t *testing.T) {
	offer := func(n *testNode, first, last uint64, bytes int64) (offerResponse, error) {
		request := offerRequest{First: first, Last: replica.Position{Index: last, Term: n.w.termOf(last)}, Bytes: bytes}
		return n.copier.offer(t.Context(), request)
	}

	runInWorld(t, "of range and size", func(t *testing.T, w *world) {
		old, joined := w.founder("old"), w.joiner("joined")
		requireOffer := func(n *testNode, first, last uint64, bytes int64, want uint64, why string) {
			t.Helper()
			got, err := offer(n, first, last, bytes)
			require.NoError(t, err, why)
			require.Equal(t, offerResponse{First: want, PrevTerm: w.termOf(want - 1)}, got, why)
		}

		requireOffer(old, 75, 90, maxOfferBytes, 75, "nothing below the first wanted entry")
		requireOffer(joined, 75, 105, maxOfferBytes, label+1, "nothing below its own log")
		requireOffer(old, 75, 90, 1, 90, "one entry, however large it is")

		_, err := offer(joined, 75, label, maxOfferBytes)
		require.ErrorContains(t, err, "no wanted entry", "the base is not an entry")
	})

	runInWorld(t, "of the number of entries", func(t *testing.T, w *world) {
		w.termOf = func(uint64) uint64 { return 1 }
		old := w.founder("old")

		const last = lastIndex + maxOfferEntries + 100
		var tiny []*raft.Log
		for index := uint64(lastIndex + 1); index <= last; index++ {
			tiny = append(tiny, &raft.Log{Index: index, Term: 1})
		}
		for batch := range slices.Chunk(tiny, 256) {
			require.NoError(t, old.StoreLogs(batch))
		}

		got, err := offer(old, startHorizon, last, 1<<30)
		require.NoError(t, err)
		require.EqualValues(t, maxOfferEntries, last-got.First+1)
	})
}

// runUntilCleanup runs the node's Copier for the rest of the test.
func (n *testNode) runUntilCleanup() {
	ctx, cancel := context.WithCancel(n.w.t.Context())
	var running sync.WaitGroup
	running.Go(func() { n.copier.Run(ctx) })
	n.w.t.Cleanup(func() {
		cancel()
		running.Wait()
	})
}

func TestTheCopyRestsFiveTimesAsLongAsItWorks(t *testing.T) {
	inWorld(t, func(t *testing.T, w *world) {
		w.founder("old")
		n := w.joiner("new")
		w.beforeResponse = func(string) { time.Sleep(time.Second) }
		n.runUntilCleanup()

		time.Sleep(17500 * time.Millisecond)
		require.Len(t, w.asked(), 3, "the steps begin at 0, 6 and 12 seconds")

		time.Sleep(5 * time.Minute)
		n.requireLogFrom(startHorizon)
	})
}

func TestAnIdleCopierWakesUpWhenASnapshotClearsTheLog(t *testing.T) {
	inWorld(t, func(t *testing.T, w *world) {
		w.founder("old")
		n := w.founder("returned")
		n.runUntilCleanup()
		time.Sleep(time.Minute)
		synctest.Wait()

		require.NoError(t, n.Reset(lastIndex, w.termOf(lastIndex)))
		w.changed <- struct{}{}

		time.Sleep(time.Minute)
		n.requireLogFrom(startHorizon)
	})
}
