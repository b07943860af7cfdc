package cluster

import (
	"encoding/json"
	"testing"

	"github.com/stretchr/testify/require"

	"penstock/cluster/datadir"
	"penstock/cluster/replica"
	"penstock/cluster/snapshot"
)

// A joining node gets a snapshot and then copies the entries after its log's base. The reported percentage covers only
// those entries.
func TestTheProgressOfANewNodeCountsFromTheStartOfItsLog(t *testing.T) {
	const base, leadersLast = 1000, 2000
	for _, c := range []struct{ lastIndex, percent uint64 }{
		{lastIndex: 0, percent: 0},
		{lastIndex: base, percent: 0},
		{lastIndex: 1500, percent: 50},
		{lastIndex: leadersLast, percent: 99}, // Progress is shown only for a node that is not yet up to date.
	} {
		r := report{Base: base}
		r.Self.LastIndex = c.lastIndex
		require.Equal(t, c.percent, copiedPercent(r, leadersLast))
	}
}

func TestCopiedHistoryDoesNotCountAsTheProgressOfANewNode(t *testing.T) {
	r := report{Base: 200, HistoryCopy: HistoryCopy{Last: 1000}}
	r.Self.LastIndex = 1500
	require.EqualValues(t, 50, copiedPercent(r, 2000))
}

// The leader holds its log for a node until that node reports a base at the snapshot's label. The node may have lowered its
// base again before its first report.
func TestAReportWithCopiedHistoryEndsTheHoldOfASnapshotTransfer(t *testing.T) {
	b := newStoreFixture(t, t.TempDir())
	b.appendEntries(t, entrySpan{first: 1, last: 50, term: 1})
	b.sm.state = toyState{Index: 40, Term: 1, Floor: 20}
	require.NoError(t, b.takeSnapshot(t, 40))

	label, sent, err := b.store.Open(b.store.Newest().ID)
	require.NoError(t, err)
	sent.(*snapshot.Reader).Assign("n4")
	require.NoError(t, sent.Close())

	peers, err := replica.OpenPeers(datadir.On(nil, t.TempDir()), "n1", freshDir, nil, nil)
	require.NoError(t, err)
	leader := &reporter{base: &base{replica: &replica.Replica{Peers: peers, Floor: b.store.Floor}, view: &view{}}}
	leader.view.st.leaderTerm = &leaderTerm{}

	holdsAfter := func(copies HistoryCopy) bool {
		body, err := json.Marshal(report{Self: replica.Peer{ID: "n4", LastIndex: 50}, Base: 5, HistoryCopy: copies})
		require.NoError(t, err)
		_, err = leader.serve(t.Context(), "n4", body)
		require.NoError(t, err)
		return b.store.Floor.Pinned() > 0
	}

	require.True(t, holdsAfter(HistoryCopy{}), "this report is from before the installation")
	require.False(t, holdsAfter(HistoryCopy{Last: label.Index}))
}
