package node

import (
	"encoding/hex"
	"time"

	"penstock/fsm"
	"penstock/node/ingest/source"
	"penstock/plugin"
)

func (n *Node) openSources() {
	n.sources = source.New(source.Deps{
		NodeID: n.cfg.MemberID(), Machine: n.machine, Cluster: n.cluster, Lease: leaseOf(n.cluster), Ingest: n.ingest,
		Grace: emitterGrace(time.Duration(n.cfg.Drain)), Logger: n.log, Tracer: n.tracer,
		Supervise: func(info fsm.SourceInfo) source.Supervisor {
			history := n.machine.HistoryID()
			return source.Hosted{Supervisor: n.plugins.Supervise(info.Spec.Plugin, &plugin.Instance{
				Role: plugin.RoleSource, ClusterId: hex.EncodeToString(history[:]),
				Channel: info.Channel, Name: info.Name, Generation: info.ChannelIndex, Epoch: info.Epoch,
			})}
		},
	})
	n.registry.MustRegister(n.sources)
}
