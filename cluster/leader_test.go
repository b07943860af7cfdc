package cluster

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"slices"
	"strconv"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/hashicorp/raft"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"penstock/cluster/datadir"
	"penstock/cluster/hraft"
	"penstock/cluster/peer"
	"penstock/internal/testkit/bubble"
	"penstock/internal/testkit/wait"
)

// A leader that gets a heartbeat of a higher term just before an Apply must not write an entry in that term, which it
// never won. With the library's own transport it does (hashicorp/raft#695).
func TestHeartbeatOfAHigherTermNeverStampsAnEntry(t *testing.T) {
	t.Parallel()
	bubble.Test(t, func(t *testing.T) {
		n := newTestNode(t, "n1")
		n.cfg.Single = true
		n.start()

		for round := range 10 {
			awaitLeader(t, n)
			in := n.c.view.instance()
			term := in.raft.CurrentTerm()

			// An invented node n2 sends a heartbeat of the next term.
			stream := hraft.NewStreamLayer("n2", func(ctx context.Context, node string) (net.Conn, error) {
				return n.c.net.endpoint.Dial(ctx, n.c.net.raftAddr, peer.Header{Kind: peer.KindRaft, Cluster: n.c.replica.ClusterID(), From: "n2", To: "n1"})
			})
			fake := raft.NewNetworkTransport(stream, 1, 10*time.Second, io.Discard)
			var resp raft.AppendEntriesResponse
			err := fake.AppendEntries("n1", "n1", &raft.AppendEntriesRequest{
				RPCHeader: raft.RPCHeader{ProtocolVersion: 3, ID: []byte("n2"), Addr: []byte("n2")},
				Term:      term + 1,
			}, &resp)
			require.NoError(t, err)

			future := in.raft.Apply(toyAppendEntry(nil, n.c.Now().UnixNano(), [][]byte{fmt.Append(nil, "r", round)}), time.Second)
			_ = await(within(t, 5*time.Second), future)
			fake.CloseStreams()
			require.NoError(t, fake.Close())

			last, _ := n.log.LastIndex()
			for i := uint64(1); i <= last; i++ {
				var e raft.Log
				require.NoError(t, n.log.GetLog(i, &e))
				require.NotEqual(t, term+1, e.Term, "round %d: entry %d has a term that no node won", round, i)
			}
		}
	})
}

// Without a quorum every request gets its response in time, and none is a success.
func TestWithoutAQuorumEveryProposalEndsInTime(t *testing.T) {
	t.Parallel()
	bubble.Test(t, func(t *testing.T) {
		nodes := newTestNodes(t, 3)
		for _, n := range nodes {
			n.cfg.LeaderWait = 500 * time.Millisecond
		}
		startAll(nodes)
		leader := awaitLeader(t, nodes...)
		leader.propose(t, "a")
		awaitSameCommands(t, nodes...)

		followers := otherNodes(nodes, leader)
		alone := followers[0]
		followers[1].stop()
		leader.stop()

		for range 5 {
			began := time.Now()
			_, err := alone.c.Propose(within(t, 2*time.Second), []byte("x"))
			var pe *ProposeError
			require.ErrorAs(t, err, &pe)
			require.Less(t, time.Since(began), 2500*time.Millisecond)
		}

		_, err := alone.c.ReadIndex(within(t, 300*time.Millisecond))
		require.Error(t, err)
		require.Zero(t, alone.c.inFlight.Used())
	})
}

// Every proposal to an isolated leader fails, with the outcome Unknown or NotCommitted. One that was reported as
// NotCommitted must not appear after the partition has healed.
func TestIsolatedLeaderReportsUnknownOrNotCommitted(t *testing.T) {
	t.Parallel()
	bubble.Test(t, func(t *testing.T) {
		nodes := newTestNodes(t, 3)
		startAll(nodes)
		leader := awaitLeader(t, nodes...)
		leader.propose(t, "a")

		// The proposals are spread over a second, so that they meet the leader at different stages of its isolation.
		leader.isolate(nodes...)
		var mustNotAppear sync.Map
		var wg sync.WaitGroup
		for i := range 20 {
			wg.Go(func() {
				time.Sleep(time.Duration(i) * 50 * time.Millisecond)
				_, err := leader.c.Propose(within(t, time.Second), fmt.Append(nil, "cut", i))
				var pe *ProposeError
				if !assert.ErrorAs(t, err, &pe, "proposal %d", i) {
					return
				}

				if pe.Outcome == NotCommitted {
					mustNotAppear.Store(fmt.Sprint("cut", i), true)
				} else {
					assert.Equal(t, Unknown, pe.Outcome, "proposal %d", i)
				}
			})
		}
		wg.Wait()

		reconnect(nodes...)
		awaitLeader(t, nodes...).propose(t, "b")
		awaitSameCommands(t, nodes...)

		for _, command := range leader.sm.commands() {
			_, bad := mustNotAppear.Load(command)
			require.False(t, bad, "%s was said to be certainly not committed", command)
		}
	})
}

// reconnect undoes isolate.
func reconnect(nodes ...*testNode) {
	for _, n := range nodes {
		if n.c != nil {
			n.c.net.blocked.Store(nil)
		}
	}
}

// isolate cuts every link between n and the other nodes, in both directions.
func (n *testNode) isolate(nodes ...*testNode) {
	all := func(string) bool { return true }
	one := func(peer string) bool { return peer == n.id }
	for _, m := range nodes {
		if m.c == nil {
			continue
		}

		f := one
		if m == n {
			f = all
		}
		m.c.net.blocked.Store(&f)

		// A connection that has already been admitted can be dropped only after its handshake.
		time.Sleep(5 * time.Millisecond)
		for _, other := range nodes {
			if other != m && (m == n || other == n) {
				m.c.net.moved(other.id)
				m.c.net.raftPort.Drop(other.id)
			}
		}
	}
}

// An isolated node returns without changing the leader or the term. No write takes half a second longer than the
// slowest one during the isolation.
func TestReturningNodeDoesNotUnseatTheLeader(t *testing.T) {
	t.Parallel()
	bubble.Test(t, func(t *testing.T) {
		nodes := newTestNodes(t, 3)
		startAll(nodes)
		leader := awaitLeader(t, nodes...)

		// Forty writes take two seconds, in which the isolated node starts elections that it cannot win.
		cut := followerOf(nodes, leader)
		cut.isolate(nodes...)
		away := slowestWrite(t, leader, "away", 40)
		term := leader.c.Status().Term

		reconnect(nodes...)
		back := slowestWrite(t, leader, "back", 20)
		require.Less(t, back, away+500*time.Millisecond, "write gap")

		awaitSameCommands(t, nodes...)
		require.True(t, leader.c.IsLeader())
		require.Equal(t, term, leader.c.Status().Term)
	})
}

// slowestWrite writes n times, 50 ms apart, and returns the longest latency.
func slowestWrite(t *testing.T, n *testNode, name string, times int) (slowest time.Duration) {
	t.Helper()
	for i := range times {
		began := time.Now()
		n.propose(t, fmt.Sprint(name, i))
		slowest = max(slowest, time.Since(began))
		time.Sleep(50 * time.Millisecond)
	}
	return slowest
}

// Clients write to every node during forced leader changes. Acknowledged writes are present, and writes reported
// as not committed are absent. Every other outcome is reported as unknown.
func TestOutcomesHoldThroughLeaderChanges(t *testing.T) {
	t.Parallel()
	bubble.Test(t, func(t *testing.T) {
		nodes := newTestNodes(t, 3)
		startAll(nodes)
		awaitLeader(t, nodes...)

		// Three writers on each node record the outcome of every command.
		var acked, rejected sync.Map
		var acks atomic.Int64
		var stop atomic.Bool
		var wg sync.WaitGroup
		for _, n := range nodes {
			c := n.c // A restart replaces n.c, but the writers keep the old one.
			for w := range 3 {
				wg.Go(func() {
					for i := 0; !stop.Load(); i++ {
						command := n.id + "." + strconv.Itoa(w) + "." + strconv.Itoa(i)
						ctx, cancel := context.WithTimeout(context.Background(), 2*time.Second)
						_, err := c.Propose(ctx, []byte(command))
						cancel()
						var pe *ProposeError
						switch {
						case err == nil:
							acked.Store(command, true)
							acks.Add(1)
						case errors.As(err, &pe) && pe.Outcome == NotCommitted:
							rejected.Store(command, true)
							if pe.Reason == ReasonShutdown {
								return
							}
						}
						pause()
					}
				})
			}
		}

		// The leader hands over, is cut off, or restarts, in turn.
		handedOver := 0
		for i := range 6 {
			time.Sleep(150 * time.Millisecond)
			leader := awaitLeader(t, nodes...)
			switch i % 3 {
			case 0:
				if leader.c.Transfer(within(t, 5*time.Second)) == nil {
					handedOver++
				}
			case 1:
				leader.isolate(nodes...)
				time.Sleep(700 * time.Millisecond)
				reconnect(nodes...)
			case 2:
				if i == 2 { // Restart only once, because the node's writers end with it.
					leader.stop()
					leader.start()
				}
			}
		}

		stop.Store(true)
		wg.Wait()
		require.Positive(t, handedOver)
		awaitLeader(t, nodes...).propose(t, "end")
		awaitSameCommands(t, nodes...)

		commands := nodes[0].sm.commands()
		seen := map[string]int{}
		for _, c := range commands {
			seen[c]++
		}

		acked.Range(func(k, _ any) bool {
			require.Equal(t, 1, seen[k.(string)], "acked %v", k)
			return true
		})
		rejected.Range(func(k, _ any) bool {
			require.Zero(t, seen[k.(string)], "%v was reported as not committed", k)
			return true
		})
		require.Greater(t, acks.Load(), int64(50))
		requireSameLog(t, nodes[0].log, nodes[1].log, 1)
	})
}

// If the leader dies after a follower has forwarded a proposal to it, the follower cannot know whether the proposal was
// committed, and reports the outcome Unknown.
func TestLeaderLostAfterTheSendIsUnknown(t *testing.T) {
	t.Parallel()
	bubble.Test(t, func(t *testing.T) {
		nodes := newTestNodes(t, 3)
		startAll(nodes)
		leader := awaitLeader(t, nodes...)
		follower := followerOf(nodes, leader)
		wait.Until(t, 3*time.Second, func() bool { return follower.c.Leader() == leader.id }, "the follower knows the leader")
		follower.propose(t, "a")

		// The leader's disk hangs, so the proposal stays there.
		resume := leader.hangDisk()
		out := make(chan error, 1)
		go func() {
			_, err := follower.c.Propose(within(t, 5*time.Second), []byte("in its hands"))
			out <- err
		}()
		time.Sleep(100 * time.Millisecond)

		// The leader's connections break, as if it had been killed.
		leader.c.net.raftPort.Close()
		err := <-out
		var pe *ProposeError
		require.ErrorAs(t, err, &pe)
		require.Equal(t, Unknown, pe.Outcome)
		require.Equal(t, ReasonConnection, pe.Reason)
		resume()
	})
}

func TestWritesResumeWithinThreeSecondsOfALeadersCrash(t *testing.T) {
	t.Parallel()
	bubble.Test(t, func(t *testing.T) {
		nodes := newTestNodes(t, 3)
		startAll(nodes)
		commit(t, "before", nodes...)
		awaitSameCommands(t, nodes...)

		leader := awaitLeader(t, nodes...)
		crashed := time.Now()
		leader.isolate(nodes...) // A clean stop would tell the others.
		commit(t, "after", otherNodes(nodes, leader)...)
		require.Less(t, time.Since(crashed), 3*time.Second)
	})
}

func TestWritesResumeWithinTwoSecondsOfAPlannedChangeOfLeader(t *testing.T) {
	t.Parallel()
	for name, change := range map[string]func(context.Context, *testNode) error{
		"transfer": func(ctx context.Context, leader *testNode) error { return leader.c.Transfer(ctx) },
		"removal":  func(ctx context.Context, leader *testNode) error { return leader.remove(ctx, leader.id, withForce) },
	} {
		bubble.Run(t, name, func(t *testing.T) {
			nodes := newTestNodes(t, 3)
			startAll(nodes)
			commit(t, "before", nodes...)
			time.Sleep(10 * time.Second) // the leader hears that all voters are healthy

			leader := awaitLeader(t, nodes...)
			began := time.Now()
			require.NoError(t, change(within(t, 10*time.Second), leader))
			commit(t, "after", otherNodes(nodes, leader)...)
			require.Less(t, time.Since(began), 2*time.Second)
		})
	}
}

// A leader whose disk hangs stops sending heartbeats, so the others elect a new one. It also loses its lease to deliver
// events.
func TestLeaderWithAHangingWriteIsReplaced(t *testing.T) {
	t.Parallel()
	bubble.Test(t, func(t *testing.T) {
		nodes := newTestNodes(t, 3)
		startAll(nodes)
		leader := awaitLeader(t, nodes...)
		leader.propose(t, "a")
		wait.Until(t, 3*time.Second, leader.c.Lease().Valid, "the leader has a lease")

		resume := leader.hangDisk()
		go leader.c.Propose(within(t, 3*time.Second), []byte("stuck"))

		others := otherNodes(nodes, leader)
		began := time.Now()
		next := awaitLeader(t, others...)
		next.propose(t, "b")

		// Leave time for a second round of the election, whose timeout may have doubled.
		require.Less(t, time.Since(began), 6*time.Second)

		lost := leader.c.Lease().Lost()
		select {
		case <-lost:
		case <-time.After(3 * time.Second):
			require.Fail(t, "the lease of the silent leader goes on")
		}

		resume()
		awaitSameCommands(t, nodes...)
	})
}

func TestReadIndexSeesEveryCommittedWrite(t *testing.T) {
	t.Parallel()
	bubble.Test(t, func(t *testing.T) {
		nodes := newTestNodes(t, 3)
		startAll(nodes)
		awaitLeader(t, nodes...)

		for i := range 20 {
			writer, reader := nodes[i%3], nodes[(i+1)%3]
			command := fmt.Sprint("w", i)
			writer.propose(t, command)

			index, err := reader.c.ReadIndex(within(t, 5*time.Second))
			require.NoError(t, err)

			applied, _ := reader.sm.Applied()
			require.GreaterOrEqual(t, applied, index)
			require.Contains(t, reader.sm.commands(), command)
		}
	})
}

// Drain prepares a node for shutdown. A leader hands over at once, and later proposals to it fail as NotCommitted.
func TestDrainHandsOverAndRejectsProposals(t *testing.T) {
	t.Parallel()
	bubble.Test(t, func(t *testing.T) {
		nodes := newTestNodes(t, 3)
		startAll(nodes)
		leader := awaitLeader(t, nodes...)
		leader.propose(t, "a")
		awaitSameCommands(t, nodes...)

		require.NoError(t, leader.c.Drain(within(t, 5*time.Second)))
		others := otherNodes(nodes, leader)
		began := time.Now()
		awaitLeader(t, others...).propose(t, "b")
		require.Less(t, time.Since(began), 2*time.Second)

		_, err := leader.c.Propose(within(t, time.Second), []byte("c"))
		var pe *ProposeError
		require.ErrorAs(t, err, &pe)
		require.Equal(t, NotCommitted, pe.Outcome)
		require.Equal(t, ReasonShutdown, pe.Reason)
	})
}

func TestFailedApplyEndsTheProcess(t *testing.T) {
	t.Parallel()
	bubble.Test(t, func(t *testing.T) {
		n := newTestNode(t, "n1")
		n.cfg.Single = true
		n.start()
		awaitLeader(t, n)

		// The toy state machine fails on this command.
		_, err := n.c.Propose(within(t, 2*time.Second), []byte("poison"))
		var pe *ProposeError
		require.ErrorAs(t, err, &pe)
		require.Equal(t, Unknown, pe.Outcome)
		n.requireExit(time.Second, datadir.ExitFailed)
	})
}

// A node delivers events only while it holds a lease from the leader, and Owners lists the nodes that can be given such
// work. A new leader may not move work until its predecessor's leases have expired. After that, the list follows a node
// that is cut off and returns.
func TestOwnersWaitAFullLeaseAfterAnElection(t *testing.T) {
	t.Parallel()
	bubble.Test(t, func(t *testing.T) {
		nodes := newTestNodes(t, 3)
		startAll(nodes)
		leader := awaitLeader(t, nodes...)

		_, ok := leader.c.Owners()
		require.False(t, ok, "a new leader does not know the lease holders")

		wait.Until(t, 5*time.Second, func() bool {
			_, ok := leader.c.Owners()
			return ok
		}, "the leader knows the lease holders")
		wait.Until(t, 5*time.Second, func() bool {
			owners, _ := leader.c.Owners()
			return len(owners) == 3 && !slices.ContainsFunc(owners, func(o OwnerNode) bool { return !o.Live || !o.Eligible || o.Silent > 2*time.Second })
		}, "all three live and eligible")

		for _, n := range nodes {
			wait.Until(t, time.Second, n.c.Lease().Valid, "each node receives its lease")
		}
		victim := followerOf(nodes, leader)
		_, ok = victim.c.Owners()
		require.False(t, ok, "only the leader knows the lease holders")

		lost := victim.c.Lease().Lost()
		victim.isolate(nodes...)
		<-lost
		owners, ok := leader.c.Owners()
		require.True(t, ok)
		for _, o := range owners {
			// The leader may still count a lease that its holder has given up, but never the other way round.
			if o.ID == victim.id && o.Live {
				require.False(t, victim.c.Lease().Valid())
			}
		}

		wait.Until(t, 3*time.Second, func() bool {
			owners, _ := leader.c.Owners()
			return slices.ContainsFunc(owners, func(o OwnerNode) bool { return o.ID == victim.id && !o.Live && o.Silent >= 2*time.Second })
		}, "the leader sees that the isolated node is silent")

		reconnect(nodes...)
		wait.Until(t, 5*time.Second, func() bool {
			// Each call starts a round of placement, and a node regains its lease only after one.
			leader.c.Owners()
			return victim.c.Lease().Valid()
		}, "the node gets its lease back")
	})
}

// A new leader has not heard from any node yet. It must not take them for dead and reject a change.
func TestANewLeaderWaitsForTheVotersBeforeItJudgesAChange(t *testing.T) {
	t.Parallel()
	bubble.Test(t, func(t *testing.T) {
		nodes, leader := startStableCluster(t, 3)

		// This stands for a term that has just begun, in which no voter has responded yet.
		now := leader.c.view.leaderTerm()
		next := &leaderTerm{base: now.base, self: now.self, term: now.term + 1, since: time.Now(), raft: now.raft, trans: now.trans}
		remove := memberChange{Op: opRemove, ID: followerOf(nodes, leader).id, Force: true}
		servers := now.raft.GetConfiguration().Configuration().Servers

		require.ErrorIs(t, next.allowed(servers, remove), ErrNoLeader, "the caller is told to retry")

		next.since = time.Now().Add(-reachableAfter)
		require.ErrorIs(t, next.allowed(servers, remove), ErrRejected, "by now the silent voters count as dead")
	})
}

// This walks through the membership changes: a node joins and is demoted, and then the leader is removed. Followers
// forward each request, and invalid ones are rejected with their reason.
func TestMembersChangeOneByOne(t *testing.T) {
	t.Parallel()
	bubble.Test(t, func(t *testing.T) {
		nodes, leader := startStableCluster(t, 3)

		unknown := leader.c.AddNonvoter(within(t, 2*time.Second), "n9")
		require.ErrorIs(t, unknown, ErrRejected)
		_, forwarded := decodeChange(encodeChange(HistoryKept, unknown))
		require.ErrorIs(t, forwarded, ErrUnknownNode, "a follower learns the kind too")
		require.ErrorContains(t, leader.c.Promote(within(t, 2*time.Second), "n9"), "not a member")

		n4 := newTestNode(t, "n4")
		useLongTimers([]*testNode{n4})
		joinNode(t, n4, leader)
		require.ErrorContains(t, n4.c.AddNonvoter(within(t, 2*time.Second), "n4"), "already", "a follower forwards the request")
		require.NoError(t, n4.c.Demote(within(t, 5*time.Second), "n4", withoutForce))

		follower := followerOf(nodes, leader)
		require.ErrorIs(t, follower.remove(within(t, 8*time.Second), leader.id, withoutForce), ErrRejected, "two voters would tolerate no failure")
		require.Equal(t, leader.id, follower.c.Leader(), "a rejected removal causes no handover")
		require.NoError(t, follower.remove(within(t, 8*time.Second), leader.id, withForce), "a follower can ask for the leader's removal")

		others := otherNodes(nodes, leader)
		next := awaitLeader(t, others...)
		next.propose(t, "without the old leader")

		// The removed node keeps running, but causes no election.
		term := next.c.Status().Term
		time.Sleep(time.Second)
		require.Equal(t, term, next.c.Status().Term)

		for _, m := range next.c.Members() {
			require.NotEqual(t, leader.id, m.ID)
			require.Equal(t, m.ID == next.id, m.Leader)
			require.Equal(t, "http-"+m.ID, m.HTTPAddr)
		}
	})
}
