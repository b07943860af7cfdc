package main

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"golang.org/x/sync/errgroup"

	"penstock/client"
	"penstock/client/apitype"
	"penstock/internal/testkit/wait"
	"penstock/internal/tool/load"
)

// running is a Penstock cluster of one round.
type running struct {
	*penstock
	setup            string
	leader, follower *client.Client
	leaderID         string
	note             note
	remove           func()
}

// startBuild starts a cluster, which the caller closes.
func (s singleRun) startBuild(ctx context.Context, b build) (c running, err error) {
	c = running{penstock: &penstock{binary: b.binary, env: s.nodeEnv}, setup: b.setup}
	if c.remove, err = startCluster(s.options, c.penstock); err != nil {
		return running{}, err
	}

	if err := c.connect(ctx); err != nil {
		c.remove()
		return running{}, err
	}
	return c, nil
}

func (c *running) connect(ctx context.Context) error {
	leader, follower, err := c.roles(ctx)
	if err != nil {
		return err
	}

	c.leaderID = leader.ID
	if c.leader, err = clientOf(leader); err != nil {
		return err
	}
	c.follower, err = clientOf(follower)
	return err
}

func (c running) close() {
	c.leader.Close()
	c.follower.Close()
	c.remove()
}

// onCluster takes the steps on one new cluster.
func (s singleRun) onCluster(ctx context.Context, n note, steps ...func(context.Context, running) error) error {
	c, err := s.startBuild(ctx, build{thisBuild, s.binary})
	if err != nil {
		return err
	}
	defer c.close()

	c.note = n
	for _, step := range steps {
		if err := step(ctx, c); err != nil {
			return err
		}
	}
	return nil
}

// memory measures the peak memory use while 500,000 events are ingested. It must run first, because it reads the peak since
// the start.
func (s singleRun) memory(ctx context.Context, c running) error {
	var out load.Result
	if err := c.runJSON(ctx, &out, "bench", "ingest", "--to", "leader", "--events", "500000", "--connections", "10", "--batch", "100"); err != nil {
		return err
	}
	if out.Accepted != 500_000 {
		return fmt.Errorf("only %d events were accepted", out.Accepted)
	}

	if err := settle(s.dir); err != nil {
		return err
	}
	used, err := usageOf(c.nodes)
	c.note(peakMemory, float64(used.peak)/(1<<20))
	return err
}

// quiet measures the latency of follower reads on an otherwise idle cluster, and then the idle CPU usage of all nodes
// together, as a percentage of one core.
func (s singleRun) quiet(ctx context.Context, c running) error {
	if err := s.followerReads(ctx, c); err != nil {
		return err
	}

	before, err := usageOf(c.nodes)
	if err != nil {
		return err
	}
	time.Sleep(2 * s.duration())
	after, err := usageOf(c.nodes)
	c.note(idleCPU, 100*(after.cpu-before.cpu)/(2*s.seconds))
	return err
}

// followerReads times a read that follows a write, and a tail from the start of the write that it waits for.
func (s singleRun) followerReads(ctx context.Context, c running) error {
	const pause = 25 * time.Millisecond
	write := func() (apitype.SendResult, error) {
		time.Sleep(pause)
		return c.leader.Send(ctx, "bench", []byte("{}"), "application/json", client.SendOptions{})
	}

	reads, tails := startStopwatch(), startStopwatch()
	for range 15 {
		written, err := write()
		if err != nil {
			return err
		}

		began := time.Now()
		if _, err := c.follower.Ledger(ctx, "bench"); err != nil {
			return err
		}
		reads.record(began)

		var tail errgroup.Group
		began = time.Now().Add(pause)
		tail.Go(func() error {
			options := client.TailOptions{From: apitype.Position{Index: written.Index + 1}, Wait: 5 * time.Second}
			_, err := c.follower.Tail(ctx, "bench", options, func(client.TailEvent) error { return nil })
			return err
		})
		if _, err := write(); err != nil {
			return errors.Join(err, tail.Wait())
		}
		if err := tail.Wait(); err != nil {
			return err
		}
		tails.record(began)
	}

	c.note(followerRead, reads.stop(0).p50)
	c.note(followerTail, tails.stop(0).p50)
	return nil
}

func (s singleRun) forwarding(ctx context.Context, c running) error {
	direct, err := measureWarm(ctx, s.options, c, manyRequests)
	if err != nil {
		return err
	}

	forwarded, err := measureWarm(ctx, s.options, c, manyRequests.in(throughFollower))
	c.note(forwardingCPU, toMicrosPerEvent*(forwarded.serverCPU-direct.serverCPU))
	return err
}

func (s singleRun) row(ctx context.Context, c running, name string, r row) error {
	m, err := measureWarm(ctx, s.options, c, r)
	c.note.load(name, m)
	return err
}

// ownedRoutes returns a channel whose emitter runs on the leader, and one whose emitter runs on a follower.
func (s singleRun) ownedRoutes(ctx context.Context, c running) (onLeader, onFollower route, err error) {
	routes := make([]route, 3) // the leader spreads them evenly
	for i := range routes {
		if routes[i], err = s.routeThrough(ctx, c.penstock, c.leader, fmt.Sprint("owned", i), 1); err != nil {
			return onLeader, onFollower, err
		}
	}

	err = wait.Poll(time.Minute, "an emitter on each node", func() error {
		var owners []string
		for i := range routes {
			l, err := c.leader.Ledger(ctx, fmt.Sprint("owned", i))
			if err != nil {
				return err
			}
			owner := l.Emitters[0].Owner
			if owner == "" || slices.Contains(owners, owner) {
				return fmt.Errorf("the owners are %q and %q", owners, owner)
			}
			owners = append(owners, owner)
		}

		at := slices.Index(owners, c.leaderID)
		onLeader, onFollower = routes[at], routes[(at+1)%3]
		return nil
	})
	return onLeader, onFollower, err
}

func (s singleRun) arrival(ctx context.Context, c running) error {
	onLeader, onFollower, err := s.ownedRoutes(ctx, c)
	if err != nil {
		return err
	}

	measure := func(figure string, path route) error {
		got, err := s.destination.measure(ctx, traffic{producers: 1, batch: 1, perSecond: 20}, path, 2*s.duration())
		c.note(figure, got.p50)
		return err
	}
	return errors.Join(measure(ownerLeads, onLeader), measure(ownerFollows, onFollower))
}

func (s singleRun) idleEmitters(ctx context.Context, c running) error {
	const emitters = 1000
	if err := s.row(ctx, c, justBefore, manyRequests); err != nil {
		return err
	}

	for i := range emitters {
		if _, err := s.routeThrough(ctx, c.penstock, c.leader, fmt.Sprint("idle", i), 1); err != nil {
			return err
		}
	}

	err := wait.Poll(time.Minute, "an owner for the last emitter", func() error {
		l, err := c.leader.Ledger(ctx, fmt.Sprint("idle", emitters-1))
		if err == nil && l.Emitters[0].Owner == "" {
			err = errors.New("it has none")
		}
		return err
	})
	return errors.Join(err, s.row(ctx, c, besideIdle, manyRequests))
}
