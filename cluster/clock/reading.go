package clock

import (
	"slices"
	"time"
)

// Basis is the source of a node's reading of the cluster's time.
type Basis uint8

const (
	Unknown  Basis = 0 // the node has never known it
	ByWall   Basis = 1 // a wall clock measured how long the machine was off
	Measured Basis = 2 // measured since a leader's clock was read, without a wall clock
)

// Reading is one node's knowledge of the cluster's time at this moment.
type Reading struct {
	Time  int64         `json:"time"` // Unix nanoseconds; with Unknown it says nothing
	Off   time.Duration `json:"off"`  // Time is at most so far off; only with Measured
	Basis Basis         `json:"basis"`
	Wall  int64         `json:"wall"` // the node's wall clock, Unix nanoseconds
}

// Precise is a reading that no other node's can better by much: the node followed the leader until a moment ago.
const precise = 50 * time.Millisecond

// Precise reports whether a new leader can use the reading without asking other nodes.
func (r Reading) Precise() bool { return r.Basis == Measured && r.Off <= precise }

// Reading returns this node's current reading.
func (c *Clock) Reading() Reading {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.readingLocked()
}

func (c *Clock) readingLocked() Reading {
	if !c.told && c.basis != Measured { // the wall clock may have been set right since the start
		c.restore(c.saved)
	}
	drift := time.Duration(float64(c.src.SinceBoot()-c.ref) * maxDrift)
	return Reading{Time: c.timeLocked(), Off: c.off + drift, Basis: c.basis, Wall: c.src.Wall().UnixNano()}
}

// earliest is an instant before which no cluster was ever made: a machine without a battery begins in 1970.
var earliest = time.Date(2026, 1, 1, 0, 0, 0, 0, time.UTC).UnixNano()

// Decide returns the starting time for a new leader's clock, given the voters' readings and the last
// applied stamp. It prefers the most precise measured reading, then the median of the ByWall readings. If
// no node ever knew the cluster's time, it uses the median wall clock.
func Decide(readings []Reading, applied int64) int64 {
	var best *Reading
	var bridged, walls []int64
	for i, r := range readings {
		walls = append(walls, r.Wall)
		switch {
		case r.Basis == Measured && (best == nil || r.Off < best.Off):
			best = &readings[i]
		case r.Basis == ByWall:
			bridged = append(bridged, r.Time)
		}
	}
	switch {
	case best != nil:
		return max(applied, best.Time)
	case len(bridged) > 0:
		median, _ := Median(bridged)
		return max(applied, median)
	}
	median, _ := Median(walls)
	return max(applied, median, earliest)
}

// agree is how close instants must be to count as the same.
const agree = 5 * time.Second

// Median returns the lower median of instants, and how many of them are within 5 s of it. Both are 0 for none.
func Median(instants []int64) (median int64, near int) {
	if len(instants) == 0 {
		return 0, 0
	}
	sorted := slices.Sorted(slices.Values(instants))
	median = sorted[(len(sorted)-1)/2]
	for _, at := range sorted {
		if time.Duration(at-median).Abs() <= agree {
			near++
		}
	}
	return median, near
}

// Received adjusts another node's reading for the round trip of its response.
func (r Reading) Received(roundTrip time.Duration) Reading {
	r.Time += int64(roundTrip / 2)
	r.Wall += int64(roundTrip / 2)
	r.Off += roundTrip / 2
	return r
}

// After is the reading as of some time later.
func (r Reading) After(d time.Duration) Reading {
	r.Time += int64(d)
	r.Wall += int64(d)
	r.Off += time.Duration(float64(d) * maxDrift)
	return r
}
