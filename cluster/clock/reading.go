package clock

import (
	"slices"
	"time"

	"penstock/internal/calendar"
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
	Time  int64         `json:"time"` // Unix nanoseconds; meaningless if Basis is Unknown
	Off   time.Duration `json:"off"`  // the error bound of Time if Basis is Measured
	Basis Basis         `json:"basis"`
	Wall  int64         `json:"wall"`            // the node's wall clock, Unix nanoseconds
	Saved int64         `json:"saved,omitempty"` // the cluster's time that the node saved last, or 0
}

// precise is the error bound of a node that followed the leader until a moment ago. No other node's reading can be much
// better than that.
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
	// The wall clock may have been corrected since the process started.
	if !c.told && c.basis != Measured {
		c.restore(c.saved)
	}

	drift := time.Duration(float64(c.src.SinceBoot()-c.ref) * maxDrift)
	return Reading{
		Time:  c.timeLocked(),
		Off:   c.off + drift,
		Basis: c.basis,
		Wall:  c.src.Wall().UnixNano(),
		Saved: c.saved.Time,
	}
}

// earliest predates every cluster. An earlier wall clock is certainly wrong, as on a machine without a battery that starts
// in 1970.
var earliest = time.Date(2026, 1, 1, 0, 0, 0, 0, time.UTC).UnixNano()

// Decide returns the starting time for a new leader's clock, given the voters' readings and the last
// applied stamp. It prefers the most precise measured reading, then the median of the ByWall readings, and
// then the median wall clock.
//
// If the wall clocks claim an outage of more than calendar.MaxJump, the time continues where it stopped, and
// the leader must commit the jump. Otherwise jump is zero.
func Decide(readings []Reading, applied int64, cal calendar.Calendar) (now int64, jump calendar.Change) {
	var best *Reading
	var bridged, walls []int64
	var saved int64
	for i, r := range readings {
		walls = append(walls, r.Wall)
		saved = max(saved, r.Saved)
		switch {
		case r.Basis == Measured && (best == nil || r.Off < best.Off):
			best = &readings[i]
		case r.Basis == ByWall:
			bridged = append(bridged, r.Time)
		}
	}

	if best != nil {
		return max(applied, best.Time), jump
	}

	estimate, _ := Median(bridged)
	if len(bridged) == 0 {
		wall, _ := Median(walls)
		estimate = cal.CurrentStamp(time.Unix(0, max(wall, earliest)))
	}

	// Without a saved time, as after a restore, the last stamp may be old only because the cluster was idle.
	stopped := max(applied, saved)
	if saved != 0 && time.Duration(estimate-stopped) > calendar.MaxJump {
		// The outage gets a stamp of its own, so that every entry is either before or after it.
		return stopped + 2, calendar.Change{Stamp: stopped + 1, Stopped: true}
	}
	return max(stopped, estimate), jump
}

// tolerance is how far apart two clocks may be and still count as showing the same time.
const tolerance = 5 * time.Second

// Median returns the lower median of instants, and how many of them are within 5 s of it. Both are 0 for none.
func Median(instants []int64) (median int64, near int) {
	if len(instants) == 0 {
		return 0, 0
	}

	sorted := slices.Sorted(slices.Values(instants))
	median = sorted[(len(sorted)-1)/2]
	for _, at := range sorted {
		if time.Duration(at-median).Abs() <= tolerance {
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
