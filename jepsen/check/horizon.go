package check

import (
	"math"

	"penstock/jepsen/oracle"
)

// horizonOf returns the log index below which resolved events may be gone.
func horizonOf(in Input) uint64 {
	if in.Expect.Trimmed {
		return math.MaxUint64 // it moves with the log
	}
	return oracle.Horizon(in.Logs, committedIndex(in.Observations))
}

// firstIndexSince returns the lowest known log index of an event that was first sent at t or later. All events from that
// index on were committed after t.
func (f *facts) firstIndexSince(t int64) uint64 {
	if t <= 0 {
		return 0
	}

	first := uint64(math.MaxUint64)
	for _, e := range f.fates {
		if e.position != "" && e.sentAt >= t {
			index, _ := splitPosition(e.position)
			first = min(first, index)
		}
	}
	return first
}

func (f *facts) setHorizon(index uint64) {
	f.horizon = index
	f.trimmed = index > 0
	f.horizonAt = math.MaxInt64

	for _, e := range f.fates {
		if e.position != "" && !belowHorizon(f, e.position) {
			f.horizonAt = min(f.horizonAt, e.ackedAt)
		}
	}
}

func belowHorizon(f *facts, position string) bool {
	index, _ := splitPosition(position)
	return index < f.horizon
}

// mayBeGone reports whether retention may have deleted an event, because it may be below the horizon.
func (f *facts) mayBeGone(k key) bool {
	e := f.fates[k]
	switch {
	case !f.trimmed || e == nil:
		return false
	case e.ok == 0:
		return e.info+e.open > 0
	case e.position == "": // a source is told no position
		return e.sentAt <= f.horizonAt
	}
	return belowHorizon(f, e.position)
}
