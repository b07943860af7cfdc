package fsm

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"penstock/event"
	"penstock/fsm/command"
	"penstock/internal/spec"
)

// quietHarness has a channel without emitters, with one event in each of its entries.
type quietHarness struct {
	*harness
	channel uint64
	entries []uint64
	stamps  []int64
}

func newQuietHarness(t *testing.T, events int) *quietHarness {
	r := &quietHarness{harness: newHarness(t)}
	r.raiseLevel()
	c := channelOf("quiet")
	c.Emitters, c.Retention.Keep = nil, spec.Duration(72*time.Hour)
	r.putChannel(c)
	r.channel = r.m.Channels()[0].Index

	for range events {
		r.sendOne()
	}
	return r
}

func (r *quietHarness) sendOne() {
	r.stamp += int64(time.Hour)
	r.entries = append(r.entries, r.send("quiet", "").Index)
	r.stamps = append(r.stamps, r.stamp)
	r.apply(command.Tick{})
}

// preserve copies the events first..last, counted from 0, and returns their location.
func (r *quietHarness) preserve(first, last int) uint64 {
	part := command.PreservedPart{Position: event.Position{Index: r.entries[first]}, Stamp: r.stamps[first]}
	r.apply(command.Preserve{ChannelIndex: r.channel, From: r.entries[first], To: r.entries[last] + 1, Parts: []command.PreservedPart{part}})
	return r.index
}

// locations has 0 for each event that is gone.
func (r *quietHarness) locations(m *Machine) (all []uint64) {
	for _, index := range r.entries {
		location, _ := m.LocateEntry(r.channel, index)
		all = append(all, location)
	}
	return all
}

func TestPreservedHistoryOutlastsAYieldButNotThatOfItsCopy(t *testing.T) {
	r := newQuietHarness(t, 4)
	older := r.preserve(0, 3)
	newer := r.preserve(2, 2)
	r.apply(command.Yield{Index: older})

	require.Equal(t, []uint64{older, older, newer, older}, r.locations(r.m))
	require.Equal(t, r.locations(r.m), r.locations(goldenSnapshot(t, "snapshot-preserved.bin", r.m)))
	require.Equal(t, r.channel, r.m.HorizonOf(r.channel), "nothing has been deleted since the channel's creation")
	require.Greater(t, r.m.Floor(), r.index, "history doesn't hold the floor")

	newest := r.preserve(3, 3)
	r.apply(command.Yield{Index: newer})
	require.Equal(t, []uint64{0, 0, newer, newest}, r.locations(r.reopen()))
	require.Equal(t, r.entries[1]+1, r.m.HorizonOf(r.channel), "a reader who has seen the second event misses nothing")
}

func TestAChannelsHistoryHasNoGaps(t *testing.T) {
	r := newQuietHarness(t, 4)
	start := r.preserve(0, 1)
	last := r.preserve(3, 3)
	r.apply(command.Yield{Index: start})
	require.Equal(t, []uint64{0, 0, 0, last}, r.locations(r.m))

	late := r.preserve(0, 3)
	require.Equal(t, []uint64{0, 0, 0, late}, r.locations(r.m), "a copy that comes after the yield brings nothing back")
}

func TestACopyIsDueForErasureWithItsOldestEventAndNoEarlier(t *testing.T) {
	r := newQuietHarness(t, 3)
	first := r.preserve(0, 2)
	require.Equal(t, first, r.m.ChangedUpTo(r.stamps[0]))

	// If each copy inherited the deadline of the one before, all history would be erased at once in the end.
	r.sendOne()
	second := r.preserve(1, 3)
	require.Equal(t, first, r.reopen().ChangedUpTo(r.stamps[0]))
	require.Equal(t, second, r.m.ChangedUpTo(r.stamps[1]))
}

// preserve copies what a yield would take, or sometimes any range, and then yields.
func (w *world) preserve(e EmitterInfo) {
	to := w.index - w.Uint64N(min(w.index, 20))
	ranges, _ := w.m.HistoryAtRisk(to, oneOf[int64](w, 1<<10, 1<<20), 0)
	if w.seldom() {
		ranges = append(ranges, HistoryRange{ChannelIndex: e.ChannelIndex, From: w.Uint64N(w.index), To: to})
	}

	for _, r := range ranges {
		part := command.PreservedPart{Position: event.Position{Index: r.From}, Stamp: w.m.Stamp() - 5*second}
		w.do(command.Preserve{ChannelIndex: r.ChannelIndex, From: r.From, To: r.To, Parts: []command.PreservedPart{part}})
	}
	w.do(command.Yield{Index: to})
}

func TestAStartCountsPreservedHistoryAsMissed(t *testing.T) {
	r := newQuietHarness(t, 3)
	location := r.preserve(1, 2)
	r.apply(command.Yield{Index: location})
	require.Greater(t, r.m.Horizon(), r.entries[2])

	from := r.m.MissedFrom(r.channel, "earliest", r.stamp)
	require.Greater(t, from, r.entries[0], "that event is gone")
	require.LessOrEqual(t, from, r.entries[1])
	require.GreaterOrEqual(t, from, r.m.HorizonOf(r.channel), "a replay can begin there")

	r.apply(command.Yield{Index: r.index + 1})
	require.Zero(t, r.m.MissedFrom(r.channel, "earliest", r.stamp), "nothing is left to miss")
}
