package retention

import (
	"context"
	"time"

	"penstock/wal"
)

// A node copies the history that its snapshot has left out (package historycopy). These copies get only the space that nothing
// else needs, and are the first to go when it gets short, so that a small disk doesn't shorten the other nodes' history.

// Copies are the oldest segments of the log, which this node has copied from other members.
type Copies struct {
	// List returns them, oldest first.
	List func() []wal.PrependedSegment
	// Shed deletes those below an index, now or soon, and returns false if the space has to be found elsewhere.
	Shed func(ctx context.Context, index uint64) (bool, error)
}

// freedSpaceDelay is how long it may take until deleted files show in the disk's free space and in Stats.LowWater.
const freedSpaceDelay = 2 * time.Second

// HasSpaceForCopies reports whether the log can take one more segment of copies, and still roll once before space is short.
// It is safe for concurrent use.
func (k *LogKeeper) HasSpaceForCopies() bool {
	return !k.short(grownBy(k.Log.Stats(), 2*k.SegmentBytes))
}

// shedCopies frees space by deleting copies. It reports whether that makes a yield unnecessary for now.
func (k *LogKeeper) shedCopies(ctx context.Context, s wal.Stats) (bool, error) {
	settling := LimitedByDisk(s) && time.Since(k.shedAt) < freedSpaceDelay
	if s.PrependedBytes == 0 {
		return settling, nil
	}

	// Free enough for one more segment. That is less than a copy needs, so the same entries aren't fetched again.
	var below uint64
	after := grownBy(s, k.SegmentBytes)
	for _, segment := range k.Copies.List() {
		below = segment.Next
		if after = grownBy(after, -segment.Bytes); !k.short(after) {
			break
		}
	}

	handled, err := k.Copies.Shed(ctx, below)
	if handled {
		k.shedAt = time.Now()
	}
	return handled || settling, err
}

// grownBy returns the statistics of a log that has grown by that many bytes, or shrunk if they are negative.
func grownBy(s wal.Stats, bytes int64) wal.Stats {
	s.RetainedBytes += bytes
	if s.FreeBytes >= 0 { // it is -1 if unknown
		s.FreeBytes = max(1, s.FreeBytes-bytes)
	}
	return s
}

// withoutCopies returns the statistics of a log that has copied nothing. The limits of channels use them, because the copies
// go as soon as their space is needed, and must not make the node reject events before then.
func withoutCopies(s wal.Stats) wal.Stats {
	if s.PrependedBytes == 0 {
		return s
	}

	s = grownBy(s, -s.PrependedBytes)
	s.First = s.PrependedLast + 1
	s.PrependedBytes, s.PrependedLast = 0, 0
	return s
}
