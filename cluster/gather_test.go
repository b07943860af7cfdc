package cluster

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
)

// afterAnEntryOf returns a groupCommit that has just committed an entry for that many callers, and a function that proposes one
// command. busy is how long each yield takes, which is 0 on an idle machine.
func afterAnEntryOf(t *testing.T, callers int, busy time.Duration) (propose func(), futures chan *fakeFuture) {
	g, futures := newFakeGroupCommit(largeEntryBytes)
	g.yield = func() bool {
		time.Sleep(busy)
		return busy > 0
	}
	propose = func() {
		go g.propose(t.Context(), []byte("command"), noDeferral, func() {})
		synctest.Wait()
	}

	for range callers {
		propose()
	}
	go g.run(t.Context(), notCommitted(ReasonNoLeader, nil))
	(<-futures).commit()
	synctest.Wait()
	return propose, futures
}

func TestABusyLeaderGathersTheCallersThatComeBack(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		propose, futures := afterAnEntryOf(t, 16, time.Microsecond)
		for range 12 {
			require.Empty(t, futures)
			propose()
			time.Sleep(100 * time.Microsecond)
		}

		require.Len(t, futures, 1, "the slowest quarter is not waited for")
		entry := <-futures
		require.Equal(t, 12, entry.commands)
		entry.commit()
	})
}

func TestABusyLeaderStopsGatheringIfTheCallersStayAway(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		propose, futures := afterAnEntryOf(t, 16, time.Millisecond)
		began := time.Now()
		propose()

		(<-futures).commit()
		require.Equal(t, 5*time.Millisecond, time.Since(began))
	})
}

func TestNobodyWaitsOnAnIdleLeaderOrAmongFewCallers(t *testing.T) {
	for _, c := range []struct {
		callers int
		busy    time.Duration
	}{{64, 0}, {7, time.Millisecond}} {
		synctest.Test(t, func(t *testing.T) {
			propose, futures := afterAnEntryOf(t, c.callers, c.busy)
			propose()

			require.Len(t, futures, 1, "%+v", c)
			(<-futures).commit()
		})
	}
}
