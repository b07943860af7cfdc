// Package calendar converts between stamps, which are instants of the cluster's steady time in Unix nanoseconds, and the
// calendar times that people read and type (docs/internals/design.md#time).
//
// Penstock stores and compares stamps, and converts them only where a time enters or leaves. The conversion keeps the
// order of stamps. It is part of the replicated state, so this package reads no clock.
package calendar

import (
	"slices"
	"time"
)

const (
	// MaxJump is the longest step forwards that the wall clocks may take without an operator's confirmation.
	MaxJump = 7 * 24 * time.Hour

	// MaxOutages bounds the outages that a Calendar remembers. It affects the replicated state and must never change.
	MaxOutages = 16

	// farthest is an instant in the year 2116. Sums of two instants up to it cannot overflow.
	farthest = 1<<62 - 1
)

// Calendar says which calendar time a stamp stands for. In the zero value the two are equal. A Calendar is never
// modified, so copies may be shared between goroutines.
type Calendar struct {
	// Revision rises with each change.
	Revision uint64

	// Offset is the calendar time minus the stamp, for stamps after the last outage.
	Offset time.Duration
	// Outages are in the order of their stamps.
	Outages []Outage
	// SetBack is the stamp of the latest correction backwards, or 0.
	SetBack int64
	// Doubt is zero unless the wall clocks are more than MaxJump ahead.
	Doubt Doubt
}

// Outage is time that passed while all nodes were off, and that the cluster's time has not counted.
type Outage struct {
	At     int64 // lower stamps are from before the outage
	Length time.Duration
}

// Doubt is a jump of the wall clocks that the calendar has not followed.
type Doubt struct {
	Since   int64 // a stamp
	Stopped bool  // the jump happened while all nodes were off, so it may be an outage
}

// InDoubt reports whether the calendar waits for the wall clocks to come back, or for an operator.
func (c Calendar) InDoubt() bool { return c.Doubt.Since != 0 }

// Time returns the calendar time of a stamp, in UTC.
func (c Calendar) Time(stamp int64) time.Time {
	return time.Unix(0, c.withoutOutages(stamp)).Add(c.Offset).UTC()
}

// Timestamp returns the calendar time of a stamp in the API's format. It returns "" for 0.
func (c Calendar) Timestamp(stamp int64) string {
	if stamp == 0 {
		return ""
	}
	return c.Time(stamp).Format(time.RFC3339Nano)
}

// Convert is Time for a stamp that is held in a time.Time. The zero time stays zero.
func (c Calendar) Convert(stamp time.Time) time.Time {
	if stamp.IsZero() {
		return time.Time{}
	}
	return c.Time(stamp.UnixNano())
}

// Stamp is the inverse of Time. A time within an outage gets the stamp of that outage. A time that is too early or too
// late for a stamp gets the nearest one, so the result is always positive.
func (c Calendar) Stamp(t time.Time) int64 {
	sinceEpoch := t.Add(-c.Offset).Sub(time.Unix(0, 0)) // Sub saturates, unlike UnixNano.
	return max(c.withOutages(min(int64(sinceEpoch), farthest)), 1)
}

// Add returns the stamp that lies d after another one, or before it if d is negative. Outages count as time that has passed.
func (c Calendar) Add(stamp int64, d time.Duration) int64 {
	return c.withOutages(c.withoutOutages(stamp) + int64(d))
}

// withoutOutages returns the stamp that an instant would have if the cluster's time had counted the outages after it.
func (c Calendar) withoutOutages(stamp int64) int64 {
	instant := stamp
	for _, outage := range c.Outages {
		if stamp < outage.At {
			instant -= int64(outage.Length)
		}
	}
	return instant
}

// withOutages is the inverse of withoutOutages.
func (c Calendar) withOutages(instant int64) int64 {
	for _, outage := range slices.Backward(c.Outages) {
		if instant >= outage.At {
			break
		}
		instant = min(instant+int64(outage.Length), outage.At)
	}
	return instant
}

// LimitFrom returns the calendar time, in Unix nanoseconds, from which the limit on deliver_at is measured for an event
// with this stamp. It returns 0, meaning no limit, if the calendar may be behind the producer's clock: while it is in
// doubt, and for events from before it was set back. Otherwise a wrong clock would turn those events into poison.
func (c Calendar) LimitFrom(stamp int64) int64 {
	if c.InDoubt() || stamp < c.SetBack {
		return 0
	}
	return c.Time(stamp).UnixNano()
}

// Change is an observation of the wall clocks. It is absolute, so applying it twice does no harm.
type Change struct {
	// Stamp is the cluster's time of the observation.
	Stamp int64
	// Wall is what the wall clocks said then, in Unix nanoseconds. It is 0 to begin a doubt instead.
	Wall int64
	// Stopped becomes Doubt.Stopped.
	Stopped bool
}

// Valid reports whether both instants lie between 1970 and 2116.
func (c Change) Valid() bool {
	return c.Stamp > 0 && c.Stamp <= farthest && c.Wall >= 0 && c.Wall <= farthest
}

// With returns the calendar after a valid change. Its Revision is the same if the change has no effect.
func (c Calendar) With(change Change) Calendar {
	if change.Wall == 0 {
		return c.withDoubt(Doubt{Since: change.Stamp, Stopped: change.Stopped})
	}

	step := time.Unix(0, change.Wall).Sub(c.Time(change.Stamp))
	if step == 0 && !c.InDoubt() {
		return c
	}

	// An outage moves only the stamps after it. Any other step means that all stamps were off, so it moves them all.
	switch {
	case step > 0 && c.Doubt.Stopped:
		kept := c.Outages[max(0, len(c.Outages)+1-MaxOutages):]
		c.Outages = append(slices.Clone(kept), Outage{At: c.Doubt.Since, Length: step})
	case step < 0:
		c.SetBack = max(c.SetBack, change.Stamp)
	}

	c.Offset += step
	c.Doubt = Doubt{}
	c.Revision++
	return c
}

// withDoubt begins a doubt, unless there already is one or this is a late duplicate of a doubt that has ended as an outage.
func (c Calendar) withDoubt(doubt Doubt) Calendar {
	ended := len(c.Outages) > 0 && doubt.Since <= c.Outages[len(c.Outages)-1].At
	if c.InDoubt() || ended {
		return c
	}

	c.Doubt = doubt
	c.Revision++
	return c
}
