package retention

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"penstock/fsm"
	"penstock/fsm/command"
	"penstock/node/internal/testbed"
	"penstock/wal"
)

func TestOneOldDeliveryDoesNotLetKeptEventsFillTheLog(t *testing.T) {
	b := testbed.New(t)
	b.Put(channel("busy", time.Hour, 1))
	b.Put(channel("stuck", time.Hour, 1))
	old := b.Send("stuck", "old")
	traffic(t, b, 30)
	k, _, l := keeperOn(b)
	l.stats.Segments, l.stats.MaxBytes = 8, l.stats.RetainedBytes
	require.NoError(t, k.Round(t.Context()))
	require.Greater(t, b.Machine.Floor(), old.Index)
}

// wantingOnePercent makes a channel whose emitter has selected the events 50, 150, ... 1950 of 2000.
func wantingOnePercent(b *testbed.Bed, request int) fsm.ChannelInfo {
	c := channel("picky", 1, request)
	c.Emitters[0].Types = []string{"rare"}
	b.Put(c)
	e := b.Own(b.Emitter("picky", "out"), "n1")
	v := command.VerdictRange{EmitterRef: e.EmitterRef, Epoch: e.Epoch, First: 1, Last: 2000}
	for i := range uint64(20) {
		b.Send("picky", make([]string, 100)...)
		v.Selected = append(v.Selected, 100*i+50)
	}
	b.Advance(2 * time.Second)
	b.Commit(command.Verdicts{Node: "n1", Items: []command.VerdictRange{v}})
	info, _ := b.Machine.Channel("picky")
	return info
}

func TestADeadDestinationHoldsOnlyTheEventsThatItWants(t *testing.T) {
	for request, retainsSegment := range map[int]uint64{1: 20, 500: 20 + 2*4} { // a request also needs its two ends
		b := testbed.New(t)
		wantingOnePercent(b, request)
		last := b.Applied()
		k, _, _ := keeperOn(b)
		require.NoError(t, k.Round(t.Context()))
		require.Greater(t, b.Machine.Floor(), last)
		require.Equal(t, retainsSegment, b.Machine.CarriedTotal().Events)
	}
}

// SizeFrom spreads RetainedBytes evenly. Without them it gives each entry 1000 bytes.
func (l *bedLog) SizeFrom(index uint64) int64 {
	entries := int64(l.Applied() + 1 - min(max(index, 1), l.Applied()+1))
	if l.stats.RetainedBytes == 0 {
		return entries * 1000
	}
	return l.stats.RetainedBytes * entries / int64(l.Applied())
}

func TestForecastDividesTheFreeSpaceByTheRateOfSelectedEvents(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const (
			maxBytes       = 400_000
			freeBytes      = 261_000
			backlogLimit   = maxBytes / 4 * 3
			maxOpenLetters = 1000
			entryBytes     = 1000 // see bedLog.SizeFrom
			elapsedSeconds = 10
		)

		b := testbed.New(t)
		f := NewForecast(b.Machine, &bedLog{Bed: b, stats: wal.Stats{MaxBytes: maxBytes, FreeBytes: freeBytes}}, maxOpenLetters)
		c := wantingOnePercent(b, 1)
		time.Sleep(elapsedSeconds * time.Second)
		f.measure()

		// The emitter selects one event in 100, and its backlog has been growing since the start.
		seconds, _ := f.Backlogs(c)["out"].SecondsLeft()
		require.InEpsilon(t, backlogLimit/(float64(c.Bytes)/100/elapsedSeconds)-elapsedSeconds, seconds, 0.001)

		// The backlog pins all entries except those that created the channel and assigned its emitter.
		const pinnedBytes, writtenBytes = 21 * entryBytes, 23 * entryBytes
		require.Equal(t, Usage{Bytes: pinnedBytes, Limit: freeBytes / 4 * 3, PerSecond: writtenBytes / elapsedSeconds}, f.Log())

		// A rate covers up to two windows, so it takes two idle ones to reach zero.
		for range 2 {
			time.Sleep(rateWindow)
			f.measure()
		}
		_, busy := f.Backlogs(c)["out"].SecondsLeft()
		require.False(t, busy)
	})
}
