package cluster

import (
	"testing"

	"github.com/stretchr/testify/require"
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

// The leader holds its log for a node until that node reports a base at the snapshot's label. Copies lower the base again,
// and must neither hide that report nor count as progress.
func TestCopiedHistoryDoesNotChangeWhereAReportedLogBegins(t *testing.T) {
	r := report{Base: 200, HistoryCopy: HistoryCopy{Last: 1000}}
	r.Self.LastIndex = 1500

	require.EqualValues(t, 1000, r.baseWithoutCopies())
	require.EqualValues(t, 50, copiedPercent(r, 2000))
}
