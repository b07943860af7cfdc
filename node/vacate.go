package node

import (
	"context"
	"time"

	"penstock/cluster"
)

// nextOwners are the nodes that seem fit to take over what a node owns, as far as this one knows. None without a leader: nothing could
// be given to them.
func nextOwners(c *cluster.Cluster, from string) []string {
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

// vacating is the cluster as operators change it: a live node that is to lose its vote hands over its emitters first.
type vacating struct {
	*cluster.Cluster
	first vacancy
}

// Demote implements api.Cluster.
func (v vacating) Demote(ctx context.Context, id string, force bool) error {
	ctx, cancel := v.first.before(ctx, id, force)
	defer cancel()
	return v.Cluster.Demote(ctx, id, force)
}

// Remove implements api.Cluster.
func (v vacating) Remove(ctx context.Context, id string, force bool) error {
	ctx, cancel := v.first.before(ctx, id, force)
	defer cancel()
	return v.Cluster.Remove(ctx, id, force)
}

// vacancy makes a node that is to lose its vote own nothing.
type vacancy struct {
	members func() []cluster.Member
	// vacate moves what a node owns to the heirs, until it owns nothing or ctx ends.
	vacate func(ctx context.Context, id string, nextOwners []string)
	// limit is how long that may take; it is what the end of an emitter may take, and no request's time is cut for it.
	limit time.Duration
	// leaving is closed when this node stops, which waits for the request.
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

// before gives the ctx for the change itself, which has as much time as it would have had without this. What the leader would refuse, as
// far as this node knows, moves nothing.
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
