package cluster

import (
	"bytes"
	"log/slog"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/prometheus/client_golang/prometheus/testutil"
	"github.com/stretchr/testify/require"

	"penstock/cluster/clock"
	"penstock/cluster/datadir"
	"penstock/cluster/replica"
	"penstock/internal/testkit/bubble"
	"penstock/internal/testkit/wait"
)

// offsetWallClocks gives each node a wall clock with an offset that the test can change.
func offsetWallClocks(nodes []*testNode) []atomic.Int64 {
	off := make([]atomic.Int64, len(nodes))
	for i, n := range nodes {
		n.cfg.Clock.Wall = func() time.Time { return time.Now().Add(time.Duration(off[i].Load())) }
	}
	return off
}

// The timestamps of log entries advance by the time that has really elapsed. They do not jump when wall clocks are
// changed, another node leads, or the whole cluster restarts.
func TestTheClustersTimeFollowsNoWallClock(t *testing.T) {
	t.Parallel()
	bubble.Test(t, func(t *testing.T) {
		nodes := newTestNodes(t, 3)
		useLongTimers(nodes)
		off := offsetWallClocks(nodes)

		// The wall clocks disagree when the cluster is formed.
		for i, by := range []time.Duration{0, 10 * time.Minute, -2 * time.Hour} {
			off[i].Store(int64(by))
		}
		startAll(nodes)

		// stamp commits an entry. The leader stamped it at a moment within blur of at.
		stamp := func() (stamp, at time.Time, blur time.Duration) {
			leader := awaitLeader(t, nodes...)
			before := time.Now()
			leader.propose(t, "x")
			blur = time.Since(before) / 2
			return time.Unix(0, awaitLeader(t, nodes...).sm.Stamp()), before.Add(blur), blur
		}

		first, began, firstBlur := stamp()
		steps := 0

		// requireNoJump checks that the cluster's time has moved by the elapsed time.
		requireNoJump := func(what string) {
			t.Helper()
			steps++
			last, at, blur := stamp()
			passed, moved := at.Sub(began), last.Sub(first)

			// Allow 100 ms for each step, the 0.5 % by which the clock may be steered, and the blur of both stamps.
			tolerance := 0.1*float64(steps) + 0.005*passed.Seconds() + (firstBlur + blur).Seconds()
			require.InDelta(t, passed.Seconds(), moved.Seconds(), tolerance, what)
		}

		for i := range off {
			off[i].Store(0)
		}
		requireNoJump("the clocks are set right")

		transfer := func() {
			t.Helper()
			wait.Until(t, 20*time.Second, func() bool {
				l := leaderOf(nodes...)
				return l != nil && l.c.Transfer(within(t, 3*time.Second)) == nil
			}, "another node leads")
		}
		transfer()
		requireNoJump("the leader changes")

		for i := range off {
			off[i].Store(int64(2 * time.Hour))
		}
		transfer()
		requireNoJump("all clocks are stepped together, and the leader changes")

		for _, n := range nodes {
			n.stop()
		}
		time.Sleep(2 * time.Second)
		for i := range off {
			off[i].Store(int64(-time.Hour))
		}
		startAll(nodes)
		requireNoJump("all nodes were down, and the clocks stepped meanwhile")
	})
}

// Every node has a metric for how far its wall clock is from those of the other voters, because a follower with a wrong
// clock may become the leader.
func TestEachNodeReportsItsWrongWallClock(t *testing.T) {
	t.Parallel()
	bubble.Test(t, func(t *testing.T) {
		nodes := newTestNodes(t, 3)
		startAll(nodes)
		commit(t, "x", nodes...)
		leader := awaitLeader(t, nodes...)

		// Each node hears that the others are an hour ahead, and must report about -3600 s. This is retried, because a real
		// report may replace the forged one.
		for _, n := range nodes {
			wait.Until(t, 20*time.Second, func() bool {
				for _, other := range nodes {
					if other != n {
						n.c.view.reports.put(report{Self: replica.Peer{ID: other.id}, Wall: time.Now().Add(time.Hour).UnixNano(), heard: time.Now().Add(2 * time.Second)})
					}
				}
				n.c.clock.adjust()
				off := testutil.ToFloat64(n.c.metrics.clockDeviation)
				return off > -3630 && off < -3570
			}, "%s, leader %s", n.id, leader.id)
		}

		for _, n := range nodes[1:] {
			n.stop()
		}
		wait.Until(t, 20*time.Second, func() bool { return testutil.ToFloat64(nodes[0].c.metrics.clockDeviation) == 0 }, "the deviation is cleared once the other voters are silent")
	})
}

// Concurrent saves of the cluster's clock must all succeed. They share a temporary file, so without a lock the second
// rename would fail and stop the node.
func TestSavesOfTheClockDoNotOverlap(t *testing.T) {
	c := &timekeeper{base: &base{replica: &replica.Replica{}}}
	c.replica.Dir = datadir.On(nil, t.TempDir())
	for range 50 {
		c.Clock = clock.New(clock.System(), clock.Saved{}) // A new clock is always due to be saved.
		c.Lead(time.Now().UnixNano())

		errs := make(chan error, 8)
		for range cap(errs) {
			go func() { errs <- c.save() }()
		}
		for range cap(errs) {
			require.NoError(t, <-errs)
		}
	}
}

// All machines sleep for an hour, as on one laptop, while the response to a report is on its way. Package time doesn't count
// that sleep, so by its measure the response is fresh, and would prove that the follower is an hour ahead.
func TestAResponseFromBeforeASleepDoesNotSetAFollowersTimeBack(t *testing.T) {
	t.Parallel()
	bubble.Test(t, func(t *testing.T) {
		var slept atomic.Int64
		var sleepAfterReading atomic.Pointer[testNode]
		var follower *testNode
		var awoke time.Time

		nodes := newTestNodes(t, 3)
		useLongTimers(nodes)
		for _, n := range nodes {
			whileAwake := n.cfg.Clock.SinceBoot
			n.cfg.Clock.SinceBoot = func() time.Duration {
				reading := whileAwake() + time.Duration(slept.Load())
				if sleepAfterReading.CompareAndSwap(n, nil) {
					slept.Store(int64(time.Hour))
					awoke = follower.c.Now()
				}
				return reading
			}
		}
		startAll(nodes)
		leader := awaitLeader(t, nodes...)
		follower = otherNodes(nodes, leader)[0]
		time.Sleep(3 * reportInterval)
		synctest.Wait()

		before := follower.c.Now()
		sleepAfterReading.Store(leader)
		require.NoError(t, follower.c.reports.send(t.Context()))
		synctest.Wait()

		require.WithinDuration(t, before.Add(time.Hour), awoke, time.Second)
		require.WithinDuration(t, awoke, follower.c.Now(), time.Second)
	})
}

// The reports that waited in a socket during a pause look fresh, and make the wall clock seem ahead by the length of the pause.
func TestOnlyALastingDeviationOfTheWallClockIsLogged(t *testing.T) {
	t.Parallel()
	bubble.Test(t, func(t *testing.T) {
		nodes := newTestNodes(t, 3)
		useLongTimers(nodes)
		off := offsetWallClocks(nodes)
		var alarms atomic.Int64
		nodes[0].cfg.Logger = slog.New(slog.NewTextHandler(alarmCounter{&alarms}, nil))
		startAll(nodes)
		makeLeader(t, nodes[0])

		const pause = 8 * time.Second
		for _, other := range nodes[1:] {
			late := report{Self: replica.Peer{ID: other.id}, Wall: time.Now().Add(-pause).UnixNano(), heard: time.Now()}
			nodes[0].c.view.reports.put(late)
		}
		nodes[0].c.clock.adjust()
		synctest.Sleep(2 * reportFresh)
		require.Zero(t, alarms.Load())

		off[0].Store(int64(pause))
		synctest.Sleep(4 * reportFresh)
		require.EqualValues(t, 1, alarms.Load())
	})
}

// alarmCounter counts the log lines about a wrong wall clock.
type alarmCounter struct{ count *atomic.Int64 }

func (c alarmCounter) Write(line []byte) (int, error) {
	c.count.Add(int64(bytes.Count(line, []byte("wall clock deviates"))))
	return len(line), nil
}
