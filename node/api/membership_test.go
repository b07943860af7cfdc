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
	s.rewire(func(d *Deps) { d.Cluster = &overtakenCluster{Cluster: s.Bed} })

	s.call("POST", "/v1/cluster/members", `{"id":"n3","suffrage":"voter"}`).ok(nil)
}

func TestAMemberIsMarkedOnlyIfItIsLiveAndItsOwnEntriesHoldHistory(t *testing.T) {
	s := newSurface(t)
	channel := orders()
	channel.Retention.Keep = spec.Duration(time.Hour)
	s.Put(channel)
	s.Send("orders", "a")

	last := s.Applied()
	isMarked := func(reachable bool, soleUpTo uint64) bool {
		_, until := clusterAPI{backend: s.api.backend}.historyOf(cluster.Member{Reachable: reachable, LastIndex: last, Applied: last, SoleUpTo: soleUpTo})
		return !until.IsZero()
	}

	require.True(t, isMarked(true, last))
	require.False(t, isMarked(true, last-1), "another member has the event")
	require.False(t, isMarked(false, last), "it is down")
}

// surroundedCluster knows a node that waits to be joined, and a removed one that has exited.
type surroundedCluster struct{ Cluster }

func (surroundedCluster) Outsiders() []cluster.Outsider {
	return []cluster.Outsider{{ID: "new", Health: cluster.HealthAlive}, {ID: "gone", Health: cluster.HealthLeft, Was: true}}
}

func TestAJoinCanRequireThatTheNodeIsRunning(t *testing.T) {
	s := newSurface(t)
	s.rewire(func(d *Deps) { d.Cluster = surroundedCluster{s.Bed} })

	s.call("POST", "/v1/cluster/members", `{"id":"new","if_running":true}`).ok(nil)
	s.call("POST", "/v1/cluster/members", `{"id":"gone","if_running":true}`).problem(409, "conflict")
	s.call("POST", "/v1/cluster/members", `{"id":"unheard","if_running":true}`).problem(409, "conflict")

	// A removed node can only come back this way, because it exits unless it is a member.
	s.call("POST", "/v1/cluster/members", `{"id":"gone"}`).ok(nil)
}
