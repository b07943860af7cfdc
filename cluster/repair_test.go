package cluster

import (
	"fmt"
	"math/rand/v2"
	"os"
	"path/filepath"
	"slices"
	"testing"
	"time"

	"github.com/hashicorp/raft"
	"github.com/prometheus/client_golang/prometheus/testutil"
	"github.com/stretchr/testify/require"

	"penstock/cluster/datadir"
	"penstock/cluster/hraft"
	"penstock/cluster/replica"
	"penstock/internal/testkit/bubble"
	"penstock/internal/testkit/seeds"
	"penstock/internal/testkit/systems"
	"penstock/internal/testkit/wait"
	"penstock/wal"
)

// Two of three nodes are damaged at different places, and the third is down. They repair each other before Raft starts.
func TestTwoDamagedNodesRepairEachOther(t *testing.T) {
	t.Parallel()
	bubble.Test(t, func(t *testing.T) {
		nodes, plain := stoppedClusterWithCommands(t, 120)
		want := nodes[0].sm.commands()

		nodes[0].damagePayload(20)
		nodes[0].damagePayload(90)
		nodes[1].damagePayload(21)
		nodes[1].damagePayload(60)
		nodes[0].sm, nodes[1].sm = &toySM{}, &toySM{} // Without a state, each node must read its whole log.
		for _, n := range nodes[:2] {
			n.start()
		}

		awaitLeader(t, plain[:2]...)
		for _, n := range nodes[:2] {
			require.False(t, n.c.replica.InDoubt(), "a complete repair raises no doubt")
			require.Empty(t, n.wal.Damage())
		}
		requireCommands(t, want, nodes[:2]...)
	})
}

// Two nodes have the same damaged entry, and the third is down. They cut their logs before it and withhold their votes
// (are in doubt), so neither can lead without the entry. The third node restores it when it returns.
func TestTwoNodesDamagedAtTheSamePlaceWaitForTheThird(t *testing.T) {
	t.Parallel()
	bubble.Test(t, func(t *testing.T) {
		nodes, plain := stoppedClusterWithCommands(t, 120)
		want := nodes[0].sm.commands()

		for _, n := range nodes[:2] {
			n.damagePayload(70)
		}
		for _, n := range nodes[:2] {
			n.start()
		}

		wait.Until(t, 10*time.Second, func() bool {
			return nodes[0].c.view.instance() != nil && nodes[1].c.view.instance() != nil
		}, "the nodes give up on the repair, and start Raft")
		for _, n := range nodes[:2] {
			require.True(t, n.c.replica.InDoubt())
			last, _ := n.wal.LastIndex()
			require.Less(t, last, uint64(70), "the cut entries are not guessed")
		}
		requireNever(t, 2*time.Second, func() bool { return leaderOf(plain[:2]...) != nil }, "two nodes in doubt elected one of them")

		nodes[2].start()
		require.Equal(t, nodes[2].id, awaitLeader(t, plain...).id, "only the undamaged node may lead")
		requireCommands(t, want, nodes...)
		for _, n := range nodes {
			wait.Until(t, 10*time.Second, func() bool { return !n.c.replica.InDoubt() }, "%s stays in doubt", n.id)
		}
		commitCommands(t, plain, "after", 1)
	})
}

// If the same entry is damaged on all three nodes, each cuts its log there and withholds its vote (is in doubt). Once
// all are up, they elect the best remaining log anyway, and report the loss in a metric and an audit record.
func TestEntryLostEverywhereIsGivenUpOnlyWithAllNodesUpAndAnAlarm(t *testing.T) {
	t.Parallel()
	bubble.Test(t, func(t *testing.T) {
		nodes, plain := stoppedClusterWithCommands(t, 60)
		told := make(chan string, 16)
		for _, n := range nodes {
			n.cfg.Audit = func(action, _ string) { told <- action }
			n.damagePayload(40)
			n.sm = &toySM{}
		}

		for _, n := range nodes {
			n.start()
		}
		awaitLeader(t, plain...)

		forced := 0.0
		for _, n := range nodes {
			wait.Until(t, 10*time.Second, func() bool { return !n.c.replica.InDoubt() }, "%s stays in doubt", n.id)
			forced += testutil.ToFloat64(n.c.metrics.doubtElections)
		}
		require.Positive(t, forced)
		require.Equal(t, "cluster.elect-in-doubt", <-told)

		commitCommands(t, plain, "after", 3)
		awaitSameCommands(t, plain...)
	})
}

// The only voter has no peer to repair its log from. If an entry is damaged, or the file that records the log's length
// (the mark) is lost, it exits and leaves the log for a recovery. Going on would reuse indexes that it has already
// applied.
func TestOnlyVoterDoesNotContinueWithoutItsDamagedEntries(t *testing.T) {
	t.Parallel()
	for what, damage := range map[string]func(n *walNode){
		"an entry": func(n *walNode) { n.damagePayload(40) },
		"the mark": func(n *walNode) { require.NoError(n.t, os.Remove(filepath.Join(n.walDir(), "mark"))) },
	} {
		bubble.Run(t, what, func(t *testing.T) {
			nodes, plain := newWalNodes(t, 1)
			n := nodes[0]
			require.False(t, n.cfg.Single)
			n.start()
			commitCommands(t, plain, "c", 60)
			n.stop()
			full, err := lastIndexOnDisk(n)
			require.NoError(t, err)

			damage(n)

			// The node does not run, either at once or soon after it has opened its log.
			if err := n.open(); err != nil {
				require.Equal(t, datadir.ExitDamage, datadir.ExitCodeOf(err, 0), "%v", err)
			} else {
				n.requireExit(10*time.Second, datadir.ExitDamage)
				n.stop()
			}

			last, err := lastIndexOnDisk(n)
			require.NoError(t, err)
			require.Equal(t, full, last, "nothing is cut off")
		})
	}
}

// No peer can repair an entry that was never replicated, and the node cannot know that it was uncommitted. It withholds
// its vote (is in doubt) until the leader has replaced the tail, and no committed entry is lost.
func TestDamagedTailOfUncommittedEntriesIsADoubt(t *testing.T) {
	t.Parallel()
	bubble.Test(t, func(t *testing.T) {
		nodes, plain := stoppedClusterWithCommands(t, 50)
		want := nodes[0].sm.commands()

		n := nodes[0]
		n.start() // alone, so no other node gets its entries
		n.stop()
		last := n.appendUncommitted(5)
		n.damagePayload(last + 4)
		n.start()
		requireNever(t, time.Second, func() bool { return leaderOf(plain[0]) != nil }, "the damaged node leads alone")

		nodes[1].start()
		nodes[2].start()
		awaitLeader(t, plain...)
		wait.Until(t, 10*time.Second, func() bool { return !n.c.replica.InDoubt() }, "the node stays in doubt")
		commitCommands(t, plain, "after", 2)
		awaitSameCommands(t, plain...)

		now := nodes[1].sm.commands()
		require.Equal(t, want, now[:len(want)])
		for _, c := range now {
			require.NotContains(t, c, "never")
		}
		requireCommands(t, now, nodes...)
	})
}

// The last entry has lost its header, and the node has no state to tell it that the entry was committed. It still takes
// a peer's committed copy rather than cut its log, because both logs agree on the entry before it.
func TestRepairRestoresALastEntryIfThePeerHasTheEntryBeforeIt(t *testing.T) {
	t.Parallel()
	bubble.Test(t, func(t *testing.T) {
		nodes, plain := stoppedClusterWithCommands(t, 5)
		want := nodes[0].sm.commands()
		damaged := nodes[0]
		last, err := lastIndexOnDisk(damaged)
		require.NoError(t, err)

		nodes[1].start()
		nodes[2].start()
		commit(t, "after", plain[1:]...)
		nodes[2].stop()
		wait.Until(t, 10*time.Second, func() bool { return leaderOf(plain[1]) == nil }, "the leader steps down")

		damaged.damageHeader(last)
		damaged.sm = &toySM{}
		damaged.start()

		// The third node is down, so no leader can send the entry. The node either repairs its log or cuts it.
		wait.Until(t, 10*time.Second, func() bool { return len(damaged.wal.Damage()) == 0 }, "the damage is gone")
		now, err := damaged.wal.LastIndex()
		require.NoError(t, err)
		require.GreaterOrEqual(t, now, last, "the log was cut")

		nodes[2].start()
		commit(t, "repaired", plain...)
		awaitSameCommands(t, plain...)
		require.Equal(t, want, damaged.sm.commands()[:len(want)])
	})
}

// A deposed leader's log ends with entries that were never committed, and one of them loses its header. If the repair put
// the committed entry of that index at the end of the log, Raft would take the stale entries before it for committed too.
// In the middle of the log, that entry would break the order of terms, and the node could not start.
func TestRepairNeverPutsACommittedEntryAfterStaleOnes(t *testing.T) {
	t.Parallel()
	for name, damaged := range map[string]uint64{"in the middle": 3, "at the end": 5} {
		bubble.Run(t, name, func(t *testing.T) {
			nodes, plain := stoppedClusterWithCommands(t, 5)
			deposed := nodes[0]
			last := deposed.appendUncommitted(5)

			// The others commit different entries at the same indexes.
			nodes[1].start()
			nodes[2].start()
			commitCommands(t, plain[1:], "after", 8)
			awaitSameCommands(t, plain[1:]...)
			want := nodes[1].sm.commands()

			// A new leader searches for the last common entry from the end of its log, so it meets the damaged index first.
			stopAll(nodes)
			nodes[1].start()
			nodes[2].start()
			awaitLeader(t, plain[1:]...)

			deposed.damageHeader(last + damaged)
			deposed.start()
			requireCommands(t, want, nodes...)
		})
	}
}

// A node crashes at each step of repairing its log from peers, and the next start continues the repair. If it has to
// cut the log, the "doubt" file, which keeps it from voting, must already be on disk.
func TestRepairResumesAfterACrashAtEachStep(t *testing.T) {
	t.Parallel()
	for _, thirdAway := range []bool{false, true} {
		for _, before := range []bool{false, true} {
			bubble.Run(t, fmt.Sprintf("third away %v, before the step %v", thirdAway, before), func(t *testing.T) {
				nodes, plain := stoppedClusterWithCommands(t, 80)
				want := nodes[0].sm.commands()
				full, err := lastIndexOnDisk(nodes[0])
				require.NoError(t, err)

				nodes[0].damagePayload(30)
				nodes[0].damagePayload(60)
				if thirdAway { // Then no running node has the two entries, so the repair cannot succeed.
					nodes[1].damagePayload(30)
					nodes[1].damagePayload(60)
				}

				nodes[1].start()
				if !thirdAway {
					nodes[2].start()
				}

				// Crash one step later in each start, until a start gets through.
				crashes := 0
				for step := 1; ; step++ {
					n := nodes[0]
					n.crash, n.before = step, before
					err := n.open()
					if err == nil {
						wait.Until(t, 10*time.Second, func() bool { return n.c.view.instance() != nil || n.log.dead.Load() }, "neither repaired nor crashed")
						if !n.log.dead.Load() {
							break
						}
					}

					n.stop()
					crashes++
					last, err := lastIndexOnDisk(n)
					require.NoError(t, err)
					if last < full {
						require.FileExists(t, filepath.Join(n.dir, "doubt"), "step %d: the log is shorter and nothing says so", step)
					}
					require.Less(t, step, 50, "the repair never ends")
				}

				require.GreaterOrEqual(t, crashes, 2)
				if thirdAway {
					require.True(t, nodes[0].c.replica.InDoubt())
					nodes[2].start()
				}
				awaitLeader(t, plain...)
				requireCommands(t, want, nodes...)
			})
		}
	}
}

// The test flips random bits in the logs of two nodes, and may delete their states or the files that record the logs'
// lengths (marks). As long as the third node is intact, all committed entries are restored.
func TestAnyDamageOfAMinorityAndItsNeighbourIsRepaired(t *testing.T) {
	systems.Only(t)
	t.Parallel()
	bubble.Test(t, func(t *testing.T) {
		seed := seeds.New().Uint64()
		t.Logf("seed %d", seed)
		random := rand.New(rand.NewPCG(seed, 1))
		nodes, plain := stoppedClusterWithCommands(t, 100)
		want := nodes[0].sm.commands()

		for round := range 6 {
			// One node stays whole. Each of the others gets flipped bits, and may also lose its state or its mark.
			whole := random.IntN(3)
			for i, n := range nodes {
				if i == whole {
					continue
				}
				paths, err := filepath.Glob(filepath.Join(n.walDir(), "wal-*.seg"))
				require.NoError(t, err)
				slices.Sort(paths)
				for range 1 + random.IntN(3) {
					path := paths[random.IntN(len(paths))]
					info, err := os.Stat(path)
					require.NoError(t, err)
					n.flipAt(path, random.Int64N(info.Size()))
				}
				if random.IntN(2) == 0 {
					n.sm = &toySM{}
				}
				if random.IntN(4) == 0 {
					require.NoError(t, os.Remove(filepath.Join(n.walDir(), "mark")))
				}
			}

			// A node may refuse to start if the damage hides which segments are live. That takes two neighbouring segment
			// headers, or one header and the mark.
			order := random.Perm(3)
			rejected := -1
			for _, i := range order {
				if err := nodes[i].open(); err != nil {
					require.True(t, hraft.IsDamage(err), "%v", err)
					require.NotEqual(t, whole, i)
					rejected = i
				}
			}
			if rejected >= 0 {
				t.Logf("round %d: node %d is rejected", round, rejected)
				break
			}

			awaitLeader(t, plain...)
			requireCommands(t, want, nodes...)
			for _, n := range nodes {
				wait.Until(t, 10*time.Second, func() bool { return !n.c.replica.InDoubt() }, "round %d: %s stays in doubt", round, n.id)
			}
			stopAll(nodes)
		}
	})
}

// An older copy of the log is restored (docs/internals/design/membership.md#identity-and-bootstrap), and the node starts with a
// peer that was down. Together they would be a majority that lacks committed entries. The node must notice the loss,
// from its own state or from a peer's memory, and withhold its vote (be in doubt) until it has caught up.
func TestRestoredOlderLogNeverMakesAMajority(t *testing.T) {
	t.Parallel()
	for _, what := range []string{"state kept", "state lost too"} {
		bubble.Run(t, what, func(t *testing.T) {
			nodes, plain := stoppedClusterWithCommands(t, 40)
			old := filepath.Join(t.TempDir(), "wal")
			require.NoError(t, os.CopyFS(old, os.DirFS(nodes[0].walDir())))

			// After the copy, the first two nodes commit more.
			nodes[0].start()
			nodes[1].start()
			commitCommands(t, plain[:2], "more", 40)
			awaitSameCommands(t, plain[:2]...)
			want := nodes[0].sm.commands()

			// The peer remembers this node's last index, which is reported every second.
			last, err := nodes[0].wal.LastIndex()
			require.NoError(t, err)
			wait.Until(t, 10*time.Second, func() bool {
				p, ok := nodes[1].c.replica.Peers.Get("n1")
				return ok && p.LastIndex >= last
			}, "the peer never learns the last index")
			nodes[2].start() // the third hears it too, and gets no entry of it
			nodes[2].stop()
			stopAll(nodes)

			// The first node returns with the copy.
			require.NoError(t, os.RemoveAll(nodes[0].walDir()))
			require.NoError(t, os.Rename(old, nodes[0].walDir()))
			if what == "state lost too" {
				nodes[0].sm = &toySM{}
			}
			nodes[0].start()
			if what == "state kept" {
				require.True(t, nodes[0].c.replica.InDoubt(), "its state is ahead of its log")
				nodes[2].start()
				requireNever(t, 2*time.Second, func() bool { return leaderOf(plain...) != nil && len(leaderOf(plain...).sm.commands()) < len(want) }, "a majority that lacks committed entries has a leader")
			}

			nodes[1].start()
			if what == "state lost too" {
				wait.Until(t, 10*time.Second, func() bool { return nodes[0].c.view.instance() != nil }, "it does not start")
				nodes[2].start()
			}

			awaitLeader(t, plain...)
			requireCommands(t, want, nodes...)
			wait.Until(t, 10*time.Second, func() bool { return !nodes[0].c.replica.InDoubt() }, "the node stays in doubt")
		})
	}
}

// A node starts on an older copy of its log that also has a flipped bit. After repairing the bit, it must still notice
// that a peer remembers a longer log, and withhold its vote (be in doubt).
func TestRestoredOlderLogIsComparedEvenAfterARepair(t *testing.T) {
	systems.Only(t)
	t.Parallel()
	bubble.Test(t, func(t *testing.T) {
		nodes, plain := stoppedClusterWithCommands(t, 40)
		old := filepath.Join(t.TempDir(), "wal")
		require.NoError(t, os.CopyFS(old, os.DirFS(nodes[0].walDir())))

		// After the copy, the first two nodes commit more.
		nodes[0].start()
		nodes[1].start()
		commitCommands(t, plain[:2], "more", 40)
		awaitSameCommands(t, plain[:2]...)
		want := nodes[0].sm.commands()
		end, err := nodes[0].c.replica.DurableEnd()
		require.NoError(t, err)

		stopAll(nodes)

		// The third node learns how far the first one's log reached, without receiving the entries.
		nodes[2].start()
		nodes[2].c.replica.Peers.NoteEnd("n1", end)
		nodes[2].stop()

		require.NoError(t, os.RemoveAll(nodes[0].walDir()))
		require.NoError(t, os.Rename(old, nodes[0].walDir()))
		nodes[0].damagePayload(20)
		nodes[0].sm = &toySM{}

		nodes[2].start()
		nodes[0].start()

		wait.Until(t, 20*time.Second, func() bool { return nodes[0].c.view.instance() != nil }, "it is repaired and starts")
		require.Empty(t, nodes[0].wal.Damage())
		require.True(t, nodes[0].c.replica.InDoubt())
		requireNever(t, 2*time.Second, func() bool { return leaderOf(plain...) != nil }, "a majority that lacks committed entries has a leader")

		nodes[1].start()
		awaitLeader(t, plain...)
		requireCommands(t, want, nodes...)
		wait.Until(t, 10*time.Second, func() bool { return !nodes[0].c.replica.InDoubt() }, "the node stays in doubt")
	})
}

// A running node repairs a damaged entry when Raft or another reader meets it. The node never cuts its log for that.
func TestDamageUnderARunningNodeIsRepairedInPlace(t *testing.T) {
	t.Parallel()
	bubble.Test(t, func(t *testing.T) {
		nodes, plain := stoppedClusterWithCommands(t, 60)
		for _, n := range nodes {
			n.start()
		}
		leader := awaitLeader(t, plain...)

		// Put commands at the end of the log, because Raft's own entries are too short for damagePayload.
		commitCommands(t, plain, "more", 10)
		awaitSameCommands(t, plain...)
		want := nodes[0].sm.commands()

		for _, n := range nodes {
			last, err := n.wal.LastIndex()
			require.NoError(t, err)

			// The leader also gets damage in its newest segment. That comes first, because damagePayload cannot search past damage.
			newest := last
			if n.testNode == leader {
				newest = n.damagePayload(last - 5)
			}
			old := n.damagePayload(30)

			var e raft.Log
			require.Eventually(t, func() bool { return n.c.replica.Log.GetLog(old, &e) == nil }, 10*time.Second, 10*time.Millisecond, "Raft reads it once it is repaired")
			require.NoError(t, n.c.replica.Log.GetLog(newest, &e))

			now, err := n.wal.LastIndex()
			require.NoError(t, err)
			require.GreaterOrEqual(t, now, last)
			require.False(t, n.c.replica.InDoubt())
		}
		requireCommands(t, want, nodes...)
	})
}

// A running node fetches a damaged entry from a responsive peer, even if another peer hangs. The hanging one is named
// n0, so that it sorts first.
func TestDamageUnderARunningNodeDoesNotWaitForANodeThatHangs(t *testing.T) {
	systems.Only(t)
	t.Parallel()
	bubble.Test(t, func(t *testing.T) {
		nodes, plain := stoppedClusterWithCommands(t, 60)
		for _, n := range nodes {
			n.start()
		}
		awaitLeader(t, plain...)

		// This listener never accepts a connection.
		hangs := bubble.Listen(t, "127.0.0.1:0")
		n := nodes[0]
		wait.Until(t, 10*time.Second, func() bool {
			_, second := n.c.view.reports.get("n2")
			_, third := n.c.view.reports.get("n3")
			return second && third
		}, "the others are not heard")
		n.c.replica.Peers.UpdateSecondHand(replica.Peer{ID: "n0", Raft: hangs.Addr().String()})

		old := n.damagePayload(30)
		var e raft.Log
		require.NoError(t, n.c.replica.Log.GetLog(old, &e), "the read waits for the repair")
		require.Empty(t, n.fatals)
	})
}

// lastIndexOnDisk returns the last index in a stopped node's log, damaged or not. It works on a copy.
func lastIndexOnDisk(n *walNode) (uint64, error) {
	dir := n.t.TempDir()
	require.NoError(n.t, os.CopyFS(dir, os.DirFS(n.walDir())))
	l, err := wal.Open(dir, wal.Config{SegmentBytes: walSegment, AllowDamage: true, Logger: n.cfg.Logger})
	if err != nil {
		return 0, err
	}
	defer l.Close()
	last, err := l.LastIndex()
	for _, d := range l.Damage() {
		last = max(last, d.Last)
	}
	return last, err
}

// requireNever watches for something that must not happen.
func requireNever(t *testing.T, during time.Duration, cond func() bool, msg string) {
	t.Helper()
	for end := time.Now().Add(during); time.Now().Before(end); time.Sleep(5 * time.Millisecond) {
		require.False(t, cond(), msg)
	}
}

// The node is stopped while Raft waits for the repair of an entry that it must apply or start from. Raft used to panic
// on the abandoned read, so the stop was not clean.
func TestAStopWhileRaftWaitsForARepairIsClean(t *testing.T) {
	t.Parallel()
	bubble.Run(t, "a follower applies", func(t *testing.T) {
		nodes, plain := stoppedClusterWithCommands(t, 10)
		for _, n := range nodes {
			n.start()
		}
		leader := awaitLeader(t, plain...)
		awaitSameCommands(t, plain...)

		// One of the next ten entries will be unreadable on a follower.
		n := nodes[slices.IndexFunc(nodes, func(n *walNode) bool { return n.testNode != leader })]
		last, err := n.wal.LastIndex()
		require.NoError(t, err)
		n.log.lost.Store(last + 5)

		commitCommands(t, plain, "more", 10)
		n.requireCleanStop()
	})

	bubble.Run(t, "raft starts", func(t *testing.T) {
		nodes, _ := stoppedClusterWithCommands(t, 40)
		nodes[0].lost = 20
		nodes[0].start()
		nodes[1].start()
		nodes[0].requireCleanStop()
	})
}

// requireCleanStop closes the node while a reader waits for its lost entry.
func (n *walNode) requireCleanStop() {
	n.t.Helper()
	wait.Until(n.t, 10*time.Second, n.log.met.Load, "the lost entry is never read")
	require.NoError(n.t, n.c.Close())
	n.c = nil
	require.Empty(n.t, n.fatals)
}

// The peers have the lost entries, but the disk has no space for them. The node waits for space without limit, and drops
// nothing.
func TestARepairOnAFullDiskWaitsAndCutsNothing(t *testing.T) {
	systems.Only(t)
	t.Parallel()
	bubble.Test(t, func(t *testing.T) {
		nodes, plain := stoppedClusterWithCommands(t, 60)
		want := nodes[0].sm.commands()

		n := nodes[0]
		n.damagePayload(30)
		n.full = true
		for _, n := range nodes {
			n.start()
		}

		awaitLeader(t, plain[1:]...)
		requireNever(t, 3*n.cfg.RepairPatience, func() bool { return n.c.view.instance() != nil || n.c.replica.InDoubt() }, "it goes on without the entry")
		require.Empty(t, n.fatals)
		require.Contains(t, n.c.Status().Waiting, "space")

		n.log.full.Store(false)
		wait.Until(t, 10*time.Second, func() bool { return n.c.view.instance() != nil }, "there is space, and it does not start")
		require.False(t, n.c.replica.InDoubt())
		require.Empty(t, n.wal.Damage())
		requireCommands(t, want, nodes...)
	})
}

// All three nodes cut their logs at the same damaged entry, but their states have applied later ones. None may lead,
// because its new entries would reuse applied indexes. They stay "in doubt", withholding their votes, until the states
// are removed.
func TestNoLogLeadsThatEndsBeforeTheStatesOfNodesInDoubt(t *testing.T) {
	systems.Only(t)
	t.Parallel()
	bubble.Test(t, func(t *testing.T) {
		nodes, plain := stoppedClusterWithCommands(t, 60)
		for _, n := range nodes {
			n.damagePayload(40)
			n.start()
		}

		for _, n := range nodes {
			wait.Until(t, 10*time.Second, func() bool { return n.c.view.instance() != nil }, "%s does not start", n.id)
		}
		requireNever(t, 3*time.Second, func() bool { return leaderOf(plain...) != nil }, "the leader's log lacks applied entries")
		for _, n := range nodes {
			require.Empty(t, n.fatals)
			require.True(t, n.c.replica.InDoubt())
		}

		// Once the operator has removed the states, the shortened log may lead.
		stopAll(nodes)
		for _, n := range nodes {
			n.sm = &toySM{}
			n.start()
		}

		awaitLeader(t, plain...)
		commitCommands(t, plain, "after", 3)
		awaitSameCommands(t, plain...)
	})
}
