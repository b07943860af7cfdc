package hraft

import (
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/raft"
	"github.com/stretchr/testify/require"
)

// committingLeader is a leader whose commit index a test can raise, and which it can depose.
type committingLeader struct {
	plainNode
	commit  atomic.Uint64
	deposed atomic.Bool
}

func (n *committingLeader) LeaderCommit(uint64) (uint64, bool) {
	return n.commit.Load(), !n.deposed.Load()
}

// syncingLog is a log whose durable index a test can raise.
type syncingLog struct {
	OwnLog
	durable atomic.Uint64
}

func (l *syncingLog) Durable() uint64 { return l.durable.Load() }

// heldRequest is a request of term 2 whose only entry, at index 9, is a configuration.
type heldRequest struct {
	leader committingLeader
	log    syncingLog
	result chan error
}

// prepareConfiguration begins to send a configuration from entryTerm to the peer "b". Entry 8 is committed and durable.
func prepareConfiguration(t *testing.T, entryTerm uint64, servers ...raft.Server) *heldRequest {
	tr, _ := connectedTransports(t, NewLogStore(durableLog{}))
	h := &heldRequest{log: syncingLog{OwnLog: tr.own}, result: make(chan error, 1)}
	h.leader.commit.Store(8)
	h.log.durable.Store(8)
	tr.node, tr.own = &h.leader, &h.log

	entry := &raft.Log{Index: 9, Term: entryTerm, Type: raft.LogConfiguration, Data: raft.EncodeConfiguration(raft.Configuration{Servers: servers})}
	go func() {
		h.result <- tr.prepare("b", &raft.AppendEntriesRequest{Term: 2, PrevLogEntry: 8, Entries: []*raft.Log{entry}})
	}()
	return h
}

func (h *heldRequest) isHeld() bool {
	time.Sleep(time.Second)
	return len(h.result) == 0
}

var (
	voterA    = raft.Server{ID: "a", Suffrage: raft.Voter}
	voterB    = raft.Server{ID: "b", Suffrage: raft.Voter}
	nonvoterB = raft.Server{ID: "b", Suffrage: raft.Nonvoter}
)

func TestALeavingNodeGetsItsConfigurationOnceThatIsCommittedAndDurable(t *testing.T) {
	for name, servers := range map[string][]raft.Server{"removed": {voterA}, "demoted": {voterA, nonvoterB}} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				h := prepareConfiguration(t, 2, servers...)
				require.True(t, h.isHeld())

				h.leader.commit.Store(9)
				require.True(t, h.isHeld(), "a power cut could still take the entry from the only voter")

				h.log.durable.Store(9)
				require.NoError(t, <-h.result)
			})
		})
	}
}

func TestAHeldConfigurationIsDroppedWhenItsLeaderStepsDown(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		h := prepareConfiguration(t, 2, voterA)
		require.True(t, h.isHeld())

		h.leader.deposed.Store(true)
		require.ErrorIs(t, <-h.result, errDeposed)
	})
}

func TestAConfigurationIsNotHeldBackFromANodeThatTheCommitMayNeed(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		require.False(t, prepareConfiguration(t, 2, voterA, voterB).isHeld(), "the node is a voter")
		require.False(t, prepareConfiguration(t, 1, voterA).isHeld(), "the node may have got a vote after that term")
	})
}
