package node

import (
	"context"
	"time"

	"penstock/cluster"
)

// nextOwners returns the nodes that appear able to take over the emitters of from. It returns none while
// there is no leader, because no assignment could be committed.
func nextOwners(c releasingCluster, from string) []string {
	if c.Leader() == "" {
		return nil
	}
	return nextOwnersAmong(c.Members(), from)
}

func nextOwnersAmong(members []cluster.Member, from string) (ids []string) {
	for _, m := range members {
		if m.ID != from && m.Suffrage == "voter" && m.Reachable && m.PayloadComplete && !unfitOwner(&m) {
			ids = append(ids, m.ID)
		}
	}
	return ids
}

// vacating wraps the cluster for the API, so that a live node hands over its emitters before losing its vote.
type vacating struct {
	releasingCluster
	first vacancy
}

// Demote implements api.Cluster.
func (v vacating) Demote(ctx context.Context, id string, force bool) error {
	ctx, cancel := v.first.before(ctx, id, force)
	defer cancel()
	return v.releasingCluster.Demote(ctx, id, force)
}

// Remove implements api.Cluster.
func (v vacating) Remove(ctx context.Context, id string, force bool) error {
	ctx, cancel := v.first.before(ctx, id, force)
	defer cancel()
	return v.releasingCluster.Remove(ctx, id, force)
}

// vacancy moves all emitters off a node that is about to lose its vote.
type vacancy struct {
	members func() []cluster.Member
	// vacate hands the node's emitters to nextOwners, and waits until it owns none or ctx ends.
	vacate func(ctx context.Context, id string, nextOwners []string)
	// limit bounds vacate. It is the time that an emitter may take to stop, on top of the request's timeout.
	limit time.Duration
	// leaving is closed when this node begins to stop. The stop waits for the request.
	leaving <-chan struct{}
}

func (n *Node) vacancy() vacancy {
	drain := time.Duration(n.cfg.Drain)
	return vacancy{
		members: func() []cluster.Member {
			if n.cluster.Leader() == "" {
				return nil // nothing could be moved
			}
			return n.cluster.Members()
		},
		vacate: n.placer.Vacate, limit: handoverGrace(drain) + emitterFlush(drain), leaving: n.leaving,
	}
}

// before vacates the node, unless the leader would probably reject the change. It returns the context for the
// change, with the time that ctx originally had left.
func (v vacancy) before(ctx context.Context, id string, force bool) (context.Context, context.CancelFunc) {
	end, limited := ctx.Deadline()
	members := v.members()
	to := nextOwnersAmong(members, id)
	if !limited || len(to) == 0 || !cluster.MayLoseVote(members, id, force) {
		return context.WithCancel(ctx)
	}
	left := time.Until(end)
	ctx = context.WithoutCancel(ctx)
	v.bounded(ctx, id, to)
	return context.WithTimeout(ctx, left)
}

func (v vacancy) bounded(ctx context.Context, id string, to []string) {
	ctx, cancel := context.WithTimeout(ctx, v.limit)
	defer cancel()
	go func() {
		select {
		case <-v.leaving:
			cancel()
		case <-ctx.Done():
		}
	}()
	v.vacate(ctx, id, to)
}
