package workload

import (
	"context"
	"errors"
	"strconv"
	"strings"
	"sync"
	"time"

	"penstock/jepsen/client"
	"penstock/jepsen/history"
)

// Observer polls the status of every node, and remembers the latest responses.
type Observer struct {
	clock history.Clock
	out   *history.Writer[history.Observation]

	mu      sync.Mutex
	newest  map[string]history.Observation
	applied uint64 // the highest of all, of any node at any time
}

// NewObserver returns an observer that appends each response to out. It is safe for concurrent use.
func NewObserver(clock history.Clock, out *history.Writer[history.Observation]) *Observer {
	return &Observer{clock: clock, out: out, newest: map[string]history.Observation{}}
}

// Follow asks one node until ctx ends.
func (o *Observer) Follow(ctx context.Context, c *client.Client, every time.Duration) {
	for ctx.Err() == nil {
		o.Note(o.Look(ctx, c))
		pause(ctx, every)
	}
}

// Look asks a node once, and records nothing.
func (o *Observer) Look(ctx context.Context, c *client.Client) history.Observation {
	ctx, cancel := context.WithTimeout(ctx, 2*time.Second)
	defer cancel()

	v, err := c.Cluster(ctx)
	obs := history.Observation{T: o.clock.Now(), Node: c.Node, Up: err == nil}
	if err != nil {
		return obs
	}

	obs.State = strings.ToLower(v.State)
	obs.Leader = v.Leader
	obs.Term = v.Term
	obs.Commit = v.Commit
	obs.Applied = v.Applied
	obs.First = v.First
	obs.Last = v.Last

	if v.StateHash.Hash != "" {
		obs.Hashes = map[string]string{StateAt(v.StateHash.Index): v.StateHash.Hash}
		for _, h := range v.Hashes {
			obs.Hashes[strconv.FormatUint(h.K, 10)] = strconv.FormatUint(h.Index, 10) + ":" + h.Hash
		}
	}
	return obs
}

const statePrefix = "at "

// StateAt returns the key for the hash of the whole state at an index. All nodes must report the same hash for it.
func StateAt(index uint64) string { return statePrefix + strconv.FormatUint(index, 10) }

// SameState polls the nodes until all have reported a state hash for the same index, or ctx ends. This gives the check
// something to compare, even in a run that is too short for the periodic hashes.
func (o *Observer) SameState(ctx context.Context, clients []*client.Client) error {
	reported := map[string]map[string]bool{} // index -> nodes
	var mu sync.Mutex
	for ; ctx.Err() == nil; pause(ctx, 100*time.Millisecond) {
		var wg sync.WaitGroup
		done := false
		for _, c := range clients {
			wg.Go(func() {
				obs := o.Look(ctx, c)
				o.Note(obs)

				mu.Lock()
				defer mu.Unlock()
				for k := range obs.Hashes {
					if !strings.HasPrefix(k, statePrefix) {
						continue
					}
					if reported[k] == nil {
						reported[k] = map[string]bool{}
					}
					reported[k][c.Node] = true
					done = done || len(reported[k]) == len(clients)
				}
			})
		}

		wg.Wait()
		if done {
			return nil
		}
	}
	return errors.New("the nodes told no hash of the same index")
}

// Note records a response.
func (o *Observer) Note(obs history.Observation) {
	o.mu.Lock()
	was := o.newest[obs.Node]
	o.newest[obs.Node] = obs
	o.applied = max(o.applied, obs.Applied)
	o.mu.Unlock()

	// Each response repeats all recent hashes, so record only the new ones.
	if was.Hashes != nil && obs.Hashes != nil {
		fresh := map[string]string{}
		for k, h := range obs.Hashes {
			if was.Hashes[k] != h {
				fresh[k] = h
			}
		}
		obs.Hashes = fresh
	}

	o.out.Append(obs)
}

// Leader returns the host that last called itself leader of the highest term, "" when none did within two
// seconds.
func (o *Observer) Leader() string {
	o.mu.Lock()
	defer o.mu.Unlock()

	var best history.Observation
	for _, obs := range o.newest {
		if obs.Up && obs.State == "leader" && obs.Term > best.Term && o.clock.Now()-obs.T < int64(2*time.Second) {
			best = obs
		}
	}
	return best.Node
}

// Highest returns the highest applied index that any node has reported. Every node and reader must eventually reach it.
func (o *Observer) Highest() uint64 {
	o.mu.Lock()
	defer o.mu.Unlock()
	return o.applied
}

// Term returns the highest term in the newest responses.
func (o *Observer) Term() (top uint64) {
	o.mu.Lock()
	defer o.mu.Unlock()
	for _, obs := range o.newest {
		top = max(top, obs.Term)
	}
	return top
}
