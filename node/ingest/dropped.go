package ingest

import (
	"maps"
	"slices"
	"sync"
	"time"
)

const (
	// MaxDroppedParameters bounds the names that are remembered for one channel.
	MaxDroppedParameters = 16
	// droppedFor is how long a name is remembered after the last webhook that had it.
	droppedFor = 24 * time.Hour
)

// droppedParameters remembers the names of the query parameters that verified webhooks had, and that were not stored. The zero
// value is ready, and safe for concurrent use.
type droppedParameters struct {
	mu        sync.Mutex
	byChannel map[uint64]map[string]time.Time // when each name was last seen
}

// note adds names. At the limit, a new name replaces the one that was seen longest ago.
func (d *droppedParameters) note(channelIndex uint64, names []string, now time.Time) {
	if len(names) == 0 {
		return
	}

	d.mu.Lock()
	defer d.mu.Unlock()
	if d.byChannel == nil {
		d.byChannel = map[uint64]map[string]time.Time{}
	}
	if d.byChannel[channelIndex] == nil {
		d.byChannel[channelIndex] = map[string]time.Time{}
	}

	seen := d.byChannel[channelIndex]
	for _, name := range names {
		seen[name] = now
		if len(seen) > MaxDroppedParameters {
			oldest := slices.MinFunc(slices.Sorted(maps.Keys(seen)), func(a, b string) int { return seen[a].Compare(seen[b]) })
			delete(seen, oldest)
		}
	}
}

// forget drops the names of channels that no longer exist.
func (d *droppedParameters) forget(exists func(channelIndex uint64) bool) {
	d.mu.Lock()
	defer d.mu.Unlock()
	maps.DeleteFunc(d.byChannel, func(index uint64, _ map[string]time.Time) bool { return !exists(index) })
}

// DroppedParameters returns the names of the query parameters that this node has recently dropped from a channel's webhooks, sorted.
func (s *Service) DroppedParameters(channelIndex uint64) []string {
	d := &s.dropped
	d.mu.Lock()
	defer d.mu.Unlock()

	seen := d.byChannel[channelIndex]
	maps.DeleteFunc(seen, func(_ string, at time.Time) bool { return time.Since(at) > droppedFor })
	return slices.Sorted(maps.Keys(seen))
}
