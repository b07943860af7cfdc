package api

import (
	"context"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"penstock/cluster"
	"penstock/internal/spec"
)

// overtakenCluster is a cluster in which another request makes a new node a voter, just before this request's join.
type overtakenCluster struct {
	Cluster
	isVoter bool
}

func (c *overtakenCluster) AddNonvoter(context.Context, string) error {
	c.isVoter = true
	return cluster.ErrRejected
}

func (c *overtakenCluster) Promote(context.Context, string) error {
	if !c.isVoter {
		return cluster.ErrNoSuchMember
	}
	return nil
}

func TestTheSlowerOfTwoRequestsForANewVoterSucceedsToo(t *testing.T) {
	s := newSurface(t)
	s.api.deps.Cluster = &overtakenCluster{Cluster: s.Bed}

	s.call("POST", "/v1/cluster/members", `{"id":"n3","suffrage":"voter"}`).ok(nil)
}

func TestAMemberThatIsStillCopyingIsNoSecondHolderOfTheHistory(t *testing.T) {
	s := newSurface(t)
	channel := orders()
	channel.Retention.Keep = spec.Duration(time.Hour)
	s.Put(channel)
	s.Send("orders", "a")

	last := s.Applied()
	holder := cluster.Member{ID: "n1", Reachable: true, LastIndex: last, Applied: last, PayloadComplete: true}
	isSoleHolderBeside := func(other cluster.Member) bool {
		other.ID, other.Reachable = "n2", true
		_, until := clusterAPI{s.api.backend}.historyOf(holder, []cluster.Member{holder, other})
		return !until.IsZero()
	}

	require.True(t, isSoleHolderBeside(cluster.Member{PayloadComplete: true}), "n2 has received nothing")
	require.True(t, isSoleHolderBeside(cluster.Member{LastIndex: 1, Applied: 1}), "n2 is installing a snapshot")
	require.False(t, isSoleHolderBeside(holder), "n2 has everything")
}
