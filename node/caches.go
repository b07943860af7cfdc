package node

import (
	"context"
	"time"

	"penstock/internal/loop"
)

// trimEvery lets a busy log grow by a few megabytes between two trims.
const trimEvery = 100 * time.Millisecond

// trimCaches drops the entries that the followers and this node's emitters have passed. So the caches reach their
// limits only while a reader is behind.
func (n *Node) trimCaches(ctx context.Context) {
	for range loop.Changes(ctx, trimEvery, time.Minute, n.machine.Changed) {
		passed := n.machine.Passed(n.cfg.MemberID())
		n.reader.Uncache(passed)
		n.wal.Uncache(min(passed, n.cluster.Replicated()))
	}
}
