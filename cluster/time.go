package cluster

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"sync"
	"time"

	"github.com/hashicorp/raft"

	"penstock/cluster/clock"
	"penstock/cluster/datadir"
	"penstock/cluster/peer"
	"penstock/internal/calendar"
	"penstock/internal/loop"
	"penstock/internal/vfs"
	"penstock/internal/waitlock"
)

const (
	methodClock = "cluster.clock"

	// clockWait is how long a new leader waits for a better reading of the time than its own.
	clockWait = 500 * time.Millisecond
	// clockQuorumTimeout is how long it waits for a majority when only wall clocks are available.
	clockQuorumTimeout = 3 * time.Second
	// clockAlarm is the distance from the median at which a wall clock is logged as wrong.
	clockAlarm = 5 * time.Second

	clockName    = "clock"
	clockMagic   = "PScl"
	clockVersion = 1
)

// timekeeper connects this node's copy of the cluster's time to its file and to the other nodes
// (docs/internals/design/membership.md#time).
type timekeeper struct {
	*base
	*clock.Clock

	net       *network
	saving    waitlock.Mutex // one writer of the file at a time
	deviation deviation
	adjusted  loop.Signal // fires after each comparison of the wall clocks
}

// Now returns the cluster's time. On the leader, that is the stamp a new entry would get. Other nodes return their copy of
// the leader's clock, which goes back if it turns out to be more than 5 s ahead.
func (c *Cluster) Now() time.Time {
	now, _ := c.clock.Now()
	return time.Unix(0, max(now, c.replica.State.Stamp()))
}

// SaveTime makes the next Open of dir continue the cluster's time from now. It is for a node that has learnt the time
// without a leader, as a standby does from the bucket. The cluster must not be open.
func SaveTime(dir datadir.Dir, machine clock.Source, now time.Time) error {
	c := clock.New(machine, clock.Saved{})
	c.Follow(now.UnixNano(), 0)

	s, _ := c.ToSave()
	if err := clockFile(dir).Save(s); err != nil {
		return fmt.Errorf("save the cluster's time: %w", err)
	}
	return nil
}

func clockFile(dir datadir.Dir) datadir.Sealed {
	return dir.Sealed(clockName, clockMagic, clockVersion)
}

// open loads the saved time. A damaged file is harmless as long as another voter knows the time.
func (k *timekeeper) open() error {
	var saved clock.Saved
	switch err := clockFile(k.replica.Dir).Load(&saved); {
	case errors.Is(err, fs.ErrNotExist):
	case errors.Is(err, datadir.ErrDamaged):
		saved = clock.Saved{}
		k.logger.Warn("the saved cluster time is damaged; reading it from the other nodes", "error", err)
	case err != nil:
		return fmt.Errorf("read the cluster's time: %w", err)
	}

	k.Clock = clock.New(k.cfg.Clock, saved)
	return nil
}

// save writes the time if the saved one is old. On a full disk it leaves that to the next call.
func (k *timekeeper) save() error {
	k.saving.Lock()
	defer k.saving.Unlock()

	s, due := k.Clock.ToSave()
	if !due {
		return nil
	}

	err := clockFile(k.replica.Dir).Save(s)
	if vfs.IsNoSpace(err) {
		return nil
	}
	if err != nil {
		return fmt.Errorf("save the cluster's time: %w", err)
	}

	k.Clock.DidSave(s)
	return nil
}

// takeOver sets and saves a new leader's clock. A leader that followed its predecessor until just now has the time
// already. Any other asks the voters, because all later leaders would inherit a wrong wall clock.
//
// It returns the calendar change that must be committed before the term begins, or zero if there is none.
func (k *timekeeper) takeOver(t *leaderTerm) (calendar.Change, error) {
	var others []clock.Reading
	asked := !k.Clock.Reading().Precise()
	for known := !asked; !known; {
		others, known = k.readings(t)
		if t.ctx.Err() != nil {
			return calendar.Change{}, t.ctx.Err()
		}
	}

	stamp := k.replica.State.Stamp()
	cal := k.cfg.Calendar()
	now, change := clock.Decide(append(others, k.Clock.Reading()), stamp, cal)
	k.Clock.Lead(now)

	if asked {
		attrs := []any{"responses", len(others) + 1, "time", cal.CurrentTime(now)}
		if stamp != 0 { // a new cluster has no entry yet
			attrs = append(attrs, "since_last_entry", time.Duration(now-stamp).String())
		}
		k.logger.Info("the cluster's time was read from the voters", attrs...)
	}

	if change == (calendar.Change{}) {
		change = k.firstCorrection(t, cal, others)
	}
	return change, k.save()
}

// firstCorrection returns the correction that is due at the start of a term, or zero. It prefers the readings that the
// leader has just asked for, because after a restart no reports have arrived yet.
func (k *timekeeper) firstCorrection(t *leaderTerm, cal calendar.Calendar, others []clock.Reading) calendar.Change {
	comparison, _ := k.compare(t.raft) // A leader always has the time.
	if len(others) > 0 {
		comparison.Walls = []int64{comparison.Own}
		for _, r := range others {
			comparison.Walls = append(comparison.Walls, r.Wall)
		}
	}
	change, _ := new(clock.Corrector).Next(cal, comparison)
	return change
}

// readings asks the other voters for the time, until one responds precisely, all have responded, or the wait ends.
// known is true if some node has measured the time, or a majority has reported its wall clocks.
func (k *timekeeper) readings(t *leaderTerm) (others []clock.Reading, known bool) {
	ids, voters := k.otherVoters(t.raft)
	ctx, cancel := context.WithTimeout(t.ctx, clockQuorumTimeout)
	defer cancel()

	type response struct {
		clock.Reading
		at time.Time
	}
	responses := make(chan response, len(ids))
	for _, id := range ids {
		k.life.wg.Go(func() {
			if r, err := k.ask(ctx, id); err == nil {
				responses <- response{r, time.Now()}
			}
		})
	}

	var got []response
	measured := k.Clock.Reading().Basis == clock.Measured
	precise := false
	shortWait := time.After(clockWait)
	for len(got) < len(ids) && !precise && ctx.Err() == nil {
		// Once clockWait has passed, settle for any usable result.
		usable := measured || len(got)+1 > voters/2
		if shortWait == nil && usable {
			break
		}

		select {
		case resp := <-responses:
			got = append(got, resp)
			measured = measured || resp.Basis == clock.Measured
			precise = resp.Precise()
		case <-shortWait:
			shortWait = nil
		case <-ctx.Done():
		}
	}

	for _, resp := range got {
		others = append(others, resp.After(time.Since(resp.at)))
	}
	return others, measured || len(got)+1 > voters/2
}

// otherVoters returns the other voters, and the number of all voters.
func (k *timekeeper) otherVoters(r *raft.Raft) (others []string, voters int) {
	for _, s := range r.GetConfiguration().Configuration().Servers {
		if s.Suffrage != raft.Voter {
			continue
		}
		voters++
		if name := peer.NameOf(s.ID); name != k.cfg.NodeID {
			others = append(others, name)
		}
	}
	return others, voters
}

func (k *timekeeper) ask(ctx context.Context, id string) (clock.Reading, error) {
	sent := time.Now()
	b, err := k.net.client.Call(ctx, peer.LaneControl, id, methodClock, nil)
	if err != nil {
		return clock.Reading{}, err
	}

	var r clock.Reading
	if err := json.Unmarshal(b, &r); err != nil {
		return clock.Reading{}, fmt.Errorf("decode the reading of node %s: %w", id, err)
	}
	return r.Received(time.Since(sent)), nil
}

func (k *timekeeper) serve(context.Context, string, []byte) ([]byte, error) {
	return json.Marshal(k.Clock.Reading())
}

// wall is this node's wall clock in Unix nanoseconds.
func (k *timekeeper) wall() int64 { return k.cfg.Clock.Wall().UnixNano() }

// adjust steers the leader's clock towards the voters' wall clocks. Each node logs if its own is far off.
func (k *timekeeper) adjust() {
	in := k.view.instance()
	if in == nil {
		return
	}

	own := k.wall()
	others, voters := k.otherVoters(in.raft)
	walls := append(k.reportedWalls(others), own)
	cal := k.cfg.Calendar()

	if t := k.view.readyTerm(); t != nil {
		k.Clock.Steer(steeringTargets(walls, cal), voters)
		k.adjusted.Fire()
	}

	median, _ := clock.Median(walls)
	off := time.Duration(own - median)
	k.metrics.clockDeviation.Set(off.Seconds())
	if now, ok := k.Clock.Now(); ok {
		k.metrics.timeOffset.Set(cal.CurrentTime(now).Sub(time.Unix(0, median)).Seconds())
	}

	if k.deviation.note(off.Abs() > clockAlarm, time.Now()) {
		k.logger.Error("this node's wall clock deviates from the others'", "by", off.Round(time.Millisecond).String())
	}
}

// deviation tracks for how long this node's wall clock has seemed far from the others'. A report is dated by its arrival, so
// after this process was paused, those that have waited in a socket make the others look late until they are replaced.
// The zero value is ready, and safe for concurrent use.
type deviation struct {
	mu          sync.Mutex
	since, last time.Time // of an unbroken series of comparisons that were far off
	logged      bool
}

// note records a comparison. It returns true once for each deviation, when that has outlasted the reports that first showed it.
func (d *deviation) note(far bool, now time.Time) (isDue bool) {
	d.mu.Lock()
	defer d.mu.Unlock()

	if !far {
		d.last, d.logged = time.Time{}, false
		return false
	}

	// A gap may be another pause, so it begins a new series.
	if now.Sub(d.last) > reportFresh {
		d.since = now
	}
	d.last = now

	if d.logged || now.Sub(d.since) <= reportFresh {
		return false
	}
	d.logged = true
	return true
}

// steeringTargets converts wall clocks to the cluster's time. It returns none while the calendar is unconfirmed, because the
// wall clocks are not trusted then.
func steeringTargets(walls []int64, cal calendar.Calendar) (stamps []int64) {
	if cal.Unconfirmed() {
		return nil
	}

	for _, wall := range walls {
		stamps = append(stamps, wall-int64(cal.Offset))
	}
	return stamps
}

// reportedWalls returns the wall clocks of those nodes that have reported lately.
func (k *timekeeper) reportedWalls(ids []string) (walls []int64) {
	now := time.Now()
	for _, id := range ids {
		if r, ok := k.view.reports.get(id); ok && now.Sub(r.heard) < reportFresh {
			walls = append(walls, r.Wall+int64(now.Sub(r.heard)))
		}
	}
	return walls
}
