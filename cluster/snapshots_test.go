package cluster

import (
	"fmt"
	"testing"
	"time"

	"github.com/hashicorp/raft"
	"github.com/stretchr/testify/require"

	"penstock/internal/testkit/bubble"
	"penstock/internal/testkit/wait"
)

func raftMembersOf(n *testNode) []raft.Server {
	return n.c.view.instance().raft.GetConfiguration().Configuration().Servers
}

// A node that has lost the end of its log has a state that is ahead of Raft. A snapshot of that state must not get the
// members that Raft knows at that moment, because the next start looks for changes only after the snapshot. Nor may the node
// wait for Raft, because on a full disk it needs the snapshot to make room for the missing entries.
func TestASnapshotNeverHasOlderMembersThanItsState(t *testing.T) {
	t.Parallel()
	for name, c := range map[string]struct{ changeBeforeState, changeAfterState bool }{
		"no change":                 {},
		"a change before the state": {changeBeforeState: true},
		"a change after the state":  {changeAfterState: true},
		"a change on either side":   {changeBeforeState: true, changeAfterState: true},
	} {
		bubble.Run(t, name, func(t *testing.T) {
			nodes := newTestNodes(t, 3)
			for _, n := range nodes {
				n.cfg.AppendBytes = 1 // one entry in each request
			}
			startAll(nodes)
			leader := awaitLeader(t, nodes...)
			victim := followerOf(nodes, leader)
			leader.propose(t, "kept")
			kept := lastIndexIn(leader.log)
			for i := range 30 {
				leader.propose(t, fmt.Sprintf("a%d", i))
			}

			if c.changeBeforeState {
				joinNode(t, newTestNode(t, "n4"), leader)
			}
			leader.propose(t, "the last command")
			_, changedAt := leader.c.replica.Peers.Configuration()
			if c.changeAfterState {
				joinNode(t, newTestNode(t, "n5"), leader)
			}
			awaitSameCommands(t, nodes...)
			time.Sleep(time.Second) // the victim learns that the last change is committed

			// Damage costs the victim the end of its log. Its disk fills up while the leader sends the entries again.
			victim.stop()
			victim.log.entries = victim.log.entries[:kept]
			makeRoom := victim.startWithRoomUpTo(kept + 5)
			wait.Until(t, 30*time.Second, func() bool { return lastIndexIn(victim.log) == kept+5 }, "the victim begins to catch up")
			require.NoError(t, victim.c.TakeSnapshot())
			makeRoom()

			taken := victim.c.replica.Snapshots.Newest()
			require.GreaterOrEqual(t, taken.ConfigurationIndex, changedAt)
			require.LessOrEqual(t, taken.ConfigurationIndex, taken.StateIndex, "the members would override those of a recovery")

			wait.Until(t, 30*time.Second, func() bool { return !victim.c.replica.InDoubt() }, "the victim catches up")
			victim.stop()
			victim.start()
			commit(t, "after the restart", nodes...)
			awaitSameCommands(t, nodes...)

			require.Equal(t, raftMembersOf(leader), raftMembersOf(victim))
		})
	}
}
