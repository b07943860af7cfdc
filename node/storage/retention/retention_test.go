package retention

import (
	"context"
	"fmt"
	"log/slog"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
	"go.uber.org/goleak"

	"penstock/event"
	"penstock/fsm"
	"penstock/fsm/command"
	"penstock/internal/delivery"
	"penstock/internal/spec"
	"penstock/node/internal/testbed"
	"penstock/node/storage/logread"
	"penstock/wal"
)

func TestMain(m *testing.M) { goleak.VerifyTestMain(m) }

// bedCluster is always the leader, and allows truncation up to the tip.
type bedCluster struct {
	*testbed.Bed
	follows bool
	mayGo   uint64 // 0: the tip
}

func (c *bedCluster) ReleaseLog() {}

func (c *bedCluster) IsLeader() bool { return !c.follows }

func (c *bedCluster) LogMayGo() uint64 {
	if c.mayGo > 0 {
		return c.mayGo
	}
	applied, _ := c.Machine.Applied()
	return applied + 1
}

// bedLog is a log of a size that the test says.
type bedLog struct {
	*testbed.Bed
	stats wal.Stats
}

func (l *bedLog) Stats() wal.Stats {
	l.stats.First, _ = l.Log.FirstIndex()
	l.stats.Last, _ = l.Log.LastIndex()
	return l.stats
}

func keeperOn(b *testbed.Bed) (*LogKeeper, *bedCluster, *bedLog) {
	c, l := &bedCluster{Bed: b}, &bedLog{Bed: b, stats: wal.Stats{RetainedBytes: 1 << 20}}
	return &LogKeeper{
		Machine:      b.Machine,
		Reader:       logread.New(b.Log, b.Machine, 1<<20),
		History:      logread.New(b.Log, b.Machine, 1<<20),
		Cluster:      c,
		Log:          l,
		SegmentBytes: 4 << 10,
		Logger:       slog.New(slog.DiscardHandler),
	}, c, l
}

func channel(name string, keep time.Duration, events int) spec.Channel {
	return spec.Channel{
		Name:      name,
		Semantics: spec.AtLeastOnce,
		Order:     spec.OrderNone,
		Retention: spec.Retention{Keep: spec.Duration(keep)},
		Emitters: []spec.Emitter{{
			Name:   "out",
			Kind:   spec.KindStdout,
			Stdout: &spec.Stdout{},
			Batch:  spec.Batch{Events: events, Linger: spec.Duration(time.Minute)},
		}},
	}
}

// shown tails a channel from its beginning, and returns "id@position" for each event.
func shown(t *testing.T, b *testbed.Bed, channelIndex uint64) (all []string) {
	t.Helper()
	applied, _ := b.Machine.Applied()
	r := logread.New(b.Log, b.Machine, 1<<20)
	_, err := r.Resume(context.Background(), channelIndex, event.Position{}, applied, func(it logread.Item) bool {
		e, err := it.Request.Event(it.I)
		require.NoError(t, err)
		all = append(all, e.ID+"@"+it.Position().String())
		return true
	})
	require.NoError(t, err)
	return all
}

// traffic sends and delivers other events, so that the earlier events are a small part of the log.
func traffic(t *testing.T, b *testbed.Bed, n int) {
	t.Helper()
	e := b.Emitter("busy", "out")
	if e.Owner == "" {
		e = b.Own(e, "n1")
	}
	for i := range n {
		ids := make([]string, 100)
		for j := range ids {
			ids[j] = fmt.Sprintf("busy-%d-%d-%d", e.NextSeq, i, j)
		}
		b.Send("busy", ids...)
	}
	e = b.Emitter("busy", "out")
	require.Equal(t, command.OK, b.Report(e, command.Outcome{First: e.LowWater + 1, Last: e.NextSeq - 1, Kind: delivery.Delivered}))
	b.Advance(2 * time.Second) // the horizon moves up
	b.Commit(command.Tick{})
}

// After a carry, the old log is deleted and no reader notices. The test checks tail, batches and their ids, dead
// letters, explain's lookup by position, and numbering. It repeats this after a second carry.
func TestStuckEventsAndDeadLettersAreCarriedAndShownOnce(t *testing.T) {
	b, log := testbed.NewOnWAL(t)
	b.Put(channel("busy", 1, 1))
	stuck := b.Put(channel("stuck", 1, 3))
	e := b.Own(b.Emitter("stuck", "out"), "n1")
	var at []event.Position
	for i := range 20 { // a duplicate id in each entry: ordinals have gaps
		res := b.Send("stuck", fmt.Sprint("a", i), fmt.Sprint("a", i), fmt.Sprint("b", i))
		at = append(at, event.Position{Index: res.Index}, event.Position{Index: res.Index, Ordinal: 2})
	}
	require.Equal(t, command.OK, b.Report(e,
		command.Outcome{First: 4, Last: 6, Kind: delivery.Dead, Positions: at[3:6]}, command.Outcome{First: 7, Last: 9, Kind: delivery.Delivered}))
	before := shown(t, b, stuck.Index)
	require.Len(t, before, 40)
	ids := batches(t, b, e, at)

	k, c, _ := keeperOn(b)
	for round := range 3 {
		traffic(t, b, 30)
		require.NoError(t, k.Round(context.Background()))
		require.NoError(t, k.Round(context.Background()))
		b.Advance(2 * time.Second)
		b.Commit(command.Tick{})
		require.Greater(t, b.Machine.Floor(), at[39].Index, "round %d: no needed event is still at its commit position", round)
		require.EqualValues(t, 37, b.Machine.CarriedTotal().Events, "7 to 9 are delivered")
		require.NoError(t, log.DeleteRange(1, b.Machine.Horizon()-1))
		log.SetFloor(b.Machine.Horizon())
		first, err := log.FirstIndex()
		require.NoError(t, err)
		require.Greater(t, first, at[39].Index)

		want := append(append([]string{}, before[:6]...), before[9:]...)
		require.Equal(t, want, shown(t, b, stuck.Index))
		require.Equal(t, ids, batches(t, b, e, at))
		checkPages(t, b, stuck.Index, want)
	}
	for i, p := range at {
		it, err := k.Reader.At(stuck.Index, p)
		if i >= 6 && i < 9 {
			var gone *logread.GoneError
			require.ErrorAs(t, err, &gone)
			continue
		}
		require.NoError(t, err)
		require.Equal(t, p, it.Position())
		require.NotZero(t, it.Request.StampOf(it.I))
	}
	_, err := k.Reader.Scan(context.Background(), stuck.Index, at[7], 1<<40, func(logread.Item) bool { return true })
	var gone *logread.GoneError
	require.ErrorAs(t, err, &gone, "a reader at a deleted position gets an error, not the remaining events")

	// A follower carries nothing. Delivery frees all carried events.
	c.follows = true
	traffic(t, b, 30)
	floor := b.Machine.Floor()
	require.NoError(t, k.Round(context.Background()))
	require.Equal(t, floor, b.Machine.Floor())
	require.Equal(t, command.OK, b.Report(e, command.Outcome{First: 1, Last: 3, Kind: delivery.Delivered}, command.Outcome{First: 10, Last: 39, Kind: delivery.Delivered}))
	c.follows = false
	traffic(t, b, 30)
	require.NoError(t, k.Round(context.Background()))
	require.EqualValues(t, 4, b.Machine.CarriedTotal().Events, "three dead letters, and the open run")
	require.Equal(t, append(append([]string{}, before[3:6]...), before[39]), shown(t, b, stuck.Index))
}

// batches are id and members of every pending batch, read as the emitter does.
func batches(t *testing.T, b *testbed.Bed, e fsm.EmitterInfo, at []event.Position) (all []string) {
	t.Helper()
	r := logread.New(b.Log, b.Machine, 1<<20)
	applied, _ := b.Machine.Applied()
	for _, run := range b.Machine.Batches(e.EmitterRef, 0, 100) {
		text, last := "", event.Position{}
		err := r.Numbered(context.Background(), e.ChannelIndex, run.First, applied, nil, func(n logread.Numbered) bool {
			ev, err := n.Request.Event(n.I)
			require.NoError(t, err)
			require.Equal(t, at[n.Seq-1], n.Position())
			text, last = text+" "+ev.ID, n.Position()
			return n.Seq < run.Last
		})
		require.NoError(t, err)
		require.Equal(t, at[run.Last-1], last)
		all = append(all, b.Machine.BatchID(e.EmitterRef, at[run.First-1], last)+text)
	}
	return all
}

// checkPages reads page after page, and expects each event once for any page size.
func checkPages(t *testing.T, b *testbed.Bed, channelIndex uint64, want []string) {
	t.Helper()
	r := logread.New(b.Log, b.Machine, 1<<20)
	applied, _ := b.Machine.Applied()
	for _, size := range []int{1, 2, 7, 100} {
		var got []string
		var next event.Position
		for next.Index <= applied {
			left, before := size, next
			var err error
			next, err = r.Resume(context.Background(), channelIndex, next, applied, func(it logread.Item) bool {
				e, err := it.Request.Event(it.I)
				require.NoError(t, err)
				got = append(got, e.ID+"@"+it.Position().String())
				left--
				return left > 0
			})
			require.NoError(t, err)
			require.Positive(t, next.Compare(before))
		}
		require.Equal(t, want, got, "pages of %d", size)
	}
}

// A dead letter holds the log only from its own entry on. So the point from which readers count may be gone.
func TestADeadLetterBehindDeliveredEventsIsCarried(t *testing.T) {
	b, _ := testbed.NewOnWAL(t)
	b.Put(channel("busy", 1, 1))
	stuck := b.Put(channel("stuck", 1, 1))
	e := b.Own(b.Emitter("stuck", "out"), "n1")
	b.Send("stuck", "delivered")
	at := event.Position{Index: b.Send("stuck", "delivered too", "dead").Index, Ordinal: 1}
	require.Equal(t, command.OK, b.Report(e, command.Outcome{First: 1, Last: 2, Kind: delivery.Delivered},
		command.Outcome{First: 3, Last: 3, Kind: delivery.Dead, Positions: []event.Position{at}}))
	traffic(t, b, 30)
	b.Commit(command.Yield{Index: at.Index})
	require.Equal(t, at.Index, b.Machine.Horizon())

	k, _, _ := keeperOn(b)
	require.NoError(t, k.Round(t.Context()))
	require.Greater(t, b.Machine.Floor(), at.Index)
	it, err := k.Reader.At(stuck.Index, at)
	require.NoError(t, err)
	require.Equal(t, at, it.Position())
}

func TestCarryIsSkippedWhenItFreesTooLittle(t *testing.T) {
	const stuckEvents = 30
	const manySegments, lessThanASegment = 100 << 10, 3 << 10 // keeperOn sets segments of 4 KiB

	b := testbed.New(t)
	b.Put(channel("busy", 1, 1))
	b.Put(channel("stuck", 1, 1))
	k, _, l := keeperOn(b)
	for i := range stuckEvents {
		b.Send("stuck", fmt.Sprint("s", i))
	}

	l.stats.RetainedBytes = manySegments
	require.NoError(t, k.Round(context.Background()))
	require.Zero(t, b.Machine.CarriedTotal().Events, "all of the log is needed")

	traffic(t, b, 1)
	l.stats.RetainedBytes = lessThanASegment
	require.NoError(t, k.Round(context.Background()))
	require.Zero(t, b.Machine.CarriedTotal().Events, "a carry would free less than a segment")

	l.stats.RetainedBytes = manySegments
	require.NoError(t, k.Round(context.Background()))
	require.EqualValues(t, stuckEvents, b.Machine.CarriedTotal().Events)
}

// Carrying is limited per second. The remainder waits for the next second.
func TestCarryKeepsToItsRateLimit(t *testing.T) {
	b := testbed.New(t)
	b.Put(channel("busy", 1, 1))
	b.Put(channel("stuck", 1, 1))

	const largeEvents = 6
	large := testbed.Event("large")
	large.Data, large.DataKind = make([]byte, 700<<10), event.DataBinary
	for i := range largeEvents {
		large.ID = fmt.Sprint("large", i)
		b.Commit(b.RequestOf("stuck", large))
	}

	// Delivered traffic makes the stuck events a small part of the log, so that carrying them is worthwhile.
	for range 30 {
		traffic(t, b, 30)
	}

	k, _, l := keeperOn(b)
	l.stats.RetainedBytes = 1 << 30
	require.NoError(t, k.Round(context.Background()))
	carried := b.Machine.CarriedTotal().Events
	require.Positive(t, carried)
	require.Less(t, carried, uint64(largeEvents), "one second's allowance")

	for range 10 {
		require.NoError(t, k.Round(context.Background()))
	}
	require.EqualValues(t, largeEvents, b.Machine.CarriedTotal().Events)
}

// When space is short, kept events are dropped, oldest first and at most half at a time. Needed events stay. A snapshot
// then allows the log to be truncated.
func TestKeptEventsYieldFirst(t *testing.T) {
	b := testbed.New(t)
	b.Put(channel("busy", time.Hour, 1))
	traffic(t, b, 50)
	k, c, l := keeperOn(b)

	// Space is short from 3/4 of the limit, which is 768 KiB.
	const belowThreshold, aboveThreshold = 700 << 10, 800 << 10
	l.stats.MaxBytes = 1 << 20
	l.stats.RetainedBytes = belowThreshold
	require.NoError(t, k.Round(context.Background()))
	require.LessOrEqual(t, b.Machine.Horizon(), uint64(5), "there is space")

	l.stats.RetainedBytes = aboveThreshold
	c.mayGo = 2
	c.follows = true // each node looks after its own log
	require.NoError(t, k.Round(context.Background()))
	applied, _ := b.Machine.Applied()
	require.InDelta(t, applied/2, b.Machine.Horizon(), 2)
	require.Equal(t, []string{"snapshot "}, b.Actions())

	require.NoError(t, k.Round(context.Background()))
	require.InDelta(t, applied/2, b.Machine.Horizon(), 2, "the next yield waits until the dropped events are deleted")
	require.Len(t, b.Actions(), 1)

	// Now the log is tiny and the dropped events are deleted, but the disk is at its low-water mark.
	l.stats.RetainedBytes, l.stats.LowWater, k.yieldedAt = 1, true, time.Time{}
	b.Put(channel("stuck", 1, 1))
	b.Send("stuck", "s")
	require.NoError(t, b.Log.(*testbed.MemLog).StoreLogs(nil))
	b.Log.(*testbed.MemLog).DropBefore(b.Machine.Horizon())
	require.NoError(t, k.Round(context.Background()))
	require.Greater(t, b.Machine.Horizon(), applied/2, "a disk that is nearly full is short of space too")
	require.LessOrEqual(t, b.Machine.Horizon(), b.Machine.Floor())
}

// The state machine moves the horizon once a second. A busy log can fill many small segments in that time.
func TestAFreeSegmentIsReleasedWithinTheSecond(t *testing.T) {
	const events = 20
	const halfTheLog, twiceTheLog = 512 << 10, 2 << 20 // keeperOn reports a log of 1 MiB

	for name, c := range map[string]struct {
		keep                       time.Duration
		segment                    int64
		follows, pending, released bool
	}{
		"delivered":           {segment: halfTheLog, released: true},
		"pending":             {segment: halfTheLog, pending: true},
		"kept":                {segment: halfTheLog, keep: time.Hour},
		"less than a segment": {segment: twiceTheLog},
		"on a follower":       {segment: halfTheLog, follows: true},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				b := testbed.New(t)
				b.Put(channel("busy", max(c.keep, 1), 1))
				e := b.Own(b.Emitter("busy", "out"), "n1")

				var last uint64
				for i := range events {
					last = b.Send("busy", fmt.Sprint(i)).Index
				}
				b.Advance(time.Millisecond)
				if !c.pending {
					b.Report(e, command.Outcome{First: 1, Last: events, Kind: delivery.Delivered})
				}

				k, cluster, _ := keeperOn(b)
				k.SegmentBytes, cluster.follows = c.segment, c.follows
				before, _ := b.Machine.Applied()

				// Stop the keeper before its next regular round is due.
				ctx, cancel := context.WithTimeout(t.Context(), roundInterval/2)
				defer cancel()
				k.Run(ctx)
				require.Equal(t, c.released, b.Machine.Horizon() > last)

				if c.released {
					before++
				}
				after, _ := b.Machine.Applied()
				require.Equal(t, before, after, "a release takes one entry, and nothing else is written")
			})
		})
	}
}
