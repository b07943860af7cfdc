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

// queueAction queues one of this node's own actions for the audit trail. The process log has it in any case.
func (n *Node) queueAction(name, detail string) {
	select {
	case n.actions <- audit.Action{Actor: "node " + n.cfg.Node.ID, Name: name, Reason: detail}:
	default:
	}
}

// recordActions commits the actions queued by queueAction. It retries each until it succeeds or ctx ends.
func (n *Node) recordActions(ctx context.Context) {
	for {
		select {
		case action := <-n.actions:
			done := func([16]byte) (result, detail string) { return fsm.AuditSuccess, action.Reason }
			for n.audit.Do(ctx, action, done) != nil {
				if !loop.Sleep(ctx, time.Second) {
					return
				}
			}
		case <-ctx.Done():
			return
		}
	}
}
