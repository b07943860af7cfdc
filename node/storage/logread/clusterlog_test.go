package logread

import (
	"context"
	"fmt"
	"testing"

	"github.com/hashicorp/raft"
	"github.com/stretchr/testify/require"

	"penstock/cluster"
	"penstock/internal/testkit/frozen"
)

// fromLog has an entry at each index from its value on.
type fromLog uint64

func (l fromLog) FirstIndex() (uint64, error) { return uint64(l), nil }

func (l fromLog) GetLog(index uint64, out *raft.Log) error {
	if index < uint64(l) {
		return raft.ErrLogNotFound
	}
	*out = raft.Log{Index: index, Type: raft.LogBarrier, Data: []byte{byte(index)}}
	return nil
}

type spanState struct{ State }

func (spanState) Horizon() uint64           { return 3 }
func (spanState) Applied() (uint64, uint64) { return 20, 1 }

// peers are members by the first index of their logs. 0 stands for one that is unreachable.
type peers []fromLog

func (peers) Handle(string, func(context.Context, string, []byte) ([]byte, error)) {}

func (p peers) Members() (all []cluster.Member) {
	for i, first := range p {
		all = append(all, cluster.Member{ID: fmt.Sprint(i), Reachable: first > 0})
	}
	return all
}

func (p peers) Call(ctx context.Context, id, _ string, body []byte) ([]byte, error) {
	return NewClusterLog(id, p[id[0]-'0'], spanState{}, p).Serve(ctx, "self", body)
}

func TestANodeCallsAnEntryGoneOnlyIfEveryMemberSaysSo(t *testing.T) {
	// This node's log begins at 10, and the horizon is at 3. Each other member is given by the first index of its log.
	const unreachable = 0
	read := func(index uint64, others ...fromLog) error {
		var e raft.Log
		err := NewClusterLog("self", fromLog(10), spanState{}, peers(others)).GetLog(index, &e)
		if err == nil {
			require.Equal(t, raft.Log{Index: index, Type: raft.LogBarrier, Data: []byte{byte(index)}}, e)
		}
		return err
	}

	require.NoError(t, read(10, unreachable), "its own first entry")
	require.NoError(t, read(9, unreachable, 10, 9), "the last member has it")
	require.NoError(t, read(3, 1), "at the horizon")

	require.ErrorIs(t, read(2, 1), raft.ErrLogNotFound)

	// No member that responds has entry 5, but an unreachable one might.
	require.ErrorIs(t, read(5, unreachable, 6), ErrNoResponse)
	require.ErrorIs(t, read(5, 6, unreachable), ErrNoResponse)
	require.Equal(t, &GoneError{Index: 5, First: 6}, read(5, 6, 8))
}

func TestAMemberServesNoEntryThatItHasNotApplied(t *testing.T) {
	l := NewClusterLog("self", fromLog(30), spanState{}, peers{1})
	require.NoError(t, l.GetLog(20, new(raft.Log)))
	require.ErrorContains(t, l.GetLog(21, new(raft.Log)), "not applied")
}

func TestTheClustersLogBeginsWhereTheLongestReachableOneDoes(t *testing.T) {
	for want, others := range map[uint64]peers{10: {0, 12}, 6: {0, 6, 8}} {
		first, err := NewClusterLog("self", fromLog(10), spanState{}, others).FirstIndex()
		require.NoError(t, err)
		require.Equal(t, want, first)
	}
}

func TestTheCallForAnEntryKeepsItsBytes(t *testing.T) {
	request := frozen.Read(t, "testdata/format/entry-request.bin", []byte{12, 0, 0, 0, 0, 0, 0, 0})
	response, err := NewClusterLog("self", fromLog(10), spanState{}, peers{}).Serve(t.Context(), "other", request)
	require.NoError(t, err)
	frozen.Equal(t, "testdata/format/entry-response.bin", response)
}
