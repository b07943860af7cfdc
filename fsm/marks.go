package fsm

import (
	"cmp"
	"slices"
	"sort"

	"penstock/fsm/internal/wire"
)

// A *mark* is the number by which the outside knows an event: a sink plugin remembers it to recognize duplicates, and a receipt
// handle contains it. A sequence number can't serve as one, because an older disk gives it to another event. So a channel's first
// event in each timeline gets that timeline's base, which is a time in microseconds, and the later ones count up from there.
//
// Marks thus ascend like sequence numbers. They stay behind the wall clock unless a channel averages a million events a second, so
// those of a new timeline are above any that a lost part of the log has used. An event from before feature level 2 has its sequence
// number as its mark.

// markRun gives the marks of a channel's events in one timeline.
type markRun struct {
	seq   uint64 // of the first event
	index uint64 // of its entry
	mark  uint64 // its mark
}

// Marks converts between a channel's sequence numbers and marks. It is immutable.
type Marks struct {
	runs []markRun // ascending in every field
	last uint64    // the channel's last sequence number
}

// Of returns the mark of an event that is pending, an open dead letter, or in the history. For any other number, the result still
// lies between the marks of those around it.
func (m Marks) Of(seq uint64) uint64 {
	n := sort.Search(len(m.runs), func(i int) bool { return m.runs[i].seq > seq })
	if n == 0 {
		return seq
	}
	return m.runs[n-1].mark + (seq - m.runs[n-1].seq)
}

// Seq is the inverse of Of. It reports false if no event has the mark, for example because it was lost with the end of the log.
func (m Marks) Seq(mark uint64) (seq uint64, ok bool) {
	seq = mark
	if n := sort.Search(len(m.runs), func(i int) bool { return m.runs[i].mark > mark }); n > 0 {
		seq = m.runs[n-1].seq + (mark - m.runs[n-1].mark)
	}
	return seq, seq <= m.last && m.Of(seq) == mark
}

// Marks returns the marks of the events that a channel has accepted so far.
func (m *Machine) Marks(channelIndex uint64) Marks {
	m.mu.RLock()
	defer m.mu.RUnlock()

	c := m.mu.channels[channelIndex]
	if c == nil {
		return Marks{}
	}
	return Marks{runs: c.marks, last: c.seq}
}

// noteMarks begins a run if seq, which the current entry has accepted, is the channel's first event in its timeline.
func (s *state) noteMarks(c *channel, seq uint64) {
	n := s.timelinesBefore(s.entry.index)
	if n == 0 {
		return
	}

	current := s.timelines[n-1]
	if len(c.marks) > 0 && c.marks[len(c.marks)-1].index > current.index {
		return
	}

	run := markRun{seq: seq, index: s.entry.index, mark: max(current.base, Marks{runs: c.marks}.Of(seq))}
	s.markDirty(rowKey(tableMarks, c.index, seq))
	c.marks = s.withoutGoneRuns(c, append(slices.Clip(c.marks), run))
}

// withoutGoneRuns returns a copy of runs without those whose events have all left the log.
func (s *state) withoutGoneRuns(c *channel, runs []markRun) (kept []markRun) {
	for i, run := range runs[:len(runs)-1] {
		next := runs[i+1]
		carried := c.carried.from(run.seq)
		hasCarried := carried < len(c.carried.runs) && c.carried.runs[carried].first < next.seq

		if hasCarried || next.index > c.readableFrom(s.horizon) {
			kept = append(kept, run)
			continue
		}
		s.markDirty(rowKey(tableMarks, c.index, run.seq))
	}
	return append(kept, runs[len(runs)-1])
}

// appendMarks encodes a run of marks.
//
//	key    channel, first seq
//	value  index n, mark n
func appendMarks(dst []byte, c *channel, id rowID) ([]byte, bool) {
	i, ok := slices.BinarySearchFunc(c.marks, id.nums[1], func(r markRun, seq uint64) int { return cmp.Compare(r.seq, seq) })
	if !ok {
		return dst, false
	}
	return wire.AppendUint(wire.AppendUint(dst, c.marks[i].index), c.marks[i].mark), true
}

func readMarks(_ *state, c *channel, id rowID, r *wire.Reader) {
	c.marks = append(c.marks, markRun{seq: id.nums[1], index: r.Uint(), mark: r.Uint()})
}

func markMarksDirty(s *state, c *channel, _ table) {
	for _, run := range c.marks {
		s.markDirty(rowKey(tableMarks, c.index, run.seq))
	}
}
