package fsm

import "sort"

// written counts the bytes that a channel's requests take in the log, whatever became of their events.
//
// It is outside the replicated state, and begins at zero when a state is loaded. That is safe, because the quota rule
// gives a channel only a part of what is still free.
type written struct {
	total uint64
	marks []writtenMark // ascending; the older they are, the sparser
	kept  int           // marks after the last thinning
}

// writtenMark is the total before an entry.
type writtenMark struct{ index, before uint64 }

func (w *written) add(index uint64, bytes int) {
	if n := len(w.marks); n == 0 || w.marks[n-1].index != index {
		if n > 2*w.kept {
			w.thin()
		}
		w.marks = append(w.marks, writtenMark{index, w.total})
	}
	w.total += uint64(bytes)
}

// thin drops each mark whose neighbours are at most a quarter as far apart as they are from the end. So the number of
// marks grows with the logarithm of the total: to a few hundred for a petabyte.
func (w *written) thin() {
	kept := w.marks[:1]
	for i := 1; i < len(w.marks); i++ {
		if next := i + 1; next == len(w.marks) || w.marks[next].before-kept[len(kept)-1].before > (w.total-w.marks[next].before)/4 {
			kept = append(kept, w.marks[i])
		}
	}
	w.marks, w.kept = kept, len(kept)
}

// since returns the bytes from an entry on. The result may be a fifth too low.
func (w *written) since(index uint64) uint64 {
	i := sort.Search(len(w.marks), func(i int) bool { return w.marks[i].index >= index })
	if i == len(w.marks) {
		return 0
	}
	return w.total - w.marks[i].before
}

// Written estimates the bytes that a channel's requests take in the log from an index on. It includes duplicates and
// rejected requests, but no request from before the state was loaded.
func (m *Machine) Written(channelIndex, from uint64) int64 {
	m.mu.RLock()
	defer m.mu.RUnlock()

	c := m.mu.channels[channelIndex]
	if c == nil {
		return 0
	}
	return int64(c.written.since(from))
}
