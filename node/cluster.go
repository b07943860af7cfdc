package node

import (
	"context"

	"penstock/cluster"
	"penstock/internal/cores"
)

// releasingCluster is the cluster as every part of the node gets it. Each method that takes a context may wait for the
// log or for another node, so it first releases the CPU slot of that context's request. A few slow commits would
// otherwise hold all slots, and stall every heavy request.
type releasingCluster struct{ *cluster.Cluster }

func (c releasingCluster) Propose(ctx context.Context, command []byte) ([]byte, error) {
	cores.Leave(ctx)
	return c.Cluster.Propose(ctx, command)
}

func (c releasingCluster) ReadIndex(ctx context.Context) (uint64, error) {
	cores.Leave(ctx)
	return c.Cluster.ReadIndex(ctx)
}

func (c releasingCluster) TryReadIndex(ctx context.Context) (uint64, error) {
	cores.Leave(ctx)
	return c.Cluster.TryReadIndex(ctx)
}

func (c releasingCluster) Call(ctx context.Context, nodeID, method string, body []byte) ([]byte, error) {
	cores.Leave(ctx)
	return c.Cluster.Call(ctx, nodeID, method, body)
}

func (c releasingCluster) ChangeIsNoop(ctx context.Context, change, id string) (bool, error) {
	cores.Leave(ctx)
	return c.Cluster.ChangeIsNoop(ctx, change, id)
}

func (c releasingCluster) AddNonvoter(ctx context.Context, id string) error {
	cores.Leave(ctx)
	return c.Cluster.AddNonvoter(ctx, id)
}

func (c releasingCluster) Promote(ctx context.Context, id string) error {
	cores.Leave(ctx)
	return c.Cluster.Promote(ctx, id)
}

func (c releasingCluster) Demote(ctx context.Context, id string, force bool) error {
	cores.Leave(ctx)
	return c.Cluster.Demote(ctx, id, force)
}

func (c releasingCluster) Remove(ctx context.Context, id string, force bool) error {
	cores.Leave(ctx)
	return c.Cluster.Remove(ctx, id, force)
}

func (c releasingCluster) Replace(ctx context.Context, id string) error {
	cores.Leave(ctx)
	return c.Cluster.Replace(ctx, id)
}

func (c releasingCluster) Transfer(ctx context.Context) error {
	cores.Leave(ctx)
	return c.Cluster.Transfer(ctx)
}

func (c releasingCluster) TransferTo(ctx context.Context, id string) error {
	cores.Leave(ctx)
	return c.Cluster.TransferTo(ctx, id)
}

func (c releasingCluster) Drain(ctx context.Context) error {
	cores.Leave(ctx)
	return c.Cluster.Drain(ctx)
}
