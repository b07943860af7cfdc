package cluster

import (
	"time"

	"github.com/hashicorp/raft"

	"penstock/cluster/clock"
	"penstock/internal/calendar"
	"penstock/internal/loop"
)

// WallClocks returns a change that sets the calendar to the wall clocks. It reports false unless the clocks of a majority
// of the voters agree.
func (c *Cluster) WallClocks() (calendar.Change, bool) {
	in := c.view.instance()
	if in == nil {
		return calendar.Change{}, false
	}

	comparison, known := c.clock.compare(in.raft)
	wall, agreed := comparison.Agreed()
	return calendar.Change{Stamp: comparison.Now, Wall: wall}, known && agreed
}

// compare reads the cluster's time and the voters' wall clocks. It reports false if this node has no copy of the time yet.
func (k *timekeeper) compare(r *raft.Raft) (clock.Comparison, bool) {
	// The cluster's time is read first, so that a pause in between cannot make the wall clocks seem to have gone back.
	now, known := k.Clock.Now()
	own := k.wall()

	others, voters := k.otherVoters(r)
	walls := k.reportedWalls(others)
	if isVoter := len(others) < voters; isVoter {
		walls = append(walls, own)
	}
	return clock.Comparison{Now: now, Own: own, Walls: walls, Voters: voters}, known
}

// openCalendar commits the change that a new leader has found, before any node gets a lease to send events. It reports
// false if the term ends first.
func (c *Cluster) openCalendar(t *leaderTerm, change calendar.Change) bool {
	if change == (calendar.Change{}) || c.cfg.CalendarCommand == nil {
		return true
	}

	if !c.commitBeforeReady(t, c.cfg.CalendarCommand(change)) {
		return false
	}
	c.logCalendar()
	return true
}

// keepCalendar makes the calendar follow the wall clocks until the term ends.
func (c *Cluster) keepCalendar(t *leaderTerm) {
	if c.cfg.CalendarCommand == nil {
		return
	}

	var corrector clock.Corrector
	failures := loop.Failures{Log: c.logger, Action: "correct the calendar"}
	for {
		select {
		case <-c.clock.adjusted.Wait():
		case <-t.ctx.Done():
			return
		}

		comparison, _ := c.clock.compare(t.raft) // A leader always has the time.
		change, due := corrector.Next(c.cfg.Calendar(), comparison)
		if !due {
			continue
		}

		_, err := c.Propose(t.ctx, c.cfg.CalendarCommand(change))
		failures.Note(t.ctx, err)
		if err == nil {
			c.logCalendar()
		}
	}
}

func (c *Cluster) logCalendar() {
	cal := c.cfg.Calendar()
	now := cal.CurrentTime(c.Now().UnixNano())
	if cal.Unconfirmed() {
		c.logger.Error("the wall clocks have jumped by more than seven days; correct them, or run penstock cluster confirm-time", "time", now)
		return
	}
	c.logger.Warn("the calendar was set to the wall clocks", "time", now, "offset", cal.Offset.Round(time.Millisecond).String())
}
