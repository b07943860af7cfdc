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

// Observer asks every node about itself again and again, and remembers the newest responses.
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

// StateAt names the hash of the whole state at an index: nodes that tell it of the same index must agree.
func StateAt(index uint64) string { return statePrefix + strconv.FormatUint(index, 10) }

// SameState asks all nodes, again and again, until they have told the hashes of their states at one and the
// same index, or ctx ends: a run that is too short for the hashes under load has something to compare all the
// same.
func (o *Observer) SameState(ctx context.Context, clients []*client.Client) error {
	told := map[string]map[string]bool{} // index -> nodes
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
					if told[k] == nil {
						told[k] = map[string]bool{}
					}
					told[k][c.Node] = true
					done = done || len(told[k]) == len(clients)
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
	if was.Hashes != nil && obs.Hashes != nil { // the ring repeats itself in each response; only what is new is kept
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

// Highest returns the highest applied index any node has shown so far: what every node gets to, and every
// reader.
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
