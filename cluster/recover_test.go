package cluster

import (
	"bytes"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/hashicorp/raft"
	"github.com/stretchr/testify/require"

	"penstock/cluster/datadir"
	"penstock/cluster/hraft"
	"penstock/cluster/replica"
	"penstock/cluster/rescue"
	"penstock/cluster/snapshot"
	"penstock/internal/testkit/bubble"
)

// After two of three nodes are lost, rescue.Recover turns the survivor into a new cluster of one with all its data. New
// nodes can join it, and nodes of the old cluster are rejected.
func TestRecoveredNodeKeepsAllItHasAndIsJoined(t *testing.T) {
	t.Parallel()
	bubble.Test(t, func(t *testing.T) {
		nodes := newTestNodes(t, 3)
		startAll(nodes)
		leader := awaitLeader(t, nodes...)
		for i := range 40 {
			leader.propose(t, fmt.Sprintf("a%d", i))
		}
		leader.releaseEntriesBelow(t, 25)
		takeTwoSnapshots(t, nodes...)
		leader.propose(t, "last")
		awaitSameCommands(t, nodes...)

		survivor, old := nodes[0], nodes[1]
		before := survivor.sm.commands()
		id := survivor.c.Status().ClusterID
		for _, n := range nodes {
			n.stop()
		}
		last, _ := survivor.log.LastIndex()
		base, _ := survivor.log.Base()

		cfg := rescue.Config{NodeID: survivor.id, Name: "test", DataDir: survivor.dir}
		plan, err := rescue.Plan(cfg, survivor.log, survivor.sm)
		require.NoError(t, err)
		require.Equal(t, []string{"n1", "n2", "n3"}, plan.Voters)
		require.Len(t, plan.Others, 2)
		require.Equal(t, last, plan.LastIndex)
		require.Empty(t, plan.NewClusterID, "a plan changes nothing")
		require.Contains(t, strings.Join(plan.MayLose(), "\n"), "lost for good")

		done, err := rescue.Recover(cfg, survivor.log, survivor.sm)
		require.NoError(t, err)
		require.Equal(t, last+1, done.ConfigIndex)
		require.NotEqual(t, id, done.NewClusterID)
		require.Equal(t, id, done.OldClusterID)

		survivor.cfg.Seeds = []string{survivor.cfg.GossipAddr}
		survivor.start()
		awaitLeader(t, survivor).propose(t, "alone")
		require.Equal(t, before, survivor.sm.commands()[:len(before)])
		now, _ := survivor.log.Base()
		require.Equal(t, base, now, "the log keeps its entries")

		n4, n5 := newTestNode(t, "n4"), newTestNode(t, "n5")
		joinNode(t, n4, survivor)
		joinNode(t, n5, survivor)
		survivor.propose(t, "three again")
		awaitSameCommands(t, survivor, n4, n5)
		requireSameLog(t, survivor.log, n4.log, 25)

		// A node of the old cluster is not accepted as a member of the new one.
		old.cfg.Seeds = []string{survivor.cfg.GossipAddr}
		old.start()
		old.requireExit(10*time.Second, datadir.ExitForeign)
		require.ErrorContains(t, old.c.life.failure(), "was recovered as")
	})
}

// A recovery turns a surviving node into a new cluster of one. It rejects another node's directory, an empty disk, and
// a log that contradicts the state. It accepts unreadable entries, but lists them in its plan.
func TestRecoverRejectsDataThatItCannotKeep(t *testing.T) {
	t.Parallel()
	bubble.Test(t, func(t *testing.T) {
		nodes := newTestNodes(t, 3)
		startAll(nodes)
		commit(t, "x", nodes...)
		awaitSameCommands(t, nodes...)

		n := nodes[0]
		cfg := rescue.Config{NodeID: n.id, Name: "test", DataDir: n.dir}
		for _, node := range nodes {
			node.stop()
		}

		// The directory belongs to n1.
		_, err := rescue.Plan(rescue.Config{NodeID: "n2", Name: "test", DataDir: n.dir}, n.log, n.sm)
		require.ErrorIs(t, err, datadir.ErrForeign)

		_, err = rescue.Recover(cfg, &memLog{}, &toySM{})
		require.ErrorIs(t, err, datadir.ErrDamaged)
		require.ErrorContains(t, err, "nothing to recover")

		// A fetched state lies over a log that no leader has corrected yet.
		applied, term := n.sm.Applied()
		_, err = rescue.Plan(cfg, n.log, &toySM{state: toyState{Index: applied, Term: term + 1}})
		require.ErrorContains(t, err, "never committed")

		// An unreadable tail is cut off and reported as lost. The state covers the entries below it.
		cfg.Lost = []rescue.LostEntries{{First: applied + 1}, {First: 2, Last: 2}}
		plan, err := rescue.Plan(cfg, n.log, n.sm)
		require.NoError(t, err)
		require.Equal(t, applied+1, plan.CutAt)
		require.Equal(t, []rescue.LostEntries{{First: 2, Last: 2}}, plan.Holes)
		require.Contains(t, strings.Join(plan.MayLose(), "\n"), "Entries 2 to 2")
	})
}

// Recovering a cluster from one node gives up any entries that this node has lost. The dry run (Plan) reports each sign
// of such a loss as a Doubt, with the number of entries if it is known. Only the real recovery clears the doubt on
// disk.
func TestThePlanOfARecoveryNamesTheDoubt(t *testing.T) {
	t.Parallel()
	bubble.Test(t, func(t *testing.T) {
		nodes := newTestNodes(t, 3)
		startAll(nodes)
		commit(t, "x", nodes...)
		awaitSameCommands(t, nodes...)

		n := nodes[0]
		cfg := rescue.Config{NodeID: n.id, Name: "test", DataDir: n.dir}
		for _, node := range nodes {
			node.stop()
		}

		plan, err := rescue.Plan(cfg, n.log, n.sm)
		require.NoError(t, err)
		require.Nil(t, plan.Doubt)
		last := plan.LastIndex

		whole := n.log.entries
		n.log.entries, n.sm.state.Index = whole[:last-2], min(n.sm.state.Index, last-2)
		plan, err = rescue.Plan(cfg, n.log, n.sm)
		require.NoError(t, err)
		require.EqualValues(t, 2, plan.Doubt.Missing, "the node itself knows that an older log was put back")
		n.log.entries = whole

		// The log's mark says that it once had seven more entries.
		cfg.Mark = last + 7
		plan, err = rescue.Plan(cfg, n.log, n.sm)
		require.NoError(t, err)
		require.EqualValues(t, 7, plan.Doubt.Missing, "the mark alone reveals the loss")

		// A doubt that was noted without an index cannot say how much is missing.
		cfg.Mark = 0
		require.NoError(t, replica.NoteDoubt(datadir.On(nil, n.dir), "the mark is lost"))
		plan, err = rescue.Plan(cfg, n.log, n.sm)
		require.NoError(t, err)
		require.Contains(t, strings.Join(plan.MayLose(), "\n"), "(the mark is lost). Their number is unknown")

		d, err := replica.OpenDoubt(datadir.On(nil, n.dir))
		require.NoError(t, err)
		require.NoError(t, d.Raise(last+3000, "the log is shorter than its mark"))
		plan, err = rescue.Plan(cfg, n.log, n.sm)
		require.NoError(t, err)
		require.Equal(t, last+3000, plan.Doubt.Reached)
		require.Contains(t, strings.Join(plan.MayLose(), "\n"), "at least 3000 entries are missing")

		d, err = replica.OpenDoubt(datadir.On(nil, n.dir))
		require.NoError(t, err)
		require.NotZero(t, d.Note(), "a plan does not end the doubt")

		done, err := rescue.Recover(cfg, n.log, n.sm)
		require.NoError(t, err)
		require.Equal(t, last+3000, done.Doubt.Reached, "the report has it, too")
		d, err = replica.OpenDoubt(datadir.On(nil, n.dir))
		require.NoError(t, err)
		require.Zero(t, d.Note())
	})
}

// When a recovery gives up an unreadable entry, it sets aside every snapshot from before that entry. Replaying the log
// from such a snapshot would yield a state without the entry's effect.
func TestNoSnapshotIsKeptThatEndsBeforeALostEntry(t *testing.T) {
	t.Parallel()
	bubble.Test(t, func(t *testing.T) {
		nodes := newTestNodes(t, 3)
		startAll(nodes)
		commit(t, "x", nodes...)
		takeTwoSnapshots(t, nodes...)
		for _, n := range nodes {
			n.stop()
		}

		n := nodes[0]

		// states returns the applied index of each snapshot, newest first.
		states := func() (all []uint64) {
			s, err := snapshot.Open(datadir.On(nil, n.dir), hraft.NewLogStore(n.log), n.sm.VerifySnapshot, n.cfg.Logger, nil)
			require.NoError(t, err)
			for _, m := range s.All() {
				all = append(all, m.StateIndex)
			}
			return all
		}

		before := states()
		require.Len(t, before, 2)

		recoverWith := func(lost uint64) *rescue.Recovery {
			cfg := rescue.Config{NodeID: n.id, Name: "test", DataDir: n.dir, Lost: []rescue.LostEntries{{First: lost, Last: lost}}}
			cfg.Rewrite = func(rescue.Recovery, uint64) (replica.Log, error) { return n.log, nil }
			done, err := rescue.Recover(cfg, n.log, n.sm)
			require.NoError(t, err)
			return done
		}

		done := recoverWith(before[1])
		require.Equal(t, before, states(), "both have the effect of the lost entry")
		for _, state := range before {
			require.NotZero(t, done.StateTerms[state])
		}

		// The older snapshot ends just before this lost entry, so it is set aside.
		recoverWith(before[1] + 1)
		require.Equal(t, before[:1], states())
		kept, err := filepath.Glob(filepath.Join(n.dir, "snapshots", "*.before-lost"))
		require.NoError(t, err)
		require.Len(t, kept, 1)
	})
}

// A log may lose its end while the state is intact. The recovery reports the missing entries first. Then it replaces
// the log with one that reaches the state's index.
func TestALogThatEndsBeforeItsStateIsRecoveredWithTheState(t *testing.T) {
	t.Parallel()
	bubble.Test(t, func(t *testing.T) {
		nodes := newTestNodes(t, 1)
		startAll(nodes)
		n := nodes[0]
		awaitLeader(t, n)
		commit(t, "x", nodes...)
		n.stop()
		applied, _ := n.sm.Applied()

		for _, last := range []uint64{0, 2, applied - 1} {
			cfg := rescue.Config{NodeID: n.id, Name: "test", DataDir: n.dir}
			short := &memLog{entries: n.log.entries[:last]}
			plan, err := rescue.Plan(cfg, short, n.sm)
			require.NoError(t, err)
			require.Equal(t, []rescue.LostEntries{{First: last + 1, Last: applied}}, plan.Holes)
			require.Contains(t, plan.Doubt.String(), fmt.Sprintf("its log ends at %d, before its state", last), "the entries after the state are unknown")

			// If the new log cannot be written, the directory stays as it was.
			identity := readDirFiles(t, n.dir)
			cfg.Rewrite = func(rescue.Recovery, uint64) (replica.Log, error) { return nil, errors.New("no space") }
			_, err = rescue.Recover(cfg, short, n.sm)
			require.ErrorContains(t, err, "nothing was changed")
			require.Equal(t, identity, readDirFiles(t, n.dir))

			cfg.Rewrite = func(found rescue.Recovery, to uint64) (replica.Log, error) {
				require.Equal(t, plan.Holes, found.Holes)
				require.Equal(t, applied, to)
				return &memLog{entries: n.log.entries[:to]}, nil
			}
			done, err := rescue.Recover(cfg, short, n.sm)
			require.NoError(t, err)
			require.Equal(t, applied+1, done.ConfigIndex)
		}
	})
}

// The log and the state machine's checkpoint are gone, so only a snapshot is left.
func TestANodeIsRecoveredFromASnapshotAlone(t *testing.T) {
	t.Parallel()
	bubble.Test(t, func(t *testing.T) {
		nodes := newTestNodes(t, 1)
		startAll(nodes)
		n := nodes[0]
		awaitLeader(t, n)
		commit(t, "x", nodes...)
		takeTwoSnapshots(t, nodes...)
		n.stop()
		want, _ := n.sm.Applied()
		before := n.sm.commands()

		n.log, n.sm = &memLog{}, &toySM{}
		b, err := replica.OpenPeers(datadir.On(nil, n.dir), n.id, existingDir, nil, nil)
		require.NoError(t, err)
		members, _ := b.Configuration()
		require.NoError(t, b.Configure(members, want+100), "the lost entries include a later membership change")

		fresh := &memLog{}
		cfg := rescue.Config{
			NodeID:  n.id,
			Name:    "test",
			DataDir: n.dir,
			Rewrite: func(found rescue.Recovery, to uint64) (replica.Log, error) {
				require.Equal(t, before, n.sm.commands(), "the state says from where on the log is needed")
				return fresh, fresh.Reset(to, found.StateTerms[to])
			},
		}
		done, err := rescue.Recover(cfg, n.log, n.sm)
		require.NoError(t, err)
		require.Equal(t, want, done.State)

		n.log = fresh
		n.start()
		awaitLeader(t, n).propose(t, "y")
		require.Equal(t, before, n.sm.commands()[:len(before)])
	})
}

// If entries are missing between the state and the start of the log, the recovered node could never start. The recovery
// therefore changes nothing, and advises restoring a backup.
func TestLogThatBeginsAfterTheStateIsNotRecovered(t *testing.T) {
	t.Parallel()
	bubble.Test(t, func(t *testing.T) {
		nodes := newTestNodes(t, 1)
		startAll(nodes)
		n := nodes[0]
		awaitLeader(t, n)
		commit(t, "x", nodes...)
		n.stop()

		before := readDirFiles(t, n.dir)

		// The log was compacted up to entry 4, and the state is lost.
		dropped := &memLog{base: 4, baseTerm: 1, entries: n.log.entries[4:]}
		_, err := rescue.Recover(rescue.Config{NodeID: n.id, Name: "test", DataDir: n.dir}, dropped, &toySM{})

		require.ErrorIs(t, err, datadir.ErrDamaged)
		require.ErrorContains(t, err, "the log begins after 4, and the state on this disk ends at 0")
		requireAdviceOnOlderCopies(t, err)
		require.Equal(t, before, readDirFiles(t, n.dir))
	})
}

// readDirFiles returns the contents of a node's files. It skips the stable store, because reading requires opening it.
func readDirFiles(t *testing.T, dir string) map[string]string {
	files := map[string]string{}
	require.NoError(t, filepath.WalkDir(dir, func(path string, d fs.DirEntry, err error) error {
		if err != nil || d.IsDir() || d.Name() == hraft.StableName {
			return err
		}
		b, err := os.ReadFile(path)
		files[path] = string(b)
		return err
	}))
	return files
}

// A recovery turns a node into a cluster of one, so it can recreate the vote store and the file of known peers. The new
// term must exceed every term in the log, even if an interrupted recovery has left an empty vote store (the case
// "new").
func TestRecoverRecreatesADamagedVoteAndPeerBook(t *testing.T) {
	t.Parallel()
	for name, damage := range map[string]func(path string) error{
		"damaged": func(path string) error { return os.WriteFile(path, bytes.Repeat([]byte{0xff}, 70000), 0o600) },
		"gone":    os.Remove,
		"new": func(path string) error {
			if filepath.Base(path) == replica.PeersName {
				return nil
			}
			return errors.Join(os.Remove(path), hraft.CreateStable(datadir.On(nil, filepath.Dir(path))))
		},
	} {
		bubble.Run(t, name, func(t *testing.T) {
			nodes := newTestNodes(t, 1)
			n := nodes[0]
			for range 3 { // each start is a term
				n.start()
				awaitLeader(t, n).propose(t, "x")
				n.stop()
			}

			_, term := n.sm.Applied()
			require.GreaterOrEqual(t, term, uint64(3))
			before := n.sm.commands()

			require.NoError(t, damage(filepath.Join(n.dir, hraft.StableName)))
			require.NoError(t, damage(filepath.Join(n.dir, replica.PeersName)))

			// The node does not run, either at once or when it compares its term with its log.
			if err := n.open(); err == nil {
				n.requireExit(10*time.Second, datadir.ExitDisk)
				n.stop()
			} else {
				require.ErrorIs(t, err, datadir.ErrDamaged)
			}

			cfg := rescue.Config{NodeID: n.id, Name: "test", DataDir: n.dir}
			plan, err := rescue.Plan(cfg, n.log, n.sm)
			require.NoError(t, err)
			require.Equal(t, []string{"n1"}, plan.Voters)
			if name != "new" {
				require.Equal(t, []string{replica.PeersName, hraft.StableName}, plan.Rebuilt)
				require.Contains(t, strings.Join(plan.MayLose(), "\n"), "The file stable.db is damaged or missing")
			}

			done, err := rescue.Recover(cfg, n.log, n.sm)
			require.NoError(t, err)
			var entry raft.Log
			require.NoError(t, n.log.GetLog(done.ConfigIndex, &entry))
			require.Greater(t, entry.Term, term)

			kept, err := filepath.Glob(filepath.Join(n.dir, "*.damaged-*"))
			require.NoError(t, err)
			require.Equal(t, name == "damaged", len(kept) == 2, "both files are set aside only if they were damaged")

			n.start()
			awaitLeader(t, n).propose(t, "y")
			require.Equal(t, before, n.sm.commands()[:len(before)])
		})
	}
}

// The only node of a cluster exits with an error if its log and state are gone, rather than wait for a leader that can
// never come. A recovery has nothing to work with either.
func TestAClusterOfOneThatLostLogAndStateIsRejected(t *testing.T) {
	t.Parallel()
	bubble.Test(t, func(t *testing.T) {
		for _, single := range []bool{false, true} {
			n := newTestNodes(t, 1)[0]
			n.cfg.Single = single
			n.start()
			awaitLeader(t, n).propose(t, "x")
			n.stop()

			n.log, n.sm = &memLog{}, &toySM{}
			require.NoError(t, os.RemoveAll(filepath.Join(n.dir, "snapshots")))

			err := n.open()
			var exit *datadir.ExitError
			require.ErrorAs(t, err, &exit)
			require.Equal(t, datadir.ExitDamage, exit.Code)
			require.ErrorContains(t, err, "a cluster of one has no other copy")
			requireAdviceOnOlderCopies(t, err)

			_, err = rescue.Recover(rescue.Config{NodeID: n.id, Name: "test", DataDir: n.dir}, n.log, n.sm)
			require.ErrorContains(t, err, "neither a log nor a state is left on this disk")
		}
	})
}

// A node that has lost the end of its log is started, and waits in vain for its peers to send it. What that start
// records on disk must not keep the operator from recovering the node as a cluster of one.
func TestANodeThatWaitedForTheEndOfItsLogIsRecovered(t *testing.T) {
	t.Parallel()
	bubble.Test(t, func(t *testing.T) {
		nodes := newTestNodes(t, 3)
		startAll(nodes)
		commit(t, "x", nodes...)
		takeTwoSnapshots(t, nodes...)
		awaitSameCommands(t, nodes...)
		for _, n := range nodes {
			n.stop()
		}

		n := nodes[0]
		before := n.sm.commands()
		state, _ := n.sm.Applied()

		// The node starts alone with only two entries, so nobody can send it the rest.
		n.log = &memLog{entries: n.log.entries[:2]}
		n.start()
		require.True(t, n.c.replica.InDoubt())
		n.stop()

		fresh := &memLog{}
		cfg := rescue.Config{
			NodeID:  n.id,
			Name:    "test",
			DataDir: n.dir,
			Rewrite: func(found rescue.Recovery, to uint64) (replica.Log, error) {
				return fresh, fresh.Reset(to, found.StateTerms[to])
			},
		}

		plan, err := rescue.Plan(cfg, n.log, n.sm)
		require.NoError(t, err)
		require.Equal(t, []rescue.LostEntries{{First: 3, Last: state}}, plan.Holes)
		_, err = rescue.Recover(cfg, n.log, n.sm)
		require.NoError(t, err)

		n.log = fresh
		n.start()
		awaitLeader(t, n).propose(t, "y")
		require.Equal(t, before, n.sm.commands()[:len(before)])
	})
}

// A node has installed a snapshot, but has not yet received the entries that hold its undelivered events. A cluster
// cannot be recovered from such a node.
func TestANodeThatWaitsForTheRestOfAnInstallationIsNotRecovered(t *testing.T) {
	t.Parallel()
	bubble.Test(t, func(t *testing.T) {
		nodes := newTestNodes(t, 1)
		startAll(nodes)
		n := nodes[0]
		commit(t, "x", nodes...)
		takeTwoSnapshots(t, nodes...)
		id := n.c.replica.Snapshots.Newest().ID
		n.stop()

		// The marker says that an installed snapshot needs the entries up to 1000.
		require.NoError(t, snapshot.MarkerFile(datadir.On(nil, n.dir)).Save(
			&snapshot.Marker{Phase: snapshot.PhaseCatchingUp, ID: id, LabelIndex: 2, LabelTerm: 1, Until: 1000}))

		_, err := rescue.Plan(rescue.Config{NodeID: n.id, Name: "test", DataDir: n.dir}, n.log, n.sm)
		require.ErrorContains(t, err, "still catching up")
	})
}

// A recovery appends a configuration entry in a new term. With the vote store lost and an older log restored, it must
// take the last term from the peers file, where the node also notes the end of its own log.
func TestTheEntryOfARecoveryIsInALaterTermThanAnyNoted(t *testing.T) {
	t.Parallel()
	bubble.Test(t, func(t *testing.T) {
		n := newTestNodes(t, 1)[0]
		n.start()
		awaitLeader(t, n).propose(t, "x")
		n.stop()
		old := slices.Clone(n.log.entries)
		state := n.sm.state

		for range 3 { // each start is a term
			n.start()
			awaitLeader(t, n).propose(t, "y")
			n.stop()
		}

		b, err := replica.OpenPeers(datadir.On(nil, n.dir), n.id, existingDir, nil, nil)
		require.NoError(t, err)
		require.GreaterOrEqual(t, b.OwnEndAfter(replica.Position{}).Term, uint64(4))

		n.log, n.sm = &memLog{entries: old}, &toySM{state: state}
		require.NoError(t, os.Remove(filepath.Join(n.dir, hraft.StableName)))
		_, err = rescue.Recover(rescue.Config{NodeID: n.id, Name: "test", DataDir: n.dir}, n.log, n.sm)
		require.NoError(t, err)

		// The node would refuse to start if its log ended in an earlier term than it has noted.
		n.start()
		awaitLeader(t, n).propose(t, "z")
	})
}

// requireAdviceOnOlderCopies checks a message that offers an older copy of the disk as a way out.
func requireAdviceOnOlderCopies(t *testing.T, err error) {
	t.Helper()
	require.ErrorContains(t, err, "docs/operate/recover.md#go-back-to-a-copy-of-a-disk")
}
