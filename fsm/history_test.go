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
