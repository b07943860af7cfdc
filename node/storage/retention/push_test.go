package retention

import (
	"context"
	"crypto/rand"
	"fmt"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"penstock/event"
	"penstock/fsm/command"
	"penstock/internal/delivery"
	"penstock/node/internal/testbed"
	"penstock/wal"
)

// raftLike takes snapshots like Raft and the cluster. A snapshot needs a new entry. The log is truncated up to the
// older of two snapshots. The last entries stay regardless of their size.
type raftLike struct {
	bedCluster
	log       *wal.Log
	trailing  uint64
	snapshots []uint64
}

const trailing = 16

func (c *raftLike) LogMayGo() uint64 {
	if len(c.snapshots) < 2 {
		return 0
	}
	return c.snapshots[len(c.snapshots)-2] + 1
}

func (c *raftLike) TakeSnapshot() error {
	applied, _ := c.Machine.Applied()
	if n := len(c.snapshots); n > 0 && c.snapshots[n-1] == applied {
		return nil
	}
	c.snapshots = append(c.snapshots, applied)
	first, _ := c.log.FirstIndex()
	last, _ := c.log.LastIndex()
	if to := min(applied, last-min(last, c.trailing)); to >= first {
		if err := c.log.DeleteRange(first, to); err != nil {
			return err
		}
	}
	c.ReleaseLog()
	return nil
}

func (c *raftLike) ReleaseLog() {
	c.log.SetFloor(min(max(c.LogMayGo(), 1), c.Machine.Floor(), c.Machine.Horizon()))
}

type boundLog struct {
	*wal.Log
	most int64
}

func (l boundLog) Stats() wal.Stats {
	s := l.Log.Stats()
	s.MaxBytes = l.most
	return s
}

// sharedDiskLog reports a disk with room for only 16 segments, which is far less than wal.max_bytes.
type sharedDiskLog struct {
	*wal.Log
	room int64
}

func (l sharedDiskLog) Stats() wal.Stats {
	s := l.Log.Stats()
	s.MaxBytes = 10 * l.room
	s.SegmentBytes = l.room / 16
	s.FreeBytes = s.LowWaterBytes + l.room - s.RetainedBytes
	return s
}

// idleLog is a real log with one channel, which gets no entries except from the test and the keeper. Use it within
// synctest.
type idleLog struct {
	*testbed.Bed
	t      *testing.T
	log    *wal.Log
	raft   *raftLike
	keeper *LogKeeper
}

func newIdleLog(t *testing.T, keep time.Duration) *idleLog {
	b, log := testbed.NewOnWAL(t)
	b.Put(channel("c", keep, 1))
	b.Own(b.Emitter("c", "out"), "n1")

	raft := &raftLike{bedCluster: bedCluster{Bed: b}, log: log, trailing: trailing}
	k, _, _ := keeperOn(b)
	k.Cluster = raft
	k.SegmentBytes = wal.MinSegmentBytes
	k.Trailing = trailing
	return &idleLog{Bed: b, t: t, log: log, raft: raft, keeper: k}
}

// send commits n events that cannot be compressed, each in its own entry.
func (l *idleLog) send(n, bytes int) {
	for range n {
		e := testbed.Event(rand.Text())
		e.Data, e.DataKind = make([]byte, bytes), event.DataBinary
		rand.Read(e.Data)
		l.Commit(l.RequestOf("c", e))
	}
}

func (l *idleLog) deliverFirst(n uint64) {
	status := l.Report(l.Emitter("c", "out"), command.Outcome{First: 1, Last: n, Kind: delivery.Delivered})
	require.Equal(l.t, command.OK, status)
}

// limitAt returns the limit of which the log now uses that percentage.
func (l *idleLog) limitAt(percentUsed int64) int64 {
	return l.log.Stats().RetainedBytes * 100 / percentUsed
}

// admit returns the error that a request of that size would get from the channel's quota.
func (l *idleLog) admit(bytes int64) error {
	return CheckQuota(l.Machine, l.keeper.Log.Stats(), l.Machine.Channels()[0], Demand{Bytes: bytes})
}

// runFor lets the keeper work, and returns the number of entries that it appended.
func (l *idleLog) runFor(d time.Duration) int {
	before := l.Applied()
	for range d / roundInterval {
		l.Advance(roundInterval)
		require.NoError(l.t, l.keeper.Round(l.t.Context()))
		time.Sleep(roundInterval)
	}
	return int(l.Applied() - before)
}

// While new events are rejected and the old ones are delivered, no entries arrive. Raft keeps its last entries and takes
// no snapshot without a new one, so the keeper must append some itself, or the rejections would never end.
func TestAnIdleLogThatRejectsEventsFreesSpaceByItself(t *testing.T) {
	for name, percentUsed := range map[string]int64{
		"far beyond its limit":             500,
		"at its limit":                     100,
		"too full only for large requests": 85,
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				l := newIdleLog(t, time.Nanosecond)
				l.send(10, 100<<10)
				l.deliverFirst(10)
				limit := l.limitAt(percentUsed)
				l.keeper.Log = boundLog{l.log, limit}
				require.Error(t, l.admit(limit/8))

				appended := l.runFor(time.Minute)

				require.NoError(t, l.admit(limit/8))
				require.Less(t, appended, 4*trailing)
				require.Zero(t, l.runFor(time.Minute), "nothing is appended once there is space")
			})
		})
	}
}

// In a log of few segments, the quota rejects a backlog before the log is three quarters full.
func TestAnIdleLogOnASharedDiskFreesSpaceOnceItsQuotaRejectsEvents(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		l := newIdleLog(t, time.Nanosecond)
		l.send(14, 200<<10)
		l.deliverFirst(6)
		l.keeper.Log = sharedDiskLog{l.log, l.limitAt(72)}
		require.Error(t, l.admit(1))

		l.runFor(time.Minute)

		require.NoError(t, l.admit(1))
	})
}

func TestAnIdleLogGetsNoNoOpsThatWouldTakeMoreSpaceThanTheyFree(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		l := newIdleLog(t, time.Nanosecond)
		l.keeper.Trailing, l.raft.trailing = 1000, 1000
		l.send(10, 100<<10)
		l.deliverFirst(10)
		l.keeper.Log = boundLog{l.log, l.limitAt(78)}

		appended := l.runFor(2*snapshotInterval + roundInterval)

		require.Less(t, appended, 5, "only yields are appended")
		require.NoError(t, l.admit(1))
	})
}

// After a trickle and then a bulk import, the older half of the entries may not even fill one segment.
func TestAFullLogGivesUpHalfOfItsBytesWhateverTheSizesOfItsEntries(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		l := newIdleLog(t, 24*time.Hour)
		l.send(40, 1)
		l.send(20, 100<<10)
		l.deliverFirst(60)
		limit := l.limitAt(100)
		l.keeper.Log = boundLog{l.log, limit}

		l.runFor(roundInterval)

		kept := l.log.SizeFrom(l.Machine.Horizon())
		require.InEpsilon(t, limit/2, kept, 0.2)
	})
}

// The leader once rewrote a paused emitter's whole backlog every second. When space was short, it counted previously
// carried events as space that it could free.
func TestABacklogThatWasCarriedIsNotCarriedAgainAndAgain(t *testing.T) {
	b := testbed.New(t)
	b.Put(channel("stuck", 1, 1))
	large := testbed.Event("")
	large.Data, large.DataKind = make([]byte, 100<<10), event.DataBinary
	for i := range 40 {
		large.ID = fmt.Sprint("large", i)
		b.Commit(b.RequestOf("stuck", large))
	}
	k, _, l := keeperOn(b)
	l.stats.RetainedBytes, l.stats.MaxBytes = 5<<20, 5<<20
	require.NoError(t, k.Round(context.Background()))
	require.Zero(t, b.Machine.CarriedTotal(), "the whole backlog is needed")

	k.pass = b.Applied() + 1
	for range 5 {
		require.NoError(t, k.Round(context.Background()))
	}
	require.EqualValues(t, 40, b.Machine.CarriedTotal().Events)
	for range 3 { // the clock goes on, and with it the horizon
		b.Advance(2 * time.Second)
		b.Commit(command.Tick{})
	}
	lies, _ := b.Machine.Carried(b.Emitter("stuck", "out").ChannelIndex, 1)
	for range 5 {
		k.yieldedAt = time.Now() // of no interest here
		require.NoError(t, k.Round(context.Background()))
	}
	now, _ := b.Machine.Carried(b.Emitter("stuck", "out").ChannelIndex, 1)
	require.Equal(t, lies.Location, now.Location)
}
