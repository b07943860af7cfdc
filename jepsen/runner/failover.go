//go:build linux

package runner

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"sync"
	"syscall"
	"time"

	"penstock/jepsen/client"
	"penstock/jepsen/control"
	"penstock/jepsen/workload"
)

// extraRounds limits the rounds that replace those whose victim turned out not to be the leader.
const extraRounds = 5

// steadyBytes is a node's disk size for ten minutes of full load: some 2 GiB of log and 1 GiB of state on two
// cores. The image is sparse.
const steadyBytes = 12 << 30

// Failover measures leader kills, clean leader stops, and elections under full load. It stores the results in
// dir even if it ends early.
func Failover(ctx context.Context, o Options, kills, handovers int, steady time.Duration) (m Measured, dir string, err error) {
	if steady > 0 {
		o.DataBytes = steadyBytes
	}

	m = Measured{Seed: o.Seed, AskedKills: kills, AskedHandovers: handovers, AskedSteady: steady}
	err = onCluster(ctx, o, "failover", func(r *run) error {
		dir = r.dir
		defer func() { err = errors.Join(err, writeJSON(r.path(measuredFile), m)) }()

		if steady > 0 {
			if err := workload.Apply(ctx, r.admin, workload.LoadSpec()); err != nil {
				return err
			}
			r.steady(ctx, &m, steady)
			r.say("full load for %v: %d events, %d changes of term", m.Steady.took().Round(time.Second), m.Steady.Acks, m.Steady.TermTo-m.Steady.TermFrom)
		}

		for extra := extraRounds; len(m.Kills) < kills || len(m.Handovers) < handovers; {
			gently := len(m.Kills) >= kills
			s, err := r.lose(ctx, gently)
			if err != nil {
				return fmt.Errorf("round %d: %w", len(m.Kills)+len(m.Handovers)+1, err)
			}

			if s.Rise == 0 && extra > 0 {
				extra--
				r.say("%s did not lead any more: once more", s.Node)
				continue
			}

			if gently {
				m.Handovers = append(m.Handovers, s)
			} else {
				m.Kills = append(m.Kills, s)
			}
			r.say("round %d: %s, %v, write after %v, all equal after %v", len(m.Kills)+len(m.Handovers), s.Node, s.Exit, s.Took.Round(time.Millisecond), s.Back.Round(time.Millisecond))
		}
		return nil
	})
	return m, dir, err
}

// lose ends the leader and returns how long writes stopped; then it starts it again and waits until all nodes
// are equal.
func (r *run) lose(ctx context.Context, gently bool) (Sample, error) {
	bounded, cancel := context.WithTimeout(ctx, 4*readyTimeout)
	defer cancel()

	if err := r.healthy(bounded); err != nil {
		return Sample{}, err
	}

	pause(ctx, 500*time.Millisecond+rand.N(time.Second))
	before, err := r.observeAll(bounded)
	if err != nil {
		return Sample{}, err
	}

	leader := r.obs.Leader()
	nodes := r.cluster.Nodes()
	i := slices.IndexFunc(nodes, func(n *control.Node) bool { return n.Host == leader })
	if i < 0 {
		return Sample{}, errors.New("no leader is known")
	}

	sig := syscall.SIGKILL
	if gently {
		sig = syscall.SIGTERM
	}
	start := time.Now()
	if err := nodes[i].Process.Signal(sig); err != nil {
		return Sample{}, err
	}

	s := Sample{Node: leader, Took: r.probe(ctx, start, leader, func() bool { return !nodes[i].Process.Running() })}
	exit, err := nodes[i].Process.Wait(bounded)
	if err != nil {
		return Sample{}, err
	}
	s.Exit = exit.String()
	if s.Took < 0 {
		return Sample{}, fmt.Errorf("no write was acknowledged within %v of the end of %s", leaderTimeout, leader)
	}

	start = time.Now()
	if err := nodes[i].Process.Start(); err != nil {
		return Sample{}, err
	}
	if err := r.healthy(bounded); err != nil {
		return Sample{}, err
	}
	s.Back = time.Since(start)

	after, err := r.observeAll(bounded)
	s.Rise = after - before
	return s, err
}

// observeAll asks every node anew and returns the highest term.
func (r *run) observeAll(ctx context.Context) (term uint64, err error) {
	err = poll(ctx, func(ctx context.Context) error {
		for _, c := range r.clients {
			obs := r.obs.Look(ctx, c)
			if !obs.Up {
				return fmt.Errorf("%s does not respond", c.Node)
			}
			r.obs.Note(obs)
			term = max(term, obs.Term)
		}
		return nil
	})
	return term, err
}

// stopTimeout limits a leader's clean stop. It is the drain time plus a margin.
const stopTimeout = 15 * time.Second

// gap measures the longest time without an acknowledgement. Only a write sent after the old leader is gone ends the
// measurement, because the old leader may acknowledge a write and then stall.
type gap struct {
	mu            sync.Mutex
	last, longest time.Duration
	over          bool
}

// acked records an acknowledgement at a time since the start. gone is set if only a new leader can have taken the
// write. It reports whether the measurement has ended.
func (g *gap) acked(at time.Duration, gone bool) bool {
	g.mu.Lock()
	defer g.mu.Unlock()

	if g.over {
		return true
	}
	g.longest, g.last = max(g.longest, at-g.last), max(g.last, at)
	g.over = gone
	return gone
}

// took returns the longest gap, -1 when no write was acknowledged once the old leader was gone.
func (g *gap) took() time.Duration {
	g.mu.Lock()
	defer g.mu.Unlock()

	if !g.over {
		return -1
	}
	return g.longest
}

// probe returns the longest gap between acknowledgements since start. It sends a write to each remaining node every
// 10 ms, until a write sent after the old leader's end succeeds. Each write has its own deadline, because a single
// waiting request would measure only the client's timeout.
func (r *run) probe(ctx context.Context, start time.Time, dead string, gone func() bool) time.Duration {
	ctx, cancel := context.WithTimeout(ctx, stopTimeout+leaderTimeout)
	defer cancel()

	var acks gap
	var wg sync.WaitGroup
	n := 0
	for ctx.Err() == nil {
		for _, c := range r.clients {
			if c.Node == dead {
				continue
			}

			n++
			id, leaderGone := fmt.Sprintf("probe-%d-%d", start.UnixNano(), n), gone()
			wg.Go(func() {
				writeCtx, cancelWrite := context.WithTimeout(ctx, 2*time.Second)
				defer cancelWrite()
				body := fmt.Appendf(nil, `[{"specversion":"1.0","id":%q,"source":"/jepsen/probe","type":"jepsen.event"}]`, id)
				if c.Do(writeCtx, "POST", "/v1/channels/"+workload.Offsets+"/events", nil, "application/cloudevents-batch+json", body).Outcome == client.Done {
					if acks.acked(time.Since(start), leaderGone) {
						cancel()
					}
				}
			})
		}
		pause(ctx, 10*time.Millisecond)
	}

	wg.Wait()
	return acks.took()
}

// steady writes as fast as the cluster takes it and counts changes of term.
func (r *run) steady(ctx context.Context, m *Measured, d time.Duration) {
	// Wait for the first election, which must not be counted.
	for r.obs.Leader() == "" && ctx.Err() == nil {
		pause(ctx, observeInterval)
	}

	var s Steady
	if term, err := r.observeAll(ctx); err == nil { // otherwise it stays 0, which means unknown
		s.TermFrom = term
	}
	s.From = r.clock.Now()

	bounded, cancel := context.WithTimeout(ctx, d)
	defer cancel()
	var wg sync.WaitGroup
	var load gauge
	load.last = s.From

	for i := range 16 {
		c := r.clients[i%len(r.clients)]
		wg.Go(func() {
			for n := 0; bounded.Err() == nil; n++ {
				var b strings.Builder
				for k := range 100 {
					fmt.Fprintf(&b, `%c{"specversion":"1.0","id":"steady-%d-%d-%d","source":"/jepsen/steady","type":"jepsen.event","data":{"n":%d}}`, "[,"[min(k, 1)], i, n, k, n)
				}
				if c.Do(bounded, "POST", "/v1/channels/"+workload.Load+"/events", nil, "application/cloudevents-batch+json", []byte(b.String()+"]")).Outcome == client.Done {
					load.acked(r.clock.Now(), 100)
				} else {
					pause(bounded, 50*time.Millisecond)
				}
			}
		})
	}
	wg.Wait()

	s.To = r.clock.Now()
	asking, done := context.WithTimeout(ctx, readyTimeout)
	defer done()
	if term, err := r.observeAll(asking); err == nil { // terms only increase, so any election shows here
		s.TermTo = term
	}

	s.Acks, s.LongestGapWithoutOK = load.sum, time.Duration(max(load.longest, s.To-load.last))
	m.Steady = &s
}

// gauge counts acknowledgements and keeps the longest time between two.
type gauge struct {
	mu            sync.Mutex
	sum           int64
	last, longest int64
}

func (g *gauge) acked(at int64, n int64) {
	g.mu.Lock()
	defer g.mu.Unlock()

	g.sum += n
	g.longest = max(g.longest, at-g.last)
	g.last = max(g.last, at)
}
