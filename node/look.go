package node

import (
	"context"
	"time"

	"penstock/internal/loop"
)

const lookEvery = time.Second

// watchCheckpoint stops the node if the checkpoint file is deleted or replaced, because a restart would find
// an old state or none. The log and the cluster watch their own files.
func (n *Node) watchCheckpoint(ctx context.Context) {
	for range loop.Ticks(ctx, lookEvery) {
		if err := n.store.Look(); err != nil {
			n.fatalDisk(err)
			return
		}
	}
}
