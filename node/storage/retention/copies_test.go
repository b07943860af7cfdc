package retention

import (
	"bytes"
	"context"
	"log/slog"
	"testing"
	"testing/synctest"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/testutil"
	"github.com/stretchr/testify/require"

	"penstock/internal/spec"
	"penstock/node/internal/testbed"
	"penstock/wal"
)

const copyBytes = 1 << 20

// copyingKeeper is a LogKeeper whose log begins with copies of copyBytes each, and has delivered events that are still kept.
type copyingKeeper struct {
	*LogKeeper
	log    *bedLog
	output bytes.Buffer

	copies   []wal.PrependedSegment
	lastCopy bool // no other member has the copies
}

func newCopyingKeeper(t *testing.T, stats wal.Stats, copies int) *copyingKeeper {
	b := testbed.New(t)
	b.Put(channel("busy", time.Hour, 1))
	traffic(t, b, 30)

	k := new(copyingKeeper)
	k.LogKeeper, _, k.log = keeperOn(b)
	k.SegmentBytes = copyBytes
	k.Logger = slog.New(slog.NewTextHandler(&k.output, nil))
	k.Copies = Copies{List: func() []wal.PrependedSegment { return k.copies }, Shed: k.shed}
	k.Use(NewMetrics(prometheus.NewRegistry(), b.Machine))

	for i := range copies {
		k.copies = append(k.copies, wal.PrependedSegment{Next: uint64(2 + i), Bytes: copyBytes})
	}
	stats.SegmentBytes, stats.PrependedBytes = copyBytes, int64(copies)*copyBytes
	k.log.stats = stats
	return k
}

// shed leaves the free space as it is, like a disk that shows a deletion late.
func (k *copyingKeeper) shed(_ context.Context, index uint64) (bool, error) {
	if k.lastCopy {
		return false, nil
	}

	for len(k.copies) > 0 && k.copies[0].Next <= index {
		k.copies = k.copies[1:]
		k.log.stats.RetainedBytes -= copyBytes
		k.log.stats.PrependedBytes -= copyBytes
	}
	return true, nil
}

// outcome is what a round has shown to readers and operators.
type outcome struct {
	horizon uint64
	yields  float64
	warned  bool
}

func (k *copyingKeeper) round(t *testing.T) outcome {
	require.NoError(t, k.Round(t.Context()))
	return outcome{k.Machine.Horizon(), testutil.ToFloat64(k.metrics.yields), bytes.Contains(k.output.Bytes(), []byte("log space is low"))}
}

func TestCopiesStopTwoSegmentsBeforeSpaceIsShort(t *testing.T) {
	for name, c := range map[string]struct {
		stats wal.Stats
		want  bool
	}{
		// Space is short from 30 of 40 segments on.
		"well below wal.max_bytes": {wal.Stats{MaxBytes: 40 * copyBytes, RetainedBytes: 27 * copyBytes, FreeBytes: -1}, true},
		"near wal.max_bytes":       {wal.Stats{MaxBytes: 40 * copyBytes, RetainedBytes: 28 * copyBytes, FreeBytes: -1}, false},
		"with space on the disk":   {wal.Stats{MaxBytes: 900 * copyBytes, RetainedBytes: 27 * copyBytes, FreeBytes: 13 * copyBytes}, true},
		"on a disk that fills":     {wal.Stats{MaxBytes: 900 * copyBytes, RetainedBytes: 28 * copyBytes, FreeBytes: 12 * copyBytes}, false},
		"on a disk that is full":   {wal.Stats{MaxBytes: 900 * copyBytes, RetainedBytes: 28 * copyBytes, FreeBytes: copyBytes}, false},
	} {
		require.Equal(t, c.want, newCopyingKeeper(t, c.stats, 0).HasSpaceForCopies(), name)
	}
}

func TestASmallNodeShedsCopiesWithoutShorteningTheHistory(t *testing.T) {
	k := newCopyingKeeper(t, wal.Stats{MaxBytes: 40 * copyBytes, RetainedBytes: 33 * copyBytes, FreeBytes: -1}, 10)
	before := k.Machine.Horizon()

	require.Equal(t, outcome{horizon: before}, k.round(t))

	// One round frees enough for the next segment, but not so much that the copier would fetch the same entries again.
	require.Len(t, k.copies, 5)
	require.False(t, k.HasSpaceForCopies())
}

func TestTheLastCopyIsGivenUpAsOpenlyAsAnyOtherHistory(t *testing.T) {
	short := wal.Stats{MaxBytes: 40 * copyBytes, RetainedBytes: 31 * copyBytes, FreeBytes: -1}
	k := newCopyingKeeper(t, short, 10)
	k.lastCopy = true
	before := k.Machine.Horizon()

	got := k.round(t)
	require.Greater(t, got.horizon, before)
	require.Equal(t, outcome{horizon: got.horizon, yields: 1, warned: true}, got)
	require.Equal(t, newCopyingKeeper(t, short, 0).round(t), got)
}

func TestANodeWaitsForTheSpaceOfItsShedCopiesBeforeItYields(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		k := newCopyingKeeper(t, wal.Stats{MaxBytes: 900 * copyBytes, RetainedBytes: 31 * copyBytes, FreeBytes: 9 * copyBytes}, 1)
		unchanged := outcome{horizon: k.Machine.Horizon()}

		require.Equal(t, unchanged, k.round(t))
		require.Empty(t, k.copies)

		time.Sleep(roundInterval)
		require.Equal(t, unchanged, k.round(t))

		time.Sleep(freedSpaceDelay)
		require.True(t, k.round(t).warned, "the space has not come")
	})
}

func TestCopiesDoNotCountTowardsTheLimitsOfAChannel(t *testing.T) {
	b := testbed.New(t)
	b.Put(channel("orders", time.Hour, 1))
	for range 20 {
		b.Send("orders", "pending")
	}
	orders, _ := b.Machine.Channel("orders")

	// The log is nearly full, and the request is as large as one can be.
	full := wal.Stats{First: 1, MaxBytes: 40 * copyBytes, SegmentBytes: copyBytes, RetainedBytes: 39 * copyBytes, FreeBytes: -1}
	request := Demand{Bytes: 5 * copyBytes, OwnInFlight: copyBytes}
	require.Error(t, CheckQuota(b.Machine, full, orders, request))
	require.False(t, WaivesBacklogLimit(new(spec.Channel), full))

	full.PrependedBytes, full.PrependedLast = 30*copyBytes, 1
	require.NoError(t, CheckQuota(b.Machine, full, orders, request))
	require.True(t, WaivesBacklogLimit(new(spec.Channel), full))
}
