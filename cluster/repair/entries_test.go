package repair

import (
	"context"
	"testing"

	"github.com/hashicorp/raft"
	"github.com/stretchr/testify/require"

	"penstock/cluster/replica"
)

type closedNode struct{ Node }

func (closedNode) Repairing() bool { return false }

type countingLog struct {
	replica.Log
	repairs int
}

func (l *countingLog) Repair([]*raft.Log) error { l.repairs++; return nil }

// Entries of a term above the stored one would make the next start take the vote for an old copy.
func TestAClosedNodeWritesNoFetchedEntries(t *testing.T) {
	log := &countingLog{}
	r := &Repairer{node: closedNode{}, replica: &replica.Replica{WAL: log}}
	ctx, cancel := context.WithCancel(t.Context())
	cancel()
	require.ErrorIs(t, r.putBack(ctx, []*raft.Log{{Index: 5, Term: 9}}, false), context.Canceled)
	require.Zero(t, log.repairs)
}
