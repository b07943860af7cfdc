package fsm

import (
	"testing"

	"github.com/stretchr/testify/require"

	"penstock/fsm/command"
)

func TestHistorySpansOnlyTheKeptEventsInItsEntries(t *testing.T) {
	r := newHarness(t)
	r.putChannel(channelOf("c", singlesEmitter("e")))
	channel, _ := r.m.ChannelByIndex(r.emitter("c", 0).ChannelIndex)
	keep := int64(channel.Spec.Retention.Keep.Duration())

	// Each event gets a point of its own, and is followed by an entry without events. The points fill more than a row.
	var entries []uint64
	var stamps []int64
	for range pointsPerRow + 2 {
		r.stamp += pointSpan
		entries = append(entries, r.send("c", "").Index)
		stamps = append(stamps, r.stamp)
		r.apply(command.Tick{})
	}
	last := len(entries) - 1
	spanOf := func(first, last int) HistorySpan { return HistorySpan{stamps[first], stamps[last] + keep} }

	require.Equal(t, spanOf(0, last), r.m.HistoryIn(1, noIndex-1, r.stamp))
	for i := 1; i <= last; i++ {
		require.Equal(t, spanOf(i, i), r.m.HistoryIn(entries[i], entries[i], r.stamp))
		require.Equal(t, spanOf(i, i), r.m.HistoryIn(entries[i-1]+1, entries[i]+1, r.stamp))
		require.Zero(t, r.m.HistoryIn(entries[i-1]+1, entries[i]-1, r.stamp))
	}

	// Events expire even if no later entry has moved the horizon.
	require.Equal(t, spanOf(1, last), r.m.HistoryIn(1, entries[last], stamps[0]+keep))
	require.Zero(t, r.m.HistoryIn(1, entries[last], stamps[last]+keep))
}

func TestKeepsEventsBelowReportsOnlyEventsWithinBothLimits(t *testing.T) {
	r := newHarness(t)
	r.putChannel(channelOf("c", singlesEmitter("e")))
	channel, _ := r.m.ChannelByIndex(r.emitter("c", 0).ChannelIndex)
	keep := int64(channel.Spec.Retention.Keep.Duration())

	// Two stretches have two events each, ten seconds apart.
	var entries []uint64
	var stamps []int64
	for _, pause := range []int64{pointSpan, 10 * second, pointSpan, 10 * second} {
		r.stamp += pause
		entries = append(entries, r.send("c", "").Index)
		stamps = append(stamps, r.stamp)
	}
	require.False(t, r.m.KeepsEventsBelow(entries[0], 0, r.stamp), "no event is below the first")

	// The newest event below the index decides, until it passes either limit.
	for i, stamp := range stamps {
		index := entries[i] + 1
		require.True(t, r.m.KeepsEventsBelow(index, stamp-1, stamp+keep-1), "event %d", i)
		require.False(t, r.m.KeepsEventsBelow(index, stamp, stamp+keep-1), "event %d", i)
		require.False(t, r.m.KeepsEventsBelow(index, stamp-1, stamp+keep), "event %d", i)
	}
}
