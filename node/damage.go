package node

import (
	"context"
	"time"

	"penstock/fsm"
	"penstock/internal/spec"
	"penstock/node/audit"
)

// scrubEvery is the interval as cluster takes it, where 0 means its default.
func scrubEvery(d spec.Duration) time.Duration {
	if d == 0 {
		return -1
	}
	return time.Duration(d)
}

// act has an act of this node's own recorded: the log of the process has it in any case.
func (n *Node) act(action, detail string) {
	select {
	case n.acts <- audit.Act{Actor: "node " + n.cfg.Node.ID, Action: action, Reason: detail}:
	default:
	}
}

// recordActs gives the audit what act was told. What has happened is recorded until it is, or this node ends.
func (n *Node) recordActs(ctx context.Context) {
	for {
		select {
		case act := <-n.acts:
			done := func([16]byte) (result, detail string) { return fsm.AuditSuccess, act.Reason }
			for n.audit.Do(ctx, act, done) != nil {
				select {
				case <-time.After(time.Second):
				case <-ctx.Done():
					return
				}
			}
		case <-ctx.Done():
			return
		}
	}
}
