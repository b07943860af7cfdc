package clock

import (
	"time"

	"penstock/internal/calendar"
)

// settleTime is how long a step of the wall clocks must persist before the calendar follows it. A step forwards causes
// events to be sent, which cannot be undone.
const settleTime = 30 * time.Second

// Comparison holds the cluster's time and the wall clocks at one moment.
type Comparison struct {
	Now    int64   // the cluster's time
	Own    int64   // this node's wall clock
	Walls  []int64 // the wall clocks of the voters that have reported
	Voters int     // the number of all voters
}

// Agreed returns the time on which the wall clocks of a majority agree. It reports false if there is no such time, or if it
// is so early that the clocks must have been reset.
func (c Comparison) Agreed() (wall int64, ok bool) {
	median, near := Median(c.Walls)
	return median, near > c.Voters/2 && median >= earliest
}

// Corrector decides when a leader changes the calendar. The zero value is ready for a new term. It is not safe for
// concurrent use.
type Corrector struct {
	step  time.Duration // by which the wall clocks are ahead of the calendar
	since int64         // the cluster's time at which they took that step, or 0
}

// Next returns the change of the calendar that is due, if any. The calendar follows the wall clocks of a majority once they
// have differed from it by the same step for settleTime. Call Next about once a second.
func (r *Corrector) Next(cal calendar.Calendar, c Comparison) (change calendar.Change, due bool) {
	wall, agreed := c.Agreed()
	step := time.Unix(0, wall).Sub(cal.CurrentTime(c.Now)) // positive if the wall clocks are ahead
	tooFar := step > calendar.MaxJump

	// If there is nothing to correct, forget any step that was settling.
	upToDate := step.Abs() <= tolerance && !cal.Unconfirmed()
	awaitsOperator := tooFar && cal.Unconfirmed()
	if !agreed || upToDate || awaitsOperator {
		*r = Corrector{}
		return change, false
	}

	// A new step, or one of a different size, starts the wait again.
	if r.since == 0 || (step-r.step).Abs() > tolerance {
		*r = Corrector{step: step, since: c.Now}
	}
	settled := time.Duration(c.Now-r.since) >= settleTime

	// A calendar that is ahead sends events early, so it goes back at once. This node's own clock must show the step too,
	// because reports that were held up in the network look like clocks that are behind.
	urgent := step < -tolerance && time.Duration(c.Own-wall).Abs() <= tolerance
	if !settled && !urgent {
		return change, false
	}

	// A jump beyond MaxJump needs an operator's confirmation. A change without Wall only records it as unconfirmed.
	if tooFar {
		return calendar.Change{Stamp: c.Now}, true
	}
	return calendar.Change{Stamp: c.Now, Wall: wall}, true
}
