package cluster

import (
	"cmp"
	"context"
	"encoding/binary"
	"fmt"
	"slices"
	"sync"
	"time"

	"github.com/hashicorp/raft"

	"penstock/cluster/fitness"
	"penstock/cluster/peer"
	"penstock/internal/loop"
)

// leaseMargin is a new leader's extra wait beyond a full owner lease. It covers drift between monotonic clocks.
const leaseMargin = 200 * time.Millisecond

// renewInterval is the time from one request for the lease to the next.
const renewInterval = 500 * time.Millisecond

// renewals keeps this node's lease renewed. lease.go explains what the lease guarantees.
//
// Each renewal waits for a heartbeat, and thus for a follower's disk. A lease therefore lasts several times renewInterval,
// so that one slow renewal does not pause the emitters.
func (c *Cluster) renewals(ctx context.Context) {
	var logging sync.WaitGroup
	defer logging.Wait()
	logging.Go(func() { c.lease.logChanges(ctx, c.logger) })

	for {
		next := time.Now().Add(renewInterval)
		leader := c.Leader()
		aboutToLead := leader == "" && c.cfg.Single
		if aboutToLead || (leader != "" && !c.renew(ctx, leader)) {
			next = time.Now().Add(catchUpPoll)
		}

		if !loop.Sleep(ctx, time.Until(next)) {
			return
		}
	}
}

// catchUpPoll is how soon a node that is behind asks for its lease again.
const catchUpPoll = 50 * time.Millisecond

// renew asks the leader once. It returns false if the node should ask again soon.
func (c *Cluster) renew(ctx context.Context, leader string) bool {
	// The lease counts from before the request. However long the response takes, it ends here before it does on the leader.
	asked := time.Now()
	granted, err := c.askLease(ctx, leader)
	if err != nil {
		c.logger.Debug("lease not renewed", "leader", leader, "error", err)
		return true
	}
	if !granted {
		return false
	}

	if c.lease.extend(asked.Add(c.cfg.LeaseTTL)) {
		c.view.changed.Fire()
	}
	return true
}

// encodeLeaseRequest encodes the body of methodLease.
//
//	request  | held u8 | applied u64 | voter id, unless it is the name |
//	response | granted u8 |     integers are little-endian
func encodeLeaseRequest(held bool, applied uint64, voter string) []byte {
	b := []byte{0}
	if held {
		b[0] = 1
	}
	b = binary.LittleEndian.AppendUint64(b, applied)
	return append(b, voter...)
}

// askLease asks the leader for the owner lease, which a node needs to run its emitters. If granted is false without an
// error, the node must wait, for example because it has not yet applied every emitter move (see serveLease).
func (c *Cluster) askLease(ctx context.Context, leader string) (granted bool, err error) {
	ctx, cancel := c.view.whileLeads(ctx, leader, c.cfg.LeaseTTL)
	defer cancel()

	applied, _ := c.replica.State.Applied()
	held := c.lease.Valid()
	request := encodeLeaseRequest(held, applied, c.replica.Identity.Get().Voter)
	var response []byte
	if leader == c.cfg.NodeID {
		response, err = c.serveLease(ctx, leader, request)
	} else {
		response, err = c.net.client.Call(ctx, peer.LaneControl, leader, methodLease, request)
	}
	if err != nil {
		return false, err
	}

	// The leader renews a held lease without checking for moves. If the lease has lapsed while the request was under way,
	// emitters may have moved, so discard the grant and ask again as a node without a lease.
	if held && !c.lease.Valid() {
		return false, nil
	}
	return len(response) == 1 && response[0] == 1, nil
}

// serveLease grants a lease. The leader first confirms its leadership with messages sent after the request arrived, and
// records the grant before it responds.
//
// A node without a valid lease must have applied every emitter move. Otherwise it could deliver for an emitter
// that has a new owner. The leader itself knows every move only once it has applied the entries of earlier terms.
func (c *Cluster) serveLease(ctx context.Context, from string, request []byte) ([]byte, error) {
	arrived := time.Now()
	if len(request) < 9 {
		return nil, fmt.Errorf("lease request of %d bytes, want at least 9", len(request))
	}
	if held := request[0]; held > 1 {
		return nil, fmt.Errorf("lease request with the unknown value %d for held", held)
	}

	t := c.view.leaderTerm()
	if t == nil {
		return nil, ErrNoLeader
	}

	// A deposed leader may not know it yet, and its successor would not wait for a lease granted now. A majority that still
	// follows this leader after the request arrived proves that no successor had been elected by then.
	for heard := t.trans.Contacts.News.Wait(); !t.heardQuorum(arrived); heard = t.trans.Contacts.News.Wait() {
		select {
		case <-heard:
		case <-t.ctx.Done():
			return nil, ErrNoLeader
		case <-ctx.Done():
			return nil, fmt.Errorf("no contact with a quorum: %w", ctx.Err())
		}
	}

	// With the log in a bucket, the only voter is its own majority, and only the Boundary knows whether it may be replaced.
	if err := c.cfg.Boundary.CheckLease(c.cfg.LeaseTTL + leaseMargin); err != nil {
		return nil, err
	}
	if t.ctx.Err() != nil {
		return nil, ErrNoLeader
	}

	voter := cmp.Or(string(request[9:]), from)
	s := seatOf(t.raft.GetConfiguration().Configuration().Servers, from)
	if len(s) == 0 {
		return nil, fmt.Errorf("%w: %s is not a member", ErrRejected, from)
	}
	if !s.mayLease(voter) {
		return nil, fmt.Errorf("%w: the voter id of %s is being replaced", ErrRejected, from)
	}

	votes := s.voter() == voter
	if !votes && !t.grants.withoutVote(from, time.Now()) {
		return []byte{0}, nil
	}

	// A node that is behind could not see a handover in time. Without a lease, its emitters move like those of a dead node.
	if c.view.assessments()[voter].Fitness == fitness.Behind {
		return []byte{0}, nil
	}

	// A node that still holds its lease cannot have lost an emitter through silence, so it need not have caught up.
	if stillHeld := request[0] == 1; !stillHeld {
		if !t.grants.mayReturn(from, time.Now()) {
			return []byte{0}, nil
		}

		// Read the index only now. Until mayReturn has cleared the node, a round may still commit a move of its emitters.
		appliedAllMoves := t.isReady() && binary.LittleEndian.Uint64(request[1:]) >= c.replica.State.OwnersIndex()
		if !appliedAllMoves {
			return []byte{0}, nil
		}
	}

	t.grants.grant(from, votes, time.Now(), c.cfg.LeaseTTL)
	return []byte{1}, nil
}

// longSilence is long enough that every emitter moves away from a node that has been silent for this time.
const longSilence = time.Hour

// OwnerNode is a node that emitters may be given to, or taken from.
type OwnerNode struct {
	ID string
	// Live means that the node may hold a lease and has reported recently. It keeps its emitters while eligible.
	Live bool
	// Silent is the time since it last got a lease or was cleared to return, or else since this leader's election.
	Silent time.Duration
	// Eligible means that the node is a live and fit voter with all needed entries, passes Config.AcceptsEmitters,
	// and is not waiting for its removal.
	Eligible bool
}

// Owners returns the leader's view of the members, and nothing on a follower. mayMove is false for one lease period
// after an election, because leases from the previous leader may still hold.
//
// Calls must not overlap, and the moves from the previous call must be committed or abandoned. A returning node
// gets its lease between two calls.
func (c *Cluster) Owners() (nodes []OwnerNode, mayMove bool) {
	t := c.view.leaderTerm()
	now := time.Now()
	if t == nil || !t.isReady() {
		return nil, false
	}

	mayMove = now.Sub(t.since) >= c.cfg.LeaseTTL+leaseMargin
	if mayMove {
		t.grants.startRound(now)
	}

	seats := seatsOf(t.raft.GetConfiguration().Configuration().Servers)
	voters := map[string]bool{}
	for _, s := range seats {
		voters[s.name()] = s[0].Suffrage == raft.Voter
	}

	// A former voter keeps its emitters until its lease expires.
	held := t.grants.outlasts(voters, now)
	for _, id := range held {
		nodes = append(nodes, OwnerNode{ID: id})
	}

	for _, s := range seats {
		id := s.name()
		if slices.Contains(held, id) {
			continue
		}

		n := OwnerNode{ID: id}
		n.Live, n.Silent = t.grants.state(id, now, t.since)
		if !n.Live && !voters[id] {
			n.Silent = longSilence // move its emitters at once, before it gets another lease
		}

		// A returning node has a lease before it reports. Until then it keeps its emitters and gets no new ones.
		r, known := c.view.reports.ofVoter(s.oldest())
		n.Live = n.Live && known && now.Sub(r.heard) < reportFresh
		n.Eligible = n.Live && voters[id] && c.mayOwn(r) && c.view.isFit(s.oldest()) && !t.leavers.has(id, now)
		nodes = append(nodes, n)
	}

	slices.SortFunc(nodes, func(a, b OwnerNode) int { return cmp.Compare(a.ID, b.ID) })
	return nodes, mayMove
}

// Lease returns this node's lease.
func (c *Cluster) Lease() Lease { return c.lease }
