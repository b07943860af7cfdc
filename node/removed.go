package node

import (
	"context"
	"slices"
	"time"

	"penstock/fsm/command"
	"penstock/internal/loop"
)

const removalPoll = 250 * time.Millisecond

// recordRemovals keeps the list of removed nodes in the replicated state up to date, whenever this node leads. A change
// of the members and the command are two entries, so a new leader may have to add the second.
func (n *Node) recordRemovals(ctx context.Context) {
	loop.Every(ctx, removalPoll, n.log, "record removed nodes", func(ctx context.Context) error {
		if !n.cluster.IsLeader() {
			return loop.ErrIdle
		}
		names := n.cluster.RemovedNodes()
		want := command.RemovedNodes{Names: names[:min(len(names), command.MaxRemovedNodes)]}
		slices.Sort(want.Names)
		if slices.Equal(want.Names, n.machine.RemovedNodes()) {
			return loop.ErrIdle
		}
		_, err := command.Commit[command.PlainResult](ctx, n.cluster, want)
		return err
	})
}
