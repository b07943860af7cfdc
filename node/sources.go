package node

import (
	"context"
	"encoding/hex"
	"time"

	"penstock/event"
	"penstock/fsm"
	"penstock/node/ingest/source"
	"penstock/plugin"
)

func (n *Node) openSources() {
	n.sources = source.New(source.Deps{
		NodeID: n.cfg.MemberID(), Machine: n.machine, Cluster: n.cluster, Lease: leaseOf(n.cluster), Ingest: sourceIngest{n},
		Grace: emitterGrace(time.Duration(n.cfg.Drain)), Logger: n.log,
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

// sourceIngest leads to the API, which is opened after the sources but before any of them runs.
type sourceIngest struct{ node *Node }

// Limits implements source.Ingest.
func (s sourceIngest) Limits() event.Limits { return s.node.api.Limits() }

// EncodeRecords implements source.Ingest.
func (s sourceIngest) EncodeRecords(ctx context.Context, dst []byte, ch fsm.ChannelInfo, records []event.Event) ([]byte, error) {
	return s.node.api.EncodeRecords(ctx, dst, ch, records)
}
