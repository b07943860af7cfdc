package retention

import (
	"crypto/rand"
	"fmt"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/testutil"
	"github.com/stretchr/testify/require"

	"penstock/event"
	"penstock/fsm"
	"penstock/fsm/command"
	"penstock/node/internal/testbed"
	"penstock/node/storage/logread"
	"penstock/wal"
)

// fullLog is a keeper whose log of 1 MiB loses everything below the horizon at once.
type fullLog struct {
	*testbed.Bed
	keeper  *LogKeeper
	cluster *bedCluster
	sizes   []int64 // by index
	flooded int64
}

const fullLogBytes = 1 << 20

func newFullLog(t *testing.T, channels ...string) *fullLog {
	l := &fullLog{Bed: testbed.New(t)}
	l.Commit(command.Feature{Level: fsm.FeatureLevel})
	for _, name := range channels {
		c := channel(name, 72*time.Hour, 1)
		c.Emitters = nil
		l.Put(c)
	}

	l.keeper, l.cluster, _ = keeperOn(l.Bed)
	l.keeper.Log, l.keeper.SegmentBytes = l, 32<<10
	l.keeper.Use(NewMetrics(prometheus.NewRegistry(), l.Machine))
	return l
}

func (l *fullLog) Stats() wal.Stats {
	first := max(l.Machine.Horizon(), 1)
	return wal.Stats{First: first, Last: l.Applied(), MaxBytes: fullLogBytes, RetainedBytes: l.SizeFrom(first), FreeBytes: -1}
}

func (l *fullLog) SizeFrom(index uint64) (size int64) {
	for next := uint64(len(l.sizes)); next <= l.Applied(); next++ {
		l.sizes = append(l.sizes, 0)
		if e, err := l.keeper.Reader.Entry(next); err == nil {
			for _, c := range e.Commands {
				l.sizes[next] += int64(len(c))
			}
		}
	}
	for _, bytes := range l.sizes[min(max(index, l.Machine.Horizon()), l.Applied()+1):] {
		size += bytes
	}
	return size
}

// write sends one event that doesn't compress.
func (l *fullLog) write(channel string, bytes int) {
	e := testbed.Event("")
	e.Data, e.DataKind = make([]byte, bytes), event.DataBinary
	_, _ = rand.Read(e.Data)
	l.Commit(l.RequestOf(channel, e))
	l.flooded += int64(bytes)
}

func (l *fullLog) round() {
	l.Advance(time.Minute)
	time.Sleep(yieldInterval)
	require.NoError(l.T, l.keeper.Round(l.T.Context()))
	require.Less(l.T, l.Stats().RetainedBytes, int64(fullLogBytes/16*15), "history must not make the log reject events")
}

func (l *fullLog) copied() int64 { return int64(testutil.ToFloat64(l.keeper.metrics.preservedBytes)) }

func (l *fullLog) indexOf(channel string) uint64 {
	info, _ := l.Machine.Channel(channel)
	return info.Index
}

func TestEveryReaderFindsAQuietChannelsEventsAfterAFlood(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		l := newFullLog(t, "busy", "quiet")
		quiet := l.indexOf("quiet")

		var at []event.Position
		var want []string
		for n := range 100 {
			a, b := fmt.Sprint("a", n), fmt.Sprint("b", n)
			index, _ := l.Commit(l.Request("busy", ""), l.Request("quiet", a, a, b))
			at = append(at, event.Position{Index: index, Ordinal: 1}, event.Position{Index: index, Ordinal: 3})
			want = append(want, fmt.Sprint(a, "@", at[2*n]), fmt.Sprint(b, "@", at[2*n+1]))

			l.write("busy", 40<<10)
			l.round()
		}
		require.Greater(t, l.Machine.Horizon(), at[150].Index)
		require.Less(t, len(shown(t, l.Bed, l.indexOf("busy"))), 50)

		require.Equal(t, want, shown(t, l.Bed, quiet))
		checkPages(t, l.Bed, quiet, want)

		reader, ctx := logread.New(l.Log, l.Machine, 1<<20), t.Context()
		var fromCursor, numbered, backwards []event.Position
		_, err := reader.Scan(ctx, quiet, event.Position{Index: quiet + 1}, l.Applied(), func(it logread.Item) bool {
			fromCursor = append(fromCursor, it.Position())
			return true
		})
		require.NoError(t, err)
		require.Equal(t, at, fromCursor)

		require.NoError(t, reader.Numbered(ctx, quiet, 2, l.Applied(), nil, func(n logread.Numbered) bool {
			numbered = append(numbered, n.Position())
			return true
		}))
		require.Equal(t, at[1:], numbered)

		for before := (event.Position{Index: l.Applied() + 1}); !before.IsZero(); {
			var items []logread.Item
			items, before, err = reader.Before(ctx, logread.Range{ChannelIndex: quiet, Lowest: 1, Until: l.Machine.Stamp()}, before)
			require.NoError(t, err)
			for _, it := range items {
				backwards = slices.Insert(backwards, 0, it.Position())
			}
		}
		require.Equal(t, at, backwards)

		for i, p := range at {
			_, err := reader.At(quiet, p)
			require.NoError(t, err)
			seq, err := reader.SeqAt(ctx, quiet, p)
			require.NoError(t, err)
			require.EqualValues(t, i+1, seq)
		}
	})
}

func TestAChannelAboveItsShareKeepsItsNewestEventsAtABoundedCost(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		l := newFullLog(t, "busy", "medium", "quiet")
		l.Send("quiet", "only")
		for range 400 {
			l.write("medium", 2<<10)
			l.write("busy", 40<<10)
			l.round()
		}

		require.Len(t, shown(t, l.Bed, l.indexOf("quiet")), 1)
		require.InDelta(t, fullLogBytes/8/(2<<10), len(shown(t, l.Bed, l.indexOf("medium"))), 12, "about an eighth of the log")
		require.Less(t, l.copied(), l.flooded/2)

		// A reader from the start learns where the remaining history begins.
		medium := l.indexOf("medium")
		_, err := l.keeper.Reader.Scan(t.Context(), medium, event.Position{Index: 1}, l.Applied(), func(logread.Item) bool { return true })
		var gone *logread.GoneError
		require.ErrorAs(t, err, &gone)
		require.Equal(t, l.Machine.HorizonOf(medium), gone.First)
		require.Less(t, gone.First, l.Machine.Horizon())
	})
}

func TestChannelsOfEqualSizeCopyNothing(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		names := []string{"a", "b", "c", "d"}
		l := newFullLog(t, names...)
		for range 100 {
			for _, name := range names {
				l.write(name, 8<<10)
			}
			l.round()
		}

		require.Greater(t, l.Machine.Horizon(), l.Applied()/2)
		require.Zero(t, l.copied())
	})
}

// A flood can fill the log faster than it is freed. Its own quota then stops it, and the others must not pay for that.
func TestAFloodThatNearlyFillsTheLogShrinksNoShare(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		l := newFullLog(t, "busy", "quiet")
		for range 40 {
			l.write("quiet", 2<<10)
		}
		for !nearlyFull(l.Stats()) {
			l.write("busy", 8<<10)
		}

		for l.keeper.short(l.Stats()) {
			require.NoError(t, l.keeper.Round(t.Context()))
		}
		require.Len(t, shown(t, l.Bed, l.indexOf("quiet")), 40)
	})
}

func TestExpiredHistoryIsNotCopied(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		l := newFullLog(t, "busy", "quiet")
		l.Send("quiet", "old")
		l.Advance(73 * time.Hour)
		for range 40 {
			l.write("busy", 40<<10)
			l.round()
		}

		require.Empty(t, shown(t, l.Bed, l.indexOf("quiet")))
		require.Zero(t, l.copied())
	})
}

func TestAFollowerPreservesHistoryOnlyIfTheLeaderDoesNot(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		l := newFullLog(t, "busy", "quiet")
		l.cluster.follows = true
		sent := l.Send("quiet", "only").Index
		for !l.keeper.short(l.Stats()) {
			l.write("busy", 16<<10)
		}

		l.round()
		require.Zero(t, l.copied())
		require.LessOrEqual(t, l.Machine.Horizon(), sent)

		l.round()
		require.Greater(t, l.Machine.Horizon(), sent)
		require.Len(t, shown(t, l.Bed, l.indexOf("quiet")), 1)
	})
}

func TestTheFairShareGoesToTheSmallestHistoriesFirst(t *testing.T) {
	const kib = 1 << 10
	sizes := []fsm.HistorySize{{Kept: 10 * kib}, {Kept: 500 * kib, Staying: 20 * kib}, {Kept: 9000 * kib, Staying: 4000 * kib}}

	require.EqualValues(t, 95*kib, fairShare(sizes, 200*kib, 1000*kib), "the two large ones divide what the small one leaves")
	require.EqualValues(t, 60*kib, fairShare(sizes, 200*kib, 50*kib), "the copies are limited too")
	require.Zero(t, fairShare(sizes, 0, 0))
}

func TestAFollowerFreesSpaceWhileTheHorizonFollowsExpiringEvents(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const expiring = 20 // one in each round

		l := newFullLog(t, "busy", "quiet")
		l.cluster.follows = true
		for range expiring {
			l.write("busy", 10)
			l.Advance(time.Minute)
		}
		l.Advance(72*time.Hour - expiring*time.Minute)

		l.Send("quiet", "only")
		for !l.keeper.short(l.Stats()) {
			l.write("busy", 16<<10)
		}
		for range expiring / 4 {
			l.write("busy", 10)
			l.round()
		}

		require.False(t, l.keeper.short(l.Stats()))
		require.Len(t, shown(t, l.Bed, l.indexOf("quiet")), 1)
	})
}

func TestAKeepBeyondTheDeadlineCostsOtherChannelsNoHistory(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const deadline = Deadline(24 * time.Hour)

		l := newFullLog(t, "busy", "old", "quiet")
		l.keeper.Eraser = erasingKeeperOn(l.Bed).Eraser
		l.keeper.Eraser.Deadline = deadline

		l.Send("old", "soon due")
		l.Advance(deadline.LongestKeep() + time.Minute)
		l.Send("quiet", "recent")
		for range 40 {
			l.write("busy", 40<<10)
			l.round()
		}

		l.Advance(time.Duration(deadline) - deadline.LongestKeep())
		l.round()
		require.Empty(t, shown(t, l.Bed, l.indexOf("old")))
		require.Len(t, shown(t, l.Bed, l.indexOf("quiet")), 1)
	})
}
