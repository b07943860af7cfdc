package fsm

import (
	"cmp"
	"slices"
	"sort"

	"penstock/fsm/command"
	"penstock/fsm/internal/wire"
	"penstock/internal/delivery"
)

// A log that goes back to an older disk uses its positions and sequence numbers again, and no node can tell. So every leader
// assumes that this has happened, and begins a *timeline*: the entries that it writes, under a random id. The ids of batches, dead
// letters and messages include the id of their event's timeline, and marks include its base (marks.go). They thus never change
// while the event is pending, and never stand for another event (docs/internals/design/backup.md#timelines).
//
// The entries from before feature level 2 have the cluster's id instead, or that of its latest fork (fork.go).

// keptTimelines is how many of the newest timelines are never pruned, so that idle readers' cursors can still be checked. It affects
// the replicated state and must never change.
const keptTimelines = 256

const microsecond = second / 1e6

// timeline records that the entries after index belong to a new leader.
type timeline struct {
	index uint64
	id    [16]byte
	stamp int64  // of that entry
	base  uint64 // the wall clock at its beginning, in Unix microseconds; see nextBase
}

func (s *state) applyTimeline(c command.Timeline) command.PlainResult {
	s.openTimeline(c.ID, c.Wall/microsecond)
	return command.PlainResult{Status: command.OK}
}

// openFirstTimeline begins a timeline in the entry that raises the feature level, because the leader may stay for months. The
// entry's stamp, which counts nanoseconds, takes the place of a random number.
func (s *state) openFirstTimeline() {
	cluster := s.timelineID(s.entry.index)
	s.openTimeline(hashID("penstock timeline 1", cluster[:], s.entry.index, uint64(s.stamp)), s.calendar.Time(s.stamp).UnixMicro())
}

func (s *state) openTimeline(id [16]byte, unixMicro int64) {
	next := timeline{index: s.entry.index, id: id, stamp: s.stamp, base: s.nextBase(unixMicro)}

	s.timelines = append(s.timelines[:s.timelinesBefore(next.index)], next) // one row per index
	s.markDirty(rowKey(tableTimelines, next.index))
	s.pruneTimelines()

	// A plugin's epoch includes the base, so a node that has just started must apply this entry before it gets a lease.
	s.moved = true
}

// nextBase returns the base of a timeline that begins now. Bases must not fall, so after a leader whose wall clock was ahead, they
// go on with the cluster's time. If they stood still until the wall clock caught up, an older disk would use them again.
func (s *state) nextBase(unixMicro int64) uint64 {
	wall := uint64(max(unixMicro, 1))
	if len(s.timelines) == 0 {
		return wall
	}

	previous := s.newestTimeline()
	elapsed := uint64((s.stamp - previous.stamp) / microsecond)
	return max(wall, previous.base+max(elapsed, 1))
}

// timelinesBefore returns the number of timelines that began before an entry. The entry belongs to the last of them.
func (s *state) timelinesBefore(index uint64) int {
	return sort.Search(len(s.timelines), func(i int) bool { return s.timelines[i].index >= index })
}

// newestTimeline returns the zero value below feature level 2.
func (s *state) newestTimeline() timeline {
	if len(s.timelines) == 0 {
		return timeline{}
	}
	return s.timelines[len(s.timelines)-1]
}

// Timeline is a range of log entries whose events get their ids from one random id.
type Timeline struct {
	ID [16]byte
	// First and Last are log indexes. Last is math.MaxUint64 for the newest timeline.
	First, Last uint64
	// Base is higher in each later timeline, even across a rollback. It is 0 for the entries from before feature level 2.
	Base uint64
}

// timelineAt returns the timeline of an entry. A fork ends a timeline too.
func (s *state) timelineAt(index uint64) Timeline {
	found := Timeline{ID: s.cluster.id, Last: noIndex}

	n := s.timelinesBefore(index)
	if n > 0 {
		t := s.timelines[n-1]
		found = Timeline{ID: t.id, First: t.index + 1, Last: noIndex, Base: t.base}
	}
	if n < len(s.timelines) {
		found.Last = s.timelines[n].index
	}

	for _, f := range s.forks {
		switch {
		case f.index >= index:
			found.Last = min(found.Last, f.index)
		case f.index+1 >= found.First:
			found.ID, found.First = f.id, f.index+1
		}
	}
	return found
}

func (s *state) timelineID(index uint64) [16]byte { return s.timelineAt(index).ID }

// TimelineAt returns the timeline of an entry. The answer is final once all commands before the entry are applied. It reports
// false if the entry is so old that its timeline may have been pruned.
func (m *Machine) TimelineAt(index uint64) (_ Timeline, certain bool) {
	m.mu.RLock()
	defer m.mu.RUnlock()

	recent := len(m.mu.timelines) - m.mu.timelinesBefore(index)
	return m.mu.timelineAt(index), recent < keptTimelines || index >= m.mu.horizon
}

// NewestTimeline returns the entry that began the newest timeline, or 0 below feature level 2. A node that has applied it can
// compute the ids of all events that this one has.
func (m *Machine) NewestTimeline() (index uint64) {
	m.mu.RLock()
	defer m.mu.RUnlock()
	return m.mu.newestTimeline().index
}

// pruneTimelines forgets the old timelines from which no id can be computed any more. It judges each on its own, so that one old
// dead letter doesn't keep all later ones.
func (s *state) pruneTimelines() {
	old := len(s.timelines) - keptTimelines
	if old <= 0 {
		return
	}

	used := make([]bool, len(s.timelines))
	for index := range s.scatteredEvents {
		if n := s.timelinesBefore(index); n > 0 {
			used[n-1] = true
		}
	}

	old = min(old, s.timelinesBefore(s.oldestRememberedEntry())-1)
	kept := make([]timeline, 0, len(s.timelines))
	for i, t := range s.timelines {
		if i >= old || used[i] {
			kept = append(kept, t)
			continue
		}
		s.markDirty(rowKey(tableTimelines, t.index))
	}
	s.timelines = kept
}

// oldestRememberedEntry returns the index from which on any event may be named. The horizon covers pending events, open dead letters
// and jobs, unless their events were carried. A duplicate's response has the message id of its original.
func (s *state) oldestRememberedEntry() uint64 {
	oldest := s.horizon
	for _, c := range s.order {
		oldest = min(oldest, c.readableFrom(s.horizon))
		if len(c.dedup.chunks) > 0 {
			oldest = min(oldest, c.dedup.chunks[0].baseIndex)
		}
	}
	return oldest
}

// scatteredEvents yields the original entries of the events that outlive the horizon: carried events and closed letters.
func (s *state) scatteredEvents(yield func(index uint64) bool) {
	for _, c := range s.order {
		for _, run := range c.carried.runs {
			for _, span := range run.spans {
				if !yield(span.Index) {
					return
				}
			}
		}
	}

	for _, chunk := range s.closedLetters.chunks {
		for i := range chunk {
			if !yield(chunk[i].position.Index) {
				return
			}
		}
	}
}

// PluginEpoch returns the epoch that a plugin gets from the owner of an emitter or a source. An older disk has lower epochs than the
// destination may have seen, so it includes the newest timeline's base. An owner that has been replaced gets none, or it could
// overtake its successor.
func (m *Machine) PluginEpoch(ref delivery.EmitterRef, epoch uint64) uint64 {
	m.mu.RLock()
	defer m.mu.RUnlock()

	if o := m.mu.owned(ref); o == nil || o.ownership(m.mu.state).Epoch != epoch {
		return epoch
	}
	return epoch + m.mu.newestTimeline().base
}

// appendTimeline encodes a timeline.
//
//	key    index
//	value  id [16], stamp z, base n
func appendTimeline(dst []byte, s *state, id rowID) ([]byte, bool) {
	i, ok := slices.BinarySearchFunc(s.timelines, id.nums[0], func(t timeline, index uint64) int { return cmp.Compare(t.index, index) })
	if !ok {
		return dst, false
	}

	t := &s.timelines[i]
	return wire.AppendUint(wire.AppendInt(append(dst, t.id[:]...), t.stamp), t.base), true
}

func readTimeline(s *state, id rowID, r *wire.Reader) {
	t := timeline{index: id.nums[0]}
	copy(t.id[:], r.Raw(len(t.id)))
	t.stamp = r.Int()
	t.base = r.Uint()
	s.timelines = append(s.timelines, t)
}
