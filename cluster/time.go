package cluster

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/hashicorp/raft"

	"penstock/cluster/clock"
	"penstock/cluster/datadir"
	"penstock/cluster/peer"
	"penstock/internal/mutant"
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

// timekeeper connects this node's copy of the cluster's time to its file and to the other nodes (DESIGN 4.15).
type timekeeper struct {
	*base
	*clock.Clock
	net      *network
	saving   sync.Mutex  // one writer of the file at a time
	deviates atomic.Bool // the wall clock is far from the others', which has been logged
}

// Now returns the cluster's time: on the leader the stamp of an entry made now, elsewhere this node's copy of it.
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
	switch err := clockFile(k.replica.Dir).Save(s); {
	case vfs.IsNoSpace(err):
		return nil
	case err != nil:
		return fmt.Errorf("save the cluster's time: %w", err)
	}
	k.Clock.DidSave(s)
	return nil
}

// takeOver sets and saves a new leader's clock. A leader that followed its predecessor until just now has the time
// already. Any other asks the voters, because all later leaders would inherit a wrong wall clock.
func (k *timekeeper) takeOver(t *leaderTerm) error {
	var others []clock.Reading
	asked := !k.Clock.Reading().Precise()
	for known := !asked; !known; {
		others, known = k.readings(t)
		if t.ctx.Err() != nil {
			return t.ctx.Err()
		}
	}
	stamp := k.replica.State.Stamp()
	now := clock.Decide(append(others, k.Clock.Reading()), stamp)
	if mutant.On(mutant.WallClockLeads) {
		now = max(k.wall(), stamp)
	}
	k.Clock.Lead(now)
	if asked {
		attrs := []any{"responses", len(others) + 1, "time", time.Unix(0, now).UTC()}
		if stamp != 0 { // a new cluster has no entry yet
			attrs = append(attrs, "since_last_entry", time.Duration(now-stamp).String())
		}
		k.logger.Info("the cluster's time was read from the voters", attrs...)
	}
	return k.save()
}

// readings asks the other voters for the time, until one responds precisely, all have responded, or the wait ends.
// known is true if some node has measured the time, or a majority has reported its wall clocks.
func (k *timekeeper) readings(t *leaderTerm) (others []clock.Reading, known bool) {
	ids, voters := k.otherVoters(t.raft)
	ctx, cancel := context.WithTimeout(t.ctx, clockFirst)
	defer cancel()
	type response struct {
		clock.Reading
		at time.Time
	}
	responses, got := make(chan response, len(ids)), []response{}
	for _, id := range ids {
		k.life.wg.Go(func() {
			if r, err := k.ask(ctx, id); err == nil {
				responses <- response{r, time.Now()}
			}
		})
	}
	measured, precise := k.Clock.Reading().Basis == clock.Measured, false
	for soon := time.After(clockWait); len(got) < len(ids) && !precise && ctx.Err() == nil && (soon != nil || !measured && len(got)+1 <= voters/2); {
		select {
		case a := <-responses:
			got = append(got, a)
			measured = measured || a.Basis == clock.Measured
			precise = a.Precise()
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
	walls, voters := k.votersWalls(in, own)
	if t := k.view.readyTerm(); t != nil {
		k.Clock.Steer(walls, voters)
	}
	median, _ := clock.Median(walls)
	off := time.Duration(own - median)
	k.metrics.clockDeviation.Set(off.Seconds())
	if now, ok := k.Clock.Now(); ok {
		k.metrics.timeOffset.Set(time.Duration(now - median).Seconds())
	}
	far := off.Abs() > clockAlarm
	if far != k.deviates.Swap(far) && far {
		k.logger.Error("this node's wall clock deviates from the others'", "by", off.Round(time.Millisecond).String())
	}
}

// votersWalls returns the wall clocks of the voters that reported lately, this node's among them, and how many voters there are.
func (k *timekeeper) votersWalls(in *raftInstance, own int64) (walls []int64, voters int) {
	now := time.Now()
	others, voters := k.otherVoters(in.raft)
	byID := map[string]int64{k.cfg.NodeID: own}
	for _, id := range others {
		if r, ok := k.view.reports.get(id); ok && now.Sub(r.heard) < reportFresh {
			byID[id] = r.Wall + int64(now.Sub(r.heard))
		}
	}
	return slices.Collect(maps.Values(byID)), voters
}
