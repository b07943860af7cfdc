package chain

import (
	"slices"
	"time"
)

// cutoff is the place of a calendar time in a cluster's history. The zero value excludes nothing.
type cutoff struct {
	// at is the cluster's time at which the calendar first reached the time.
	at time.Time
	// repeatedAfter is zero unless the calendar reached the time again. See Fetched.Repeated.
	repeatedAfter Moment
}

// cutoffAt finds a calendar time, which may be zero, among the moments since the oldest full backup. The names of the
// uploads are enough for that, because an upload of the log ends at each correction, so all its entries share one offset.
func (c *Catalog) cutoffAt(t time.Time) cutoff {
	ends := c.endsSinceOldestFull()
	if t.IsZero() || len(ends) == 0 {
		return cutoff{}
	}

	var found cutoff
	previous := ends[0]
	wasEverEarlier := previous.Time.Before(t)
	for _, end := range ends[1:] {
		// The calendar has either run up to t during this upload, or jumped over it at the upload's start.
		start := previous.ClusterTime().Add(time.Nanosecond)
		instant := t.Add(-end.Offset)
		wasEarlier := previous.Time.Before(t) || !instant.Before(start)
		reached := wasEarlier && !end.Time.Before(t)

		switch {
		case reached && !found.at.IsZero():
			found.repeatedAfter = previous
		case reached && instant.Before(start):
			found.at = start
		case reached:
			found.at = instant
		}

		wasEverEarlier = wasEverEarlier || wasEarlier
		previous = end
	}

	if !wasEverEarlier {
		return cutoff{at: ends[0].ClusterTime()}
	}
	if found.at.IsZero() {
		found.at = t.Add(-previous.Offset) // The time lies after the newest upload.
	}
	return found
}

// endsSinceOldestFull returns the ends of the oldest usable full backup and of all later finished uploads, oldest first.
func (c *Catalog) endsSinceOldestFull() []Moment {
	fulls := c.usableFulls()
	if len(fulls) == 0 {
		return nil
	}

	oldest := fulls[0].end
	ends := []Moment{oldest}
	for _, u := range c.uploads() {
		if u.finished() && u.end.ClusterTime().After(oldest.ClusterTime()) {
			ends = append(ends, u.end)
		}
	}
	slices.SortFunc(ends, func(a, b Moment) int { return a.ClusterTime().Compare(b.ClusterTime()) })
	return ends
}
