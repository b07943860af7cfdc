// Package calendar converts between stamps, which are instants of the cluster's steady time in Unix nanoseconds, and the
// calendar times that people read and type (docs/internals/design/membership.md#time).
//
// Penstock stores and compares stamps, and converts them only where a time enters or leaves. There are two conversions:
//
//   - Time and Stamp are for things that have happened. They use the offset that was in effect then, so a recorded time
//     stays the same. These times jump at each correction, so they must not be subtracted or sorted.
//   - CurrentTime and CurrentStamp are for due times and for readings of the wall clock. They use only the current
//     offset, and keep the order of stamps.
//
// The calendar is part of the replicated state, so this package reads no clock.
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

	// MaxCorrections bounds the corrections that a Calendar remembers. It must never change either.
	MaxCorrections = 16

	// farthest is an instant in the year 2116. Sums of two instants up to it cannot overflow.
	farthest = 1<<62 - 1
)

// Calendar says which calendar time a stamp stands for. In the zero value the two are equal. A Calendar is never
// modified, so copies may be shared between goroutines.
type Calendar struct {
	// Revision rises with each change.
	Revision uint64

	// Offset is the calendar time minus the stamp, since the last correction.
	Offset time.Duration
	// Corrections are the latest changes of Offset, in the order of their stamps.
	Corrections []Correction
	// Outages are in the order of their stamps.
	Outages []Outage
	// SetBack is the stamp of the latest correction backwards, or 0.
	SetBack int64
	// Jump is zero unless the wall clocks are more than MaxJump ahead.
	Jump Jump
}

// Correction is a change of the offset.
type Correction struct {
	At       int64         // the first stamp with the new offset
	Previous time.Duration // the offset of lower stamps
}

// Outage is time that passed while all nodes were off, and that the cluster's time has not counted.
type Outage struct {
	At     int64 // lower stamps are from before the outage
	Length time.Duration
}

// Jump is a jump of the wall clocks that the calendar has not followed.
type Jump struct {
	Since   int64 // a stamp
	Stopped bool  // the jump happened while all nodes were off, so it may be an outage
}

// Unconfirmed reports whether the calendar waits for the wall clocks to come back, or for an operator.
func (c Calendar) Unconfirmed() bool { return c.Jump.Since != 0 }

// OffsetAt returns the offset that was in effect at a stamp, or the oldest one that the calendar still remembers.
func (c Calendar) OffsetAt(stamp int64) time.Duration {
	for _, correction := range c.Corrections {
		if stamp < correction.At {
			return correction.Previous
		}
	}
	return c.Offset
}

// Time returns the time that the calendar showed at a stamp, in UTC. The next MaxCorrections corrections don't change it.
func (c Calendar) Time(stamp int64) time.Time {
	return time.Unix(0, stamp).Add(c.OffsetAt(stamp)).UTC()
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

// Stamp returns the earliest stamp whose Time is t or later. So a time that occurred twice means its first occurrence, and
// one that a correction skipped means that correction. A time that is too early or too late for a stamp gets the nearest
// one, so the result is always positive.
func (c Calendar) Stamp(t time.Time) int64 {
	from := int64(1)
	for _, correction := range c.Corrections {
		if stamp := withoutOffset(t, correction.Previous); stamp < correction.At {
			return max(stamp, from)
		}
		from = correction.At
	}
	return max(withoutOffset(t, c.Offset), from)
}

// CurrentTime returns the time of a stamp by the current offset, in UTC, as if the clocks had always been set as they
// are now.
func (c Calendar) CurrentTime(stamp int64) time.Time {
	return time.Unix(0, c.withoutOutages(stamp)).Add(c.Offset).UTC()
}

// CurrentStamp is the inverse of CurrentTime. A time within an outage gets the stamp of that outage. As with Stamp, the
// result is always positive.
func (c Calendar) CurrentStamp(t time.Time) int64 {
	return max(c.withOutages(withoutOffset(t, c.Offset)), 1)
}

// withoutOffset returns t minus an offset in Unix nanoseconds, but at most farthest.
func withoutOffset(t time.Time, offset time.Duration) int64 {
	sinceEpoch := t.Add(-offset).Sub(time.Unix(0, 0)) // Sub saturates, unlike UnixNano.
	return min(int64(sinceEpoch), farthest)
}

// Add returns the stamp that lies d after another one, or before it if d is negative. Outages count as time that has passed.
func (c Calendar) Add(stamp int64, d time.Duration) int64 {
	return c.withOutages(c.withoutOutages(stamp) + int64(d))
}

// Elapsed returns the time that has passed between two stamps, including outages.
func (c Calendar) Elapsed(from, to int64) time.Duration {
	return c.CurrentTime(to).Sub(c.CurrentTime(from))
}

// Ago returns the positive stamp that a user means by an age, such as "2h". An age that reaches back across a correction
// is ambiguous, because either the cluster's time or the calendar may have jumped, so it means the earlier instant.
func (c Calendar) Ago(now int64, age time.Duration) int64 {
	stamp := max(c.Add(now, -age), 1)
	if c.OffsetAt(stamp) == c.OffsetAt(now) {
		return stamp
	}
	return min(stamp, c.Stamp(c.Time(now).Add(-age)))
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
// with this stamp. It returns 0, meaning no limit, if the calendar may be behind the producer's clock: while it is
// unconfirmed, and for events from before it was set back. Otherwise a wrong clock would turn those events into poison.
func (c Calendar) LimitFrom(stamp int64) int64 {
	if c.Unconfirmed() || stamp < c.SetBack {
		return 0
	}
	return c.CurrentTime(stamp).UnixNano()
}

// Change is an observation of the wall clocks. It is absolute, so applying it twice does no harm.
type Change struct {
	// Stamp is the cluster's time of the observation.
	Stamp int64
	// Wall is what the wall clocks said then, in Unix nanoseconds. It is 0 to record an unconfirmed jump instead.
	Wall int64
	// Stopped becomes Jump.Stopped.
	Stopped bool
}

// Valid reports whether both instants lie between 1970 and 2116.
func (c Change) Valid() bool {
	return c.Stamp > 0 && c.Stamp <= farthest && c.Wall >= 0 && c.Wall <= farthest
}

// With returns the calendar after a valid change. Its Revision is the same if the change has no effect.
//
// committed is the stamp of the change's log entry, which must not be lower than that of an earlier change. Stamps up to
// it keep their times, because those may have been shown already.
func (c Calendar) With(change Change, committed int64) Calendar {
	if change.Wall == 0 {
		return c.withJump(Jump{Since: change.Stamp, Stopped: change.Stopped})
	}

	step := time.Unix(0, change.Wall).Sub(c.CurrentTime(change.Stamp))
	if step == 0 && !c.Unconfirmed() {
		return c
	}

	// Only an outage counts as time that has passed. Any other step means that the clocks were wrong.
	switch {
	case step > 0 && c.Jump.Stopped:
		kept := c.Outages[max(0, len(c.Outages)+1-MaxOutages):]
		c.Outages = append(slices.Clone(kept), Outage{At: c.Jump.Since, Length: step})
	case step < 0:
		c.SetBack = max(c.SetBack, change.Stamp)
	}

	// If several corrections share a stamp, the offsets between them were never in effect.
	sharesStamp := len(c.Corrections) > 0 && c.Corrections[len(c.Corrections)-1].At > committed
	if step != 0 && !sharesStamp {
		kept := c.Corrections[max(0, len(c.Corrections)+1-MaxCorrections):]
		c.Corrections = append(slices.Clone(kept), Correction{At: committed + 1, Previous: c.Offset})
	}

	c.Offset += step
	c.Jump = Jump{}
	c.Revision++
	return c
}

// withJump records an unconfirmed jump, unless there already is one or this is a late duplicate of a jump that has ended as an outage.
func (c Calendar) withJump(jump Jump) Calendar {
	ended := len(c.Outages) > 0 && jump.Since <= c.Outages[len(c.Outages)-1].At
	if c.Unconfirmed() || ended {
		return c
	}

	c.Jump = jump
	c.Revision++
	return c
}
