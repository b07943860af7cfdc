package node

import (
	"context"
	"time"

	"penstock/fsm"
	"penstock/internal/loop"
	"penstock/internal/spec"
	"penstock/node/audit"
)

// scrubEvery converts the configured interval for the cluster, where 0 selects the default.
func scrubEvery(d spec.Duration) time.Duration {
	if d == 0 {
		return -1
	}
	return time.Duration(d)
}

// act queues one of this node's own actions for the audit trail. The process log has it in any case.
func (n *Node) act(action, detail string) {
	select {
	case n.acts <- audit.Action{Actor: "node " + n.cfg.Node.ID, Name: action, Reason: detail}:
	default:
	}
}

// recordActs commits the actions queued by act. It retries each until it succeeds or ctx ends.
func (n *Node) recordActs(ctx context.Context) {
	for {
		select {
		case act := <-n.acts:
			done := func([16]byte) (result, detail string) { return fsm.AuditSuccess, act.Reason }
			for n.audit.Do(ctx, act, done) != nil {
				if !loop.Sleep(ctx, time.Second) {
					return
				}
			}
		case <-ctx.Done():
			return
		}
	}
}
