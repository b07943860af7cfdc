package fitness

import (
	"slices"
	"time"
)

// maxPoints bounds a Timeline.
const maxPoints = 512

// Timeline remembers when this node had applied which entry, to express another node's lag as a time. The stamps of entries
// cannot do that, because after an idle hour one missing entry would look like an hour of lag.
//
// The zero value is ready for use. It is not safe for concurrent use.
type Timeline struct{ points []point }

// point is an applied index of this node, with the time at which it was first noted.
type point struct {
	applied uint64
	at      time.Time
}

// Note records this node's applied index.
func (t *Timeline) Note(applied uint64, now time.Time) {
	if n := len(t.points); n > 0 && t.points[n-1].applied >= applied {
		return
	}

	// Drop every second point of the older half, because a long lag needs less precision.
	if len(t.points) == maxPoints {
		for i := range maxPoints / 4 {
			t.points[i] = t.points[2*i]
		}
		t.points = slices.Delete(t.points, maxPoints/4, maxPoints/2)
	}
	t.points = append(t.points, point{applied, now})
}

// Lag returns for how long this node had been ahead of the given index at the given time. It never overestimates.
func (t *Timeline) Lag(applied uint64, at time.Time) time.Duration {
	i := slices.IndexFunc(t.points, func(p point) bool { return p.applied > applied })
	if i < 0 {
		return 0
	}
	return max(0, at.Sub(t.points[i].at))
}
