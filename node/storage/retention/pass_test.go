package retention

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"penstock/event"
	"penstock/fsm/command"
	"penstock/internal/delivery"
	"penstock/node/internal/testbed"
	"penstock/wal"
)

func TestABacklogLeavesAPassItsSegments(t *testing.T) {
	b := testbed.New(t)
	evil := b.Put(channel("evil", time.Hour, 1))
	b.Send("evil", make([]string, 1000)...)
	_, all := b.Machine.Holdings()
	check := func(percent, segments int64) error {
		limit := all.Needed * 100 / percent
		return CheckQuota(b.Machine, wal.Stats{MaxBytes: limit, SegmentBytes: limit / segments, RetainedBytes: all.Needed, FreeBytes: -1}, evil, Demand{})
	}
	for segments, percent := range map[int64]int64{4: 50, 32: 50, 64: 50, 96: 66, 128: 75, 1000: 75} {
		require.NoError(t, check(percent-2, segments), "%d segments", segments)
		require.ErrorContains(t, check(percent+2, segments), "its quota of the log", "%d segments", segments)
	}
}

// The copies of one step need space, so it must not take 64 large events at once.
func TestAStepThroughLargeEventsIsShort(t *testing.T) {
	b := testbed.New(t)
	b.Put(channel("evil", time.Hour, 1))
	large := testbed.Event("")
	large.Data, large.DataKind = make([]byte, 256<<10), event.DataBinary
	for range 20 {
		b.Commit(b.RequestOf("evil", large))
	}
	step := b.Machine.NeededBelow(b.Machine.Floor()+2, carryList)
	require.Len(t, step, 1)
	require.EqualValues(t, 4, step[0].Last)
}

// A channel that wrote during a pass may be rejected at its end. Then the log does not grow.
func TestAPassFollowsWhileDeliveredEventsFillTheLastSpace(t *testing.T) {
	l := newSmallLog(t)
	l.Put(channel("evil", time.Hour, 1))
	l.Put(channel("honest", time.Hour, 1))
	e := l.Own(l.Emitter("honest", "out"), "n1")

	// One channel fills its quota with a backlog, and the other takes the remaining space with events that are delivered.
	_ = l.fill("evil")
	for n := uint64(0); l.offer("honest") == nil; n += eventsPerOffer {
		l.Report(e, command.Outcome{First: n + 1, Last: n + eventsPerOffer, Kind: delivery.Delivered})
	}
	require.ErrorContains(t, l.offer("honest"), "writes faster")

	// Pretend that a pass has just ended, so that the log has not grown since.
	s := l.log.Stats()
	l.passDone = s.Last
	require.NotZero(t, l.passStep(s))
	require.False(t, l.passMayFree(s, s.Last+1), "after a pass without requests, another would free nothing")
}
