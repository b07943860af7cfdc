package telemetry

import (
	"testing"
	"time"

	"github.com/hashicorp/raft"
	"github.com/prometheus/client_golang/prometheus/testutil"
	"github.com/stretchr/testify/require"

	"penstock/cluster"
	"penstock/fsm/command"
)

// withNonvoter is a cluster at second 100 that has committed entry 12.
type withNonvoter struct {
	leads    bool
	nonvoter cluster.Member
}

func (c withNonvoter) IsLeader() bool  { return c.leads }
func (withNonvoter) Committed() uint64 { return 12 }
func (withNonvoter) Now() time.Time    { return time.Unix(100, 0) }
func (c withNonvoter) Members() []cluster.Member {
	return []cluster.Member{{ID: "n1", Suffrage: "voter"}, {ID: "n2", Suffrage: "nonvoter", Replacement: "n2@new"}, c.nonvoter}
}

func TestNonvoterLagIsTheAgeOfTheOldestMissingEntry(t *testing.T) {
	at := func(index uint64, second int64) *raft.Log {
		return &raft.Log{Index: index, Type: raft.LogCommand, Data: command.AppendEntry(nil, second*int64(time.Second), nil)}
	}
	log := raft.NewInmemStore()
	require.NoError(t, log.StoreLogs([]*raft.Log{at(10, 10), {Index: 11, Type: raft.LogNoop}, at(12, 70), at(13, 80)}))

	for name, c := range map[string]struct {
		has    uint64
		silent time.Duration
		want   float64
	}{
		"behind":                          {9, 0, 90},
		"behind an entry without a stamp": {10, 0, 30},
		"down in an idle cluster":         {12, time.Hour, 0},
		"behind the log's start":          {3, 0, 90},
		"down since before the log":       {3, time.Hour, 3600},
	} {
		member := cluster.Member{ID: "copy", Suffrage: "nonvoter", LastIndex: c.has, LastContact: c.silent}
		require.Equal(t, c.want, testutil.ToFloat64(NonvoterLag{withNonvoter{true, member}, log}), name)
		require.Zero(t, testutil.CollectAndCount(NonvoterLag{withNonvoter{false, member}, log}), "only the leader knows")
	}
}
