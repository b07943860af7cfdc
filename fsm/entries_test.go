package fsm

import (
	"math"
	"testing"

	"github.com/stretchr/testify/require"

	"penstock/fsm/command"
	"penstock/internal/delivery"
)

// withRowsOfPoints gives the channel "c" so many points, and returns its entries. Each stretch has three of them, at
// distances that differ from those of its neighbours.
func withRowsOfPoints(t *testing.T, points int) (r *harness, c EmitterInfo, entries []uint64) {
	r = newHarness(t)
	r.putChannel(channelOf("c", singlesEmitter("e")))
	c = r.assignOwner(r.emitter("c", 0))

	for point := range points {
		r.stamp += pointSpan
		for range 3 {
			entries = append(entries, r.send("c", "").Index)
			for range point % 3 {
				r.apply(command.Tick{})
			}
		}
	}
	return r, c, entries
}

// requireEntries checks both directions of the list, at every index from the first of the entries on.
func requireEntries(t *testing.T, m *Machine, channelIndex uint64, entries []uint64) {
	t.Helper()
	applied, _ := m.Applied()

	for i, entry := range entries {
		next := applied + 1
		if i+1 < len(entries) {
			next = entries[i+1]
		}

		require.Equal(t, entry, m.EntryFrom(channelIndex, entry))
		for index := entry; index < next; index++ {
			require.Equal(t, entry, m.EntryUpTo(channelIndex, index, math.MaxInt64), "up to %d", index)
			require.Equal(t, next, m.EntryFrom(channelIndex, index+1), "from %d", index+1)
		}
	}
}

// Each channel lists the log entries that hold its events, as sparse points and the distances between the entries after
// them. Points are stored in rows of pointsPerRow, and no entry may get lost at the boundary between two rows.
func TestAReaderFindsEveryEntryAtTheEndOfARowOfPoints(t *testing.T) {
	for _, points := range []int{pointsPerRow, pointsPerRow + 1, 2*pointsPerRow + 2} {
		r, c, entries := withRowsOfPoints(t, points)

		requireEntries(t, r.m, c.ChannelIndex, entries)
		requireEntries(t, r.reopen(), c.ChannelIndex, entries)
		require.Zero(t, r.m.EntryUpTo(c.ChannelIndex, entries[0]-1, math.MaxInt64))
	}
}

// A channel's index of its log entries is stored in rows of sparse points. Old rows are dropped as the oldest readable
// entry (the horizon) advances, and all later entries must still be found.
func TestAReaderFindsEveryEntryAboveTheHorizonWhileRowsOfPointsAreDropped(t *testing.T) {
	r, c, entries := withRowsOfPoints(t, pointsPerRow+2)
	r.reopen() // so that the checkpoint has the row that is dropped

	// The horizon stops at the last point of the first row, and then at each point of the second.
	for _, points := range []int{pointsPerRow - 1, pointsPerRow, pointsPerRow + 1} {
		delivered := 3 * points
		require.Equal(t, command.OK, r.report(c, command.Outcome{First: 1, Last: uint64(delivered), Kind: delivery.Delivered}))
		r.apply(command.Yield{Index: entries[delivered]})
		require.Equal(t, entries[delivered], r.m.Horizon())

		requireEntries(t, r.m, c.ChannelIndex, entries[delivered:])
		require.Equal(t, dumpOf(t, r.m), dumpOf(t, r.reopen()), "the state survives a restart")
	}
	require.Len(t, r.m.mu.channels[c.ChannelIndex].points.chunks, 1)

	// The state knows nothing outside its range, so a reader must not skip anything there.
	for _, index := range []uint64{entries[4] + 1, entries[3*(pointsPerRow+1)-1], r.index + 5} {
		require.Equal(t, index, r.m.EntryFrom(c.ChannelIndex, index))
	}
}

// A channel lists the log entries that hold its events by the distances between them. Lookups must work however many
// other entries lie in between.
func TestAReaderFindsEntriesWhoseDistanceNeedsSeveralBytes(t *testing.T) {
	r := newHarness(t)
	channelIndex := r.putChannel(channelOf("c", singlesEmitter("e"))).Index

	// A distance is stored as a varint, which takes a second byte from 128 on.
	var entries []uint64
	for _, distance := range []int{1, 127, 128, 300, 1} {
		for range distance - 1 {
			r.apply(command.Tick{})
		}
		entries = append(entries, r.send("c", "").Index)
	}

	requireEntries(t, r.m, channelIndex, entries)
	requireEntries(t, r.reopen(), channelIndex, entries)
}
