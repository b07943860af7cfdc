package node

import (
	"context"

	"penstock/node/config"
	"penstock/node/ingest/offsets"
	"penstock/node/ingest/offsets/dynamo"
)

// OpenOffsetsTable returns the table that cfg names. It needs no running node.
func OpenOffsetsTable(ctx context.Context, cfg config.Config) (*dynamo.Table, error) {
	o := cfg.Offsets
	return dynamo.Open(ctx, dynamo.Config{Table: o.Table, ClusterName: cfg.Cluster.Name, Region: o.Region, Endpoint: o.Endpoint})
}

func (n *Node) openOffsets(ctx context.Context) (err error) {
	deps := offsets.Deps{Machine: n.machine, Cluster: n.cluster, Metrics: n.registry, Logger: n.log}
	if n.cfg.Offsets.Table != "" {
		if n.offsetsTable, err = OpenOffsetsTable(ctx, n.cfg); err != nil {
			return err
		}
		deps.Table = n.offsetsTable
	}
	n.offsets = offsets.New(deps)
	return nil
}
