package node

import (
	"context"
	"fmt"
	"log/slog"
	"net/http"
	"slices"
	"testing"

	"github.com/stretchr/testify/require"

	"penstock/cluster"
	"penstock/fsm"
	"penstock/fsm/command"
	"penstock/internal/loop"
	"penstock/internal/testkit/bubble"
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

// Otherwise the first requests to a new cluster could be refused a feature, or get the rules of an earlier release.
func TestANewClusterHasItsFeatureLevelAsSoonAsItIsReady(t *testing.T) {
	for pin, want := range map[int]uint64{0: fsm.FeatureLevel, 1: 1} {
		bubble.Run(t, fmt.Sprint("max_feature_level ", pin), func(t *testing.T) {
			cfg := single(t)
			cfg.Cluster.MaxFeatureLevel = pin
			r := start(t, cfg)

			_, status := r.do(http.MethodGet, "/v1/cluster", "")
			require.EqualValues(t, want, status["feature_level"])

			r.stop()
			require.NoError(t, r.wait())
			require.NotContains(t, r.log.String(), "feature level raised", "the first entry has the level")
		})
	}
}

func TestStoppedMemberHoldsTheFeatureLevel(t *testing.T) {
	stopped := allowing(fsm.FeatureLevel)
	stopped.Health = cluster.HealthLeft
	require.Zero(t, commonLevel([]cluster.Member{allowing(fsm.FeatureLevel), stopped}), "it may return with an older version")
}
