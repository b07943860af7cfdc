package node

import (
	"context"
	"log/slog"
	"slices"
	"testing"

	"github.com/stretchr/testify/require"

	"penstock/cluster"
	"penstock/fsm"
	"penstock/fsm/command"
	"penstock/internal/loop"
)

// levelCluster is a cluster that commits each feature level at once.
type levelCluster struct {
	leader    bool
	members   []cluster.Member
	proposals []uint64
}

func (c *levelCluster) IsLeader() bool            { return c.leader }
func (c *levelCluster) Members() []cluster.Member { return c.members }
func (c *levelCluster) level() uint64             { return slices.Max(append([]uint64{1}, c.proposals...)) }

func (c *levelCluster) Propose(_ context.Context, b []byte) ([]byte, error) {
	proposed, err := command.Decode(b)
	if err != nil {
		return nil, err
	}
	c.proposals = append(c.proposals, proposed.(command.Feature).Level)
	return command.PlainResult{Status: command.OK}.Append(nil), nil
}

func allowing(level uint32) cluster.Member {
	return cluster.Member{Health: cluster.HealthAlive, NodeInfo: cluster.NodeInfo{FeatureMax: level}}
}

func TestFeaturesWaitForTheOldestMember(t *testing.T) {
	c := &levelCluster{}
	f := &features{level: c.level, cluster: c, log: slog.New(slog.DiscardHandler)}

	for _, step := range []struct {
		leader bool
		oldest uint32
		want   []uint64
		why    string
	}{
		{true, 0, nil, "the version of one member is unknown"},
		{false, 3, nil, "only a leader proposes"},
		{true, 2, []uint64{2}, "the level rises as far as the oldest member allows"},
		{true, 3, []uint64{2, 3}, "and further after its upgrade"},
		{true, 4, []uint64{2, 3}, "but not above the leader's own"},
	} {
		c.leader = step.leader
		c.members = []cluster.Member{allowing(3), allowing(4), allowing(step.oldest)}
		if err := f.step(t.Context()); err != nil {
			require.ErrorIs(t, err, loop.ErrIdle)
		}

		require.Equal(t, step.want, c.proposals, step.why)
	}
}

func TestStoppedMemberHoldsTheFeatureLevel(t *testing.T) {
	stopped := allowing(fsm.FeatureLevel)
	stopped.Health = cluster.HealthLeft
	require.Zero(t, commonLevel([]cluster.Member{allowing(fsm.FeatureLevel), stopped}), "it may return with an older version")
}
