package node

import (
	"context"
	"errors"
	"time"

	"penstock/cluster"
	"penstock/fsm"
	"penstock/node/audit"
)

// replaceLostVoters gives nodes that lost their disk their vote back, whenever this node leads.
func (n *Node) replaceLostVoters(ctx context.Context) {
	r := &cluster.Replacer{Cluster: n.cluster.Cluster, After: time.Duration(n.cfg.Cluster.ReplaceLost), Audit: n.auditReplacement}
	r.Run(ctx)
}

func (n *Node) auditReplacement(ctx context.Context, node, reason string, do func() error) error {
	action := audit.Action{Actor: "node " + n.cfg.Node.ID, Name: "cluster.replace", Reason: reason, Targets: []string{node}}
	var failed error
	err := n.audit.Do(ctx, action, func([16]byte) (result, detail string) {
		if failed = do(); failed != nil {
			return fsm.AuditUnknown, failed.Error() // Raft may still commit a step
		}
		return fsm.AuditSuccess, ""
	})
	return errors.Join(err, failed)
}
