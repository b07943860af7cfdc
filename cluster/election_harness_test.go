package cluster

import (
	"errors"
	"sync/atomic"
	"testing"
	"time"

	"github.com/hashicorp/raft"
	"github.com/stretchr/testify/require"

	"penstock/internal/testkit/wait"
)

// electionLimit is far more than any election on fast disks takes, so a cluster that exceeds it is stuck.
const electionLimit = time.Minute

// startDroppingEntries starts the node with a switch. While that is on, the node responds to heartbeats but stores no entry.
func (n *testNode) startDroppingEntries() (drop *atomic.Bool) {
	drop = new(atomic.Bool)
	n.startWithLog(interceptedLog{Log: n.log, beforeStore: func(uint64) error {
		if drop.Load() {
			return errors.New("lost on the way")
		}
		return nil
	}})
	return drop
}

// entryDroppers holds the switches of nodes that were started with startDroppingEntries.
type entryDroppers map[*testNode]*atomic.Bool

func (d entryDroppers) dropOn(nodes ...*testNode) {
	for _, n := range nodes {
		d[n].Store(true)
	}
}

func (d entryDroppers) stopDropping() {
	for _, drop := range d {
		drop.Store(false)
	}
}

// startClusterThatDropsEntries starts size nodes, commits the command "acknowledged", and waits until the leader would allow
// a change of members.
func startClusterThatDropsEntries(t *testing.T, size int) (nodes []*testNode, leader *testNode, droppers entryDroppers) {
	nodes = newTestNodes(t, size)
	droppers = entryDroppers{}
	for _, n := range nodes {
		droppers[n] = n.startDroppingEntries()
	}

	leader = awaitLeader(t, nodes...)
	leader.propose(t, "acknowledged")
	time.Sleep(reachableAfter + reportInterval)
	return nodes, leader, droppers
}

// startPartitionableCluster starts three nodes, and waits until they have settled.
func startPartitionableCluster(t *testing.T) (nodes []*testNode, leader *testNode, links *partitions) {
	nodes = newTestNodes(t, 3)
	links = newPartitions(nodes...)
	startAll(nodes)

	leader = awaitLeader(t, nodes...)
	time.Sleep(reachableAfter + reportInterval)
	return nodes, leader, links
}

// growAndLoseTheFoundersLog starts a cluster of one, adds the other nodes, commits the command "acknowledged", and stops
// them all. It then puts the founder's log and state back to the time when it was alone.
func growAndLoseTheFoundersLog(t *testing.T, founder *testNode, others ...*testNode) {
	founder.cfg.Seeds = []string{founder.cfg.GossipAddr}
	founder.start()
	awaitLeader(t, founder).propose(t, "alone")
	lastAlone, stateAlone := lastIndexIn(founder.log), founder.sm.state

	for _, n := range others {
		joinNode(t, n, founder)
	}
	founder.propose(t, "acknowledged")
	awaitSameCommands(t, append(others, founder)...)

	for _, n := range others {
		n.stop()
	}
	founder.stop()
	require.NoError(t, founder.log.CutAt(lastAlone+1, 0))
	founder.sm = &toySM{state: stateAlone}
}

// raftHeader returns the header of a Raft request from this node.
func (n *testNode) raftHeader() raft.RPCHeader {
	return raft.RPCHeader{ProtocolVersion: raft.ProtocolVersionMax, ID: []byte(n.id), Addr: []byte(n.id)}
}

// askToTakeOver sends the request that ends a leadership transfer, as if it had been delayed until now.
func (n *testNode) askToTakeOver(to *testNode) error {
	req := &raft.TimeoutNowRequest{RPCHeader: n.raftHeader()}
	return n.c.view.instance().trans.TimeoutNow(raft.ServerID(to.id), raft.ServerAddress(to.id), req, new(raft.TimeoutNowResponse))
}

func (n *testNode) raftTerm() uint64 { return n.c.view.instance().raft.CurrentTerm() }

// requireElection waits until one of the nodes leads, and requires that it has the command "acknowledged".
func requireElection(t *testing.T, nodes ...*testNode) {
	t.Helper()
	wait.Until(t, electionLimit, func() bool { return leaderOf(nodes...) != nil }, "a majority runs, but elects nobody")

	commit(t, "after the election", nodes...)
	require.Contains(t, awaitLeader(t, nodes...).sm.commands(), "acknowledged")
}
