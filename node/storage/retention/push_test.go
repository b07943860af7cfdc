package retention

import (
	"context"
	"fmt"
	"math/rand/v2"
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
	if to := min(applied, last-min(last, trailing)); to >= first {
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

// While new events are rejected and the old ones are delivered, no entries arrive. Raft keeps its last entries and takes
// no snapshot without a new one, so the keeper must append some itself, or the rejections would never end.
func TestAnIdleLogThatRejectsEventsFreesSpaceByItself(t *testing.T) {
	for name, percentUsed := range map[string]int64{
		"far beyond its limit":             500,
		"at its limit":                     100,
		"too full only for large requests": 85,
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) { testIdleLogFreesSpace(t, percentUsed) })
		})
	}
}

func testIdleLogFreesSpace(t *testing.T, percentUsed int64) {
	// Fill the log with a few large entries, all of which Raft keeps, and deliver them.
	const events = 10
	b, log := testbed.NewOnWAL(t)
	b.Put(channel("c", 1, 1))
	emitter := b.Own(b.Emitter("c", "out"), "n1")
	large := testbed.Event("")
	large.Data, large.DataKind = make([]byte, 100<<10), event.DataBinary
	for i := range events {
		for j := range large.Data {
			large.Data[j] = byte(rand.Uint32())
		}
		large.ID = fmt.Sprint("large", i)
		b.Commit(b.RequestOf("c", large))
	}
	require.Equal(t, command.OK, b.Report(emitter, command.Outcome{First: 1, Last: events, Kind: delivery.Delivered}))

	limit := log.Stats().RetainedBytes * 100 / percentUsed
	k, _, _ := keeperOn(b)
	k.Cluster = &raftLike{bedCluster: bedCluster{Bed: b}, log: log}
	k.Log = boundLog{log, limit}
	k.SegmentBytes = wal.MinSegmentBytes
	k.Trailing = trailing
	require.NoError(t, k.Cluster.TakeSnapshot())

	admit := func() error {
		return CheckQuota(b.Machine, k.Log.Stats(), b.Machine.Channels()[0], Demand{Bytes: limit / 8})
	}
	runRounds := func(n int) {
		for range n {
			b.Advance(2 * time.Second)
			k.snapshotAt, k.yieldedAt = time.Time{}, time.Time{}
			require.NoError(t, k.Round(t.Context()))

			// The log deletes segments in the background, and the next round must see the space that this frees.
			synctest.Wait()
		}
	}
	require.Error(t, admit())

	before := b.Applied()
	runRounds(4)
	require.NoError(t, admit())
	require.Less(t, b.Applied()-before, uint64(4*trailing))

	before = b.Applied()
	runRounds(10)
	require.Equal(t, before, b.Applied(), "nothing is appended once there is space")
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
