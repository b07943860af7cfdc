package diagnose

import (
	"context"
	"log/slog"
	"maps"
	"slices"
	"sync"
	"time"

	"penstock/cluster"
	"penstock/cluster/peer"
	"penstock/fsm"
	"penstock/internal/loop"
)

// The same log must give the same state on every node (I4). So each node regularly asks all members for the hashes of their
// states, and compares every two of them (docs/internals/design/retention.md#state-hash). It reports what it finds, and stops nothing but the
// reliance on such a member's history.

const hashesMethod peer.Method[struct{}, stateHashes] = "node.hashes"

const (
	compareInterval = 10 * time.Second
	quickRounds     = 30 // after a start, at most

	// stillFor is how long a node's index must stand still before it hashes its present state. That stops the state machine
	// until all changed rows are hashed, and would be in vain under load, where two nodes are seldom at the same index.
	stillFor = 200 * time.Millisecond
)

// stateHashes are the hashes by which one node's state can be compared.
type stateHashes struct {
	Periodic []fsm.PeriodicHash `json:"periodic,omitempty"` // ascending
	// Present is zero unless the node's index stands still. A quiet cluster may take weeks to reach the next periodic hash.
	Present stateHash `json:"present,omitzero"`

	// Differences are those that the node remembers, for a caller that has just started.
	Differences []comparison `json:"differences,omitempty"`
}

// stateHash is the hash of a state that includes the entries up to Index.
type stateHash struct {
	Index uint64 `json:"index"`
	Hash  string `json:"hash"`
}

func (s *Service) hashesHere(ctx context.Context, _ struct{}) (stateHashes, error) {
	before, _ := s.deps.Machine.Applied()
	if !loop.Sleep(ctx, stillFor) {
		return stateHashes{}, ctx.Err()
	}

	var hashes stateHashes
	if after, _ := s.deps.Machine.Applied(); after == before {
		// An entry may still arrive, so only the index that comes with the hash counts.
		hashes.Present.Index, hashes.Present.Hash, _ = s.deps.Machine.StateHash()
	}
	hashes.Periodic = s.deps.Machine.Hashes()
	hashes.Differences = s.differences.all()
	return hashes, nil
}

// compareStates compares the members' states until ctx ends.
func (s *Service) compareStates(ctx context.Context) {
	// The first rounds come quickly, so that this node has inherited the differences before a rolling restart reaches the next.
	for round := 0; ; round++ {
		pause := compareInterval
		if round < quickRounds && !s.differences.hasInherited() {
			pause = time.Second
		}
		if !loop.Sleep(ctx, pause) {
			return
		}

		var responses map[string]stateHashes
		if len(s.deps.Cluster.Members()) > 1 {
			responses = callAll(ctx, s, hashesMethod, struct{}{})
		}
		s.differences.update(s.deps.Cluster.Members(), responses, s.deps.Logger)
	}
}

// pair has the voter ids of two members, in ascending order. A member whose disk is replaced gets a new voter id, and so
// leaves its differences behind.
type pair [2]string

func pairOf(a, b string) pair { return pair{min(a, b), max(a, b)} }

// other returns the second member of the pair, if id is one of the two.
func (p pair) other(id string) (string, bool) {
	if p[0] == id {
		return p[1], true
	}
	return p[0], p[1] == id
}

// comparison has the hashes of two members for one point of the log.
type comparison struct {
	Members pair         `json:"members"`
	Hashes  [2]stateHash `json:"hashes"`
}

// agrees also compares the indexes, which differ for one periodic hash if a node has missed the entry before it.
func (c comparison) agrees() bool { return c.Hashes[0] == c.Hashes[1] }

func (c comparison) index() uint64 { return min(c.Hashes[0].Index, c.Hashes[1].Index) }

// latestInCommon returns the hashes of the latest point of the log for which both nodes have one. Earlier points need no
// comparison, because a state includes its earlier periodic hashes.
func latestInCommon(a, b stateHashes) (_ [2]stateHash, ok bool) {
	if a.Present.Index > 0 && a.Present.Index == b.Present.Index {
		return [2]stateHash{a.Present, b.Present}, true
	}

	for _, ofA := range slices.Backward(a.Periodic) {
		if i := slices.IndexFunc(b.Periodic, func(h fsm.PeriodicHash) bool { return h.K == ofA.K }); i >= 0 {
			ofB := b.Periodic[i]
			return [2]stateHash{{ofA.Index, ofA.Hash}, {ofB.Index, ofB.Hash}}, true
		}
	}
	return [2]stateHash{}, false
}

// compareAll compares every two members that have responded and have a point in common. responses is by node id.
func compareAll(members []cluster.Member, responses map[string]stateHashes) (all []comparison) {
	for _, a := range members {
		for _, b := range members {
			if a.VoterID >= b.VoterID {
				continue
			}
			if hashes, ok := latestInCommon(responses[a.ID], responses[b.ID]); ok {
				all = append(all, comparison{pair{a.VoterID, b.VoterID}, hashes})
			}
		}
	}
	return all
}

// differences remembers which members have different states. It must remember them, because a node that differs is usually
// stopped next, and because the hashes that showed a difference on a quiet cluster are gone with the next entry.
// It is safe for concurrent use.
type differences struct {
	mu        sync.Mutex
	byPair    map[pair]comparison
	found     uint64 // since the start
	inherited bool   // it has taken over what another member remembered
}

// update takes the responses of one round, and logs the differences that begin and end.
func (d *differences) update(members []cluster.Member, responses map[string]stateHashes, logger *slog.Logger) {
	d.mu.Lock()
	defer d.mu.Unlock()

	logged := maps.Clone(d.byPair)
	d.inherit(responses)

	before := maps.Clone(d.byPair)
	compared := compareAll(members, responses)

	// A difference ends once its members agree at the same point or a later one, or when one of them has left.
	for _, c := range compared {
		if old, differed := before[c.Members]; differed && c.agrees() && c.index() >= old.index() {
			d.forgetOutdated(c.Members, before)
		}
	}
	maps.DeleteFunc(d.byPair, func(p pair, _ comparison) bool { return !bothAreMembers(members, p) })

	// The first comparison that showed a difference is kept, because it is the closest to the cause.
	for _, c := range compared {
		if _, known := d.byPair[c.Members]; !known && !c.agrees() {
			d.byPair[c.Members] = c
		}
	}
	for _, c := range compared {
		if c.agrees() {
			d.shareDifferences(c)
		}
	}

	d.logChanges(logged, logger)
}

// inherit takes over the differences that the other members remember, because a node that has just started can't compare
// itself with one that is stopped. It does so only once, or two nodes could keep reminding each other of one that has ended.
func (d *differences) inherit(responses map[string]stateHashes) {
	const withOwn = 2
	if d.inherited || len(responses) < withOwn {
		return
	}

	d.inherited = true
	for _, response := range responses {
		for _, c := range response.Differences {
			d.byPair[c.Members] = c
		}
	}
}

func (d *differences) hasInherited() bool {
	d.mu.Lock()
	defer d.mu.Unlock()
	return d.inherited
}

// forgetOutdated takes two members that differed before and agree now. One of them has taken over the other's state, but nobody
// can tell which. So a third member is still known to differ from them only if it differed from both.
func (d *differences) forgetOutdated(reconciled pair, before map[pair]comparison) {
	for side, id := range reconciled {
		twin := reconciled[1-side]
		maps.DeleteFunc(d.byPair, func(p pair, _ comparison) bool {
			third, involved := p.other(id)
			_, differedFromBoth := before[pairOf(twin, third)]
			return involved && !differedFromBoth
		})
	}
}

func bothAreMembers(members []cluster.Member, p pair) bool {
	isMember := func(id string) bool {
		return slices.ContainsFunc(members, func(m cluster.Member) bool { return m.VoterID == id })
	}
	return isMember(p[0]) && isMember(p[1])
}

// shareDifferences gives each of two members that agree the earlier differences of the other. That is how a member that was
// added after a node was stopped counts towards the majority from which that node differs.
func (d *differences) shareDifferences(agreed comparison) {
	for _, known := range slices.Collect(maps.Values(d.byPair)) {
		if known.index() > agreed.index() {
			continue
		}

		for side, id := range known.Members {
			twin, isOneOfThem := agreed.Members.other(id)
			third := known.Members[1-side]
			if _, exists := d.byPair[pairOf(twin, third)]; !isOneOfThem || exists {
				continue
			}

			shared := comparison{pair{twin, third}, [2]stateHash{known.Hashes[side], known.Hashes[1-side]}}
			if twin > third {
				slices.Reverse(shared.Members[:])
				slices.Reverse(shared.Hashes[:])
			}
			d.byPair[shared.Members] = shared
		}
	}
}

// logChanges leaves a record that outlasts the finding, which also ends if a wrong state spreads through a snapshot.
func (d *differences) logChanges(before map[pair]comparison, logger *slog.Logger) {
	for p, c := range d.byPair {
		if _, known := before[p]; known {
			continue
		}

		d.found++
		logger.Error("two nodes have different states",
			"first", peer.NameOf(p[0]), "first_index", c.Hashes[0].Index, "first_hash", c.Hashes[0].Hash,
			"second", peer.NameOf(p[1]), "second_index", c.Hashes[1].Index, "second_hash", c.Hashes[1].Hash)
	}

	if len(before) > 0 && len(d.byPair) == 0 {
		logger.Info("no two members are known to have different states any more")
	}
}

func (d *differences) all() []comparison {
	d.mu.Lock()
	defer d.mu.Unlock()
	return slices.Collect(maps.Values(d.byPair))
}

// Informed reports whether this node has heard which differences the others remember, or has nobody to ask.
func (s *Service) Informed() bool {
	return s.differences.hasInherited() || len(s.deps.Cluster.Members()) == 1
}

// Trusts reports whether this node may rely on a member's log. That is not so if the member differs from this node, or from
// a third one that this node doesn't differ from. Until this node has heard what the others remember, it trusts nobody.
func (s *Service) Trusts(m cluster.Member) bool {
	members := s.deps.Cluster.Members()
	self := slices.IndexFunc(members, func(own cluster.Member) bool { return own.ID == s.deps.NodeID })
	return self >= 0 && s.differences.trusts(members[self].VoterID, m.VoterID)
}

func (d *differences) trusts(self, member string) bool {
	d.mu.Lock()
	defer d.mu.Unlock()

	for p := range d.byPair {
		third, involved := p.other(member)
		if _, differsFromBoth := d.byPair[pairOf(self, third)]; involved && !differsFromBoth {
			return false
		}
	}
	return d.inherited
}

// Differences returns from how many members' states that of a voter id is known to differ.
func (s *Service) Differences(voterID string) (count int) {
	for _, c := range s.differences.all() {
		if _, involved := c.Members.other(voterID); involved {
			count++
		}
	}
	return count
}

func (d *differences) total() uint64 {
	d.mu.Lock()
	defer d.mu.Unlock()
	return d.found
}
