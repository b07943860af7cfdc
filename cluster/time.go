package cluster

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"slices"
	"time"

	"github.com/hashicorp/raft"

	"penstock/cluster/clock"
	"penstock/cluster/datadir"
	"penstock/cluster/peer"
	"penstock/internal/vfs"
)

const (
	methodClock = "cluster.clock"

	clockWait  = 500 * time.Millisecond // for a better reading of the time than a new leader has itself
	clockFirst = 3 * time.Second        // for a majority, when nothing but wall clocks tells the time
	clockAlarm = 5 * time.Second        // a wall clock this far from the median is an error

	clockName    = "clock"
	clockMagic   = "PScl"
	clockVersion = 1
)

// Now gives the cluster's time: on the leader the stamp of an entry made now, elsewhere this node's copy of it.
func (c *Cluster) Now() time.Time {
	now, _ := c.clock.Now()
	return time.Unix(0, max(now, c.sm.Stamp()))
}

// openClock goes on from the time that an earlier process saved. A file that is damaged is no loss while another voter knows the time.
func (c *Cluster) openClock() error {
	var saved clock.Saved
	switch err := c.cfg.dir().Sealed(clockName, clockMagic, clockVersion).Load(&saved); {
	case errors.Is(err, fs.ErrNotExist):
	case errors.Is(err, datadir.ErrDamaged):
		saved = clock.Saved{}
		c.logger.Warn("the saved time of the cluster is damaged, it is read from the other nodes", "error", err)
	case err != nil:
		return fmt.Errorf("read the cluster's time: %w", err)
	}
	c.clock = clock.New(c.cfg.Clock, saved)
	return nil
}

// saveClock writes the cluster's time to its file when the one there has grown old. A full disk is no fault: the next second tries again.
func (c *Cluster) saveClock() error {
	c.saving.Lock()
	defer c.saving.Unlock()
	s, due := c.clock.ToSave()
	if !due {
		return nil
	}
	switch err := c.cfg.dir().Sealed(clockName, clockMagic, clockVersion).Save(s); {
	case vfs.IsNoSpace(err):
		return nil
	case err != nil:
		return fmt.Errorf("save the cluster's time: %w", err)
	}
	c.clock.DidSave(s)
	return nil
}

// learnTime asks the leader for the cluster's time unless this node has it. Before that Now is the last applied stamp, which may be as old as an
// outage: what is delivered must not be stamped with it.
func (c *Cluster) learnTime(ctx context.Context) bool {
	if _, ok := c.clock.Now(); ok {
		return true
	}
	if err := c.reportOnce(ctx); err != nil {
		c.logger.Debug("ask the leader for the time", "error", err)
	}
	_, ok := c.clock.Now()
	return ok
}

// startClock sets a new leader's clock, and saves it if it is news: an outage may begin at any time. A leader that followed its predecessor until a
// moment ago asks nobody. Any other asks until it knows the time: a reading of its own alone, by a wall clock that may be wrong, would count for all later
// leaders. It ends with the tenure, and then sets nothing.
func (c *Cluster) startClock(t *tenure) error {
	var others []clock.Reading
	asked := !c.clock.Reading().Precise()
	for known := !asked; !known; {
		if others, known = c.readings(t); t.ctx.Err() != nil {
			return t.ctx.Err()
		}
	}
	stamp := c.sm.Stamp()
	now := clock.Decide(append(others, c.clock.Reading()), stamp)
	c.clock.Lead(now)
	if asked {
		c.logger.Info("the cluster's time was read from the voters", "answers", len(others)+1, "time", time.Unix(0, now).UTC(), "since_last_entry", time.Duration(now-stamp).String())
	}
	return c.saveClock()
}

// readings asks the other voters for the cluster's time until one answers precisely, all have answered, or the wait is over. known is false when
// neither this node nor an answer has measured the time, and no majority has said what its wall clocks say.
func (c *Cluster) readings(t *tenure) (others []clock.Reading, known bool) {
	ids, voters := c.otherVoters(t.raft)
	ctx, cancel := context.WithTimeout(t.ctx, clockFirst)
	defer cancel()
	type answer struct {
		clock.Reading
		at time.Time
	}
	answers, got := make(chan answer, len(ids)), []answer{}
	for _, id := range ids {
		c.wg.Go(func() {
			if r, err := c.askClock(ctx, id); err == nil {
				answers <- answer{r, time.Now()}
			}
		})
	}
	measured, precise := c.clock.Reading().Basis == clock.Measured, false
	for soon := time.After(clockWait); len(got) < len(ids) && !precise && ctx.Err() == nil && (soon != nil || !measured && len(got)+1 <= voters/2); {
		select {
		case a := <-answers:
			got = append(got, a)
			measured, precise = measured || a.Basis == clock.Measured, a.Precise()
		case <-soon:
			soon = nil
		case <-ctx.Done():
		}
	}
	for _, a := range got {
		others = append(others, a.After(time.Since(a.at)))
	}
	return others, measured || len(got)+1 > voters/2
}

// otherVoters gives the voters but this node, and how many voters there are.
func (c *Cluster) otherVoters(r *raft.Raft) (others []string, voters int) {
	for _, s := range r.GetConfiguration().Configuration().Servers {
		if s.Suffrage != raft.Voter {
			continue
		}
		voters++
		if string(s.ID) != c.cfg.NodeID {
			others = append(others, string(s.ID))
		}
	}
	return others, voters
}

func (c *Cluster) askClock(ctx context.Context, id string) (clock.Reading, error) {
	sent := time.Now()
	b, err := c.client.Call(ctx, peer.LaneControl, id, methodClock, nil)
	if err != nil {
		return clock.Reading{}, err
	}
	var r clock.Reading
	if err := json.Unmarshal(b, &r); err != nil {
		return clock.Reading{}, fmt.Errorf("decode the reading of node %s: %w", id, err)
	}
	return r.Received(time.Since(sent)), nil
}

func (c *Cluster) serveClock(context.Context, string, []byte) ([]byte, error) {
	return json.Marshal(c.clock.Reading())
}

// wall is this node's wall clock in Unix nanoseconds.
func (c *Cluster) wall() int64 { return c.cfg.Clock.Wall().UnixNano() }

// steerClock bends the leader's clock towards the wall clocks of the voters that reported lately. Each node reports when its own is far from their
// median: people read it in that node's log.
func (c *Cluster) steerClock() {
	in := c.instance()
	if in == nil {
		return
	}
	own := c.wall()
	walls, voters := c.votersWalls(in, own)
	if t := c.tenure(); t != nil && t.isReady() {
		c.clock.Steer(walls, voters)
	}
	median, _ := clock.Median(walls)
	off := time.Duration(own - median)
	c.metrics.clockDeviation.Set(off.Seconds())
	if now, ok := c.clock.Now(); ok {
		c.metrics.timeOffset.Set(time.Duration(now - median).Seconds())
	}
	far := off.Abs() > clockAlarm
	if far != c.clockFar.Swap(far) && far {
		c.logger.Error("this node's wall clock deviates from the others'", "by", off.Round(time.Millisecond).String())
	}
}

// votersWalls gives the wall clocks of the voters that reported lately, this node's among them, and how many voters there are.
func (c *Cluster) votersWalls(in *raftInstance, own int64) (walls []int64, voters int) {
	now := time.Now()
	others, voters := c.otherVoters(in.raft)
	byID := map[string]int64{c.cfg.NodeID: own}
	for _, id := range others {
		if r, ok := c.table.get(id); ok && now.Sub(r.heard) < reportFresh {
			byID[id] = r.Wall + int64(now.Sub(r.heard))
		}
	}
	return slices.Collect(maps.Values(byID)), voters
}
