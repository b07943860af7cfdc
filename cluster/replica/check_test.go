package replica

import (
	"os"
	"path/filepath"
	"testing"

	"github.com/hashicorp/raft"
	"github.com/stretchr/testify/require"

	"penstock/cluster/datadir"
	"penstock/cluster/peer"
	"penstock/cluster/snapshot"
	"penstock/cluster/uid"
)

// A starting node compares the end of its log with the end that it noted earlier, and with those that its peers
// remember. If any is ahead, it may have lost acknowledged entries, and withholds its vote (is in doubt).
func TestANodeIsInDoubtIfAnyoneRemembersMoreOfItsLog(t *testing.T) {
	// The log ends at index 50 in term 3. A position is an index and a term.
	for name, c := range map[string]struct {
		own   Position
		peers []Position
		doubt bool
	}{
		"all remember this end":        {own: Position{50, 3}, peers: []Position{{50, 3}}},
		"it noted one more entry":      {own: Position{51, 3}, doubt: true},
		"it noted a later term":        {own: Position{40, 4}, doubt: true},
		"it noted a replaced tail":     {own: Position{60, 2}},
		"a peer knows one more entry":  {peers: []Position{{51, 3}, {40, 3}}, doubt: true},
		"a peer knows a later term":    {peers: []Position{{40, 4}, {45, 3}}, doubt: true},
		"the second peer knows a term": {peers: []Position{{45, 3}, {40, 4}}, doubt: true},
	} {
		r := newTestReplica(t, &fakeLog{last: 50, term: 3}, noSnapshot, nothingApplied)
		r.Peers.NoteOwnEnd(c.own)
		r.Peers.NoteOwnEnd(Position{1, 1}) // An earlier end must not replace the note.
		require.NoError(t, r.Peers.Close())
		r.Peers = reopenPeers(t, r)

		var remembered RememberedEnd
		for _, end := range c.peers {
			remembered.Add("n2", end)
		}
		require.NoError(t, r.CompareEnd(remembered), name)
		require.Equal(t, c.doubt, r.InDoubt(), name)
	}
}

// Check compares the log with the snapshot and the state. It says what the node must fetch from peers before Raft
// starts, and records a "doubt" if the end of the log may be lost. The mark is the log's own record of its length, a
// hole is damage that was given up on earlier, and the base is the last compacted index.
func TestAStartingNodeNoticesEverythingThatItsLogLacks(t *testing.T) {
	damaged := func(d LogDamage) fakeLog { return fakeLog{damage: []LogDamage{d}} }
	for name, c := range map[string]struct {
		log               fakeLog // ends at 50
		snapshot, applied uint64
		need              Need
		doubt             bool
	}{
		"whole":                     {snapshot: 50, applied: 50, need: NeedNothing},
		"state past the end":        {snapshot: 20, applied: 51, need: NeedNothing, doubt: true},
		"snapshot past the end":     {snapshot: 51, applied: 50, need: NeedNothing, doubt: true},
		"cut below its mark":        {log: fakeLog{short: true}, snapshot: 20, applied: 20, need: NeedNothing, doubt: true},
		"damaged end":               {log: damaged(LogDamage{First: 51, OpenEnd: true}), snapshot: 20, applied: 20, need: NeedEntries, doubt: true},
		"damage below the snapshot": {log: damaged(LogDamage{First: 9, Last: 9}), snapshot: 20, applied: 20, need: NeedEntries},
		"damage without an entry":   {log: damaged(LogDamage{}), snapshot: 20, applied: 20, need: NeedNothing},
		"hole up to the snapshot":   {log: damaged(LogDamage{First: 9, Last: 20, Hole: true}), snapshot: 20, applied: 20, need: NeedNothing},
		"hole past the snapshot":    {log: damaged(LogDamage{First: 9, Last: 21, Hole: true}), snapshot: 20, applied: 20, need: NeedEntries},
		"snapshot at the base":      {log: fakeLog{base: 20}, snapshot: 20, applied: 19, need: NeedNothing},
		"state at the base":         {log: fakeLog{base: 20}, snapshot: 19, applied: 20, need: NeedNothing},
		"nothing at the base":       {log: fakeLog{base: 20}, snapshot: 19, applied: 19, need: NeedSnapshot},
	} {
		t.Run(name, func(t *testing.T) {
			c.log.last, c.log.term = 50, 3
			r := newTestReplica(t, &c.log, c.snapshot, c.applied)

			need, err := r.Check()
			require.NoError(t, err)
			require.Equal(t, c.need, need)

			note, err := OpenDoubt(r.Dir)
			require.NoError(t, err)
			require.Equal(t, c.doubt, note.on.Load())

			if need == NeedNothing {
				applied, _ := r.State.Applied()
				require.Equal(t, max(c.snapshot, c.applied), applied)
				start, _ := r.Snapshots.Start()
				require.GreaterOrEqual(t, start, c.log.base, "Raft starts before the log")
				require.LessOrEqual(t, start, c.log.last, "Raft starts after the log")
			}

			// A single node has no peer to help it, so it does not start instead.
			r = newTestReplica(t, &c.log, c.snapshot, c.applied)
			r.Single = true
			_, err = r.Check()
			lacksSomething := c.doubt || c.need != NeedNothing
			require.Equal(t, lacksSomething, err != nil, "%v", err)
		})
	}
}

// The membership is also saved outside the log, with its index. If that shows the log to be too short, the only voter
// does not start, because no leader could send it the rest.
func TestTheOnlyVoterRejectsALogThatEndsBeforeItsMembers(t *testing.T) {
	// The log ends at 50, so a configuration from index 51 proves that entries are lost.
	for index, rejected := range map[uint64]bool{50: false, 51: true} {
		const applied = 50
		r := newTestReplica(t, &fakeLog{last: 50, term: 3}, noSnapshot, applied)
		conf := votersOf("n1", "n2")
		conf.Servers[1].Suffrage = raft.Nonvoter
		require.NoError(t, r.Peers.Configure(conf, index))

		_, err := r.Check()
		require.Equal(t, rejected, err != nil, "%v", err)
	}
}

// HoldsCommitted reports whether the node has a committed entry, given as index and term, safely on disk. This log is
// compacted up to 20, and its last entry, 50, is not synced yet.
func TestANodeConfirmsOnlyDurableEntries(t *testing.T) {
	r := newTestReplica(t, &fakeLog{base: 20, last: 50, unsynced: 1, term: 3}, noSnapshot, nothingApplied)

	end, err := r.DurableEnd()
	require.NoError(t, err)
	require.Equal(t, Position{49, 3}, end)

	for entry, holds := range map[Position]bool{
		{19, 2}: true, // compacted, and therefore committed
		{20, 3}: true,
		{49, 3}: true,
		{20, 4}: false,
		{49, 4}: false,
		{49, 2}: false,
		{50, 3}: false, // not synced yet
		{51, 3}: false,
	} {
		require.Equal(t, holds, r.HoldsCommitted(entry), "%v", entry)
	}
}

// When no peer can repair the log, DiscardDamage cuts it at the first damaged entry that the snapshot does not cover.
// It first records that entries may be lost (the doubt), so that a crash cannot hide the cut.
func TestANodeIsInDoubtBeforeItCutsTheFirstDamageAboveItsSnapshot(t *testing.T) {
	// prevTerm is the term of the entry before the cut. It is given only if that entry is damaged too.
	type cutAt struct{ index, prevTerm uint64 }
	const snapshotAt, applied = 20, 20

	for name, c := range map[string]struct {
		damage []LogDamage
		cut    []cutAt
	}{
		"up to the snapshot": {[]LogDamage{{First: 19, Last: 20}}, nil},
		"across it":          {[]LogDamage{{First: 19, Last: 21}}, []cutAt{{index: 21, prevTerm: 3}}},
		"right after it":     {[]LogDamage{{First: 21, Last: 21}}, []cutAt{{index: 21}}},
		"in three places":    {[]LogDamage{{First: 5, Last: 5}, {First: 30, Last: 31}, {First: 40, Last: 40}}, []cutAt{{index: 30}}},
		"at the end":         {[]LogDamage{{First: 51, OpenEnd: true}}, []cutAt{{index: 51}}},
	} {
		log := &fakeLog{last: 50, term: 3, damage: c.damage}
		r := newTestReplica(t, log, snapshotAt, applied)
		var cut []cutAt
		log.cut = func(at, prevTerm uint64) {
			require.True(t, r.InDoubt(), name)
			cut = append(cut, cutAt{at, prevTerm})
		}

		require.NoError(t, r.DiscardDamage(), name)
		require.Equal(t, c.cut, cut, name)
		require.Equal(t, cut != nil, r.InDoubt(), name)
	}
}

// The doubt file keeps a node that may have lost entries from voting. It has that effect even if its content is
// unreadable.
func TestADoubtOutlastsDamageToItsNote(t *testing.T) {
	path := t.TempDir()
	require.NoError(t, os.WriteFile(filepath.Join(path, doubtName), []byte("torn"), 0o600))

	d, err := OpenDoubt(datadir.On(nil, path))
	require.NoError(t, err)
	require.True(t, d.on.Load())
}

// A directory whose identity names no cluster must be empty. A log, a snapshot or a state in it counts as damage.
func TestADirectoryWithoutAClusterMayHoldNoData(t *testing.T) {
	require.NoError(t, newTestReplica(t, &fakeLog{}, noSnapshot, nothingApplied).checkFresh())

	require.ErrorIs(t, newTestReplica(t, &fakeLog{last: 1}, noSnapshot, nothingApplied).checkFresh(), datadir.ErrDamaged, "it has a log")
	require.ErrorIs(t, newTestReplica(t, &fakeLog{}, 1, nothingApplied).checkFresh(), datadir.ErrDamaged, "it has a snapshot")
	require.ErrorIs(t, newTestReplica(t, &fakeLog{}, noSnapshot, 1).checkFresh(), datadir.ErrDamaged, "it has a state")
}

// A node saves each peer's directory id and count of starts (incarnation). Even after a restart, it therefore rejects a
// peer that returns with an empty disk or an older copy.
func TestARestartedNodeStillRecognizesAWipedOrRestoredPeer(t *testing.T) {
	r := newTestReplica(t, &fakeLog{}, noSnapshot, nothingApplied)
	n2 := func(directory uid.ID, incarnation uint64) Peer {
		return Peer{ID: "n2", Directory: directory, Incarnation: incarnation}
	}

	require.NoError(t, r.Peers.UpdateFirstHand(n2(fixedID(2), 4)))
	require.NoError(t, r.Peers.UpdateFirstHand(n2(fixedID(2), 5)))

	// This node restarts, and n2 is removed.
	b := reopenPeers(t, r)
	require.NoError(t, b.Configure(votersOf("n1", "n3"), 5))
	require.NoError(t, b.Configure(votersOf("n1", "n2", "n3"), 4))
	require.False(t, b.Configured("n2"), "older members do not come back")

	// An earlier start and another directory are rejected, but the last known start is accepted.
	require.ErrorIs(t, b.UpdateFirstHand(n2(fixedID(2), 4)), datadir.ErrWiped)
	require.ErrorIs(t, b.UpdateFirstHand(n2(fixedID(3), 6)), datadir.ErrWiped)
	require.NoError(t, b.UpdateFirstHand(n2(fixedID(2), 5)))

	// A new directory may take a new voter id, but only where TLS is required.
	renewed := n2(fixedID(3), 6)
	renewed.Voter = peer.NewVoterID("n2")
	require.ErrorIs(t, b.UpdateFirstHand(renewed), datadir.ErrWiped, "no certificate proves the name")
	b.certified = true
	require.NoError(t, b.UpdateFirstHand(renewed))
	require.Contains(t, b.EverMembers(), "n2", "a new voter id does not hide a removal")
}

// A node saves the furthest end of each peer's log, as index and term, so that it can tell the peer if entries have
// gone missing.
func TestANodeRemembersTheBestLogOfAPeerAcrossRestartsOfBoth(t *testing.T) {
	r := newTestReplica(t, &fakeLog{}, noSnapshot, nothingApplied)
	require.NoError(t, r.Peers.UpdateFirstHand(Peer{ID: "n2", Directory: fixedID(2), Incarnation: 1}))

	// A later term beats a longer log, so the best of these ends is index 50 in term 3.
	for _, end := range []Position{{60, 2}, {50, 3}, {49, 3}, {70, 2}} {
		r.Peers.NoteEnd("n2", end)
	}
	require.NoError(t, r.Peers.Save())

	b := reopenPeers(t, r)
	require.NoError(t, b.UpdateFirstHand(Peer{ID: "n2", Directory: fixedID(2), Incarnation: 2}))
	p, _ := b.Get("n2")
	require.Equal(t, Position{50, 3}, p.LogEnd())
}

// receiveSnapshot stores a leader's snapshot of the state at index, as Raft does before it asks for the installation.
func receiveSnapshot(t *testing.T, r *Replica, label Position, index uint64) {
	conf, confIndex := r.Peers.Configuration()
	sink, err := r.Snapshots.Create(raft.SnapshotVersionMax, label.Index, label.Term, conf, confIndex, nil)
	require.NoError(t, err)

	state := &fakeState{index: index}
	_, err = sink.Write(snapshot.EncodeStateHeader(index, state.Term()))
	require.NoError(t, err)
	_, err = state.WriteTo(sink)
	require.NoError(t, err)
	require.NoError(t, sink.Close())
}

// An installation clears a log that doesn't show its label. That loses nothing if the log is shorter or has another entry
// there. But an unreadable entry may be the label, and then the entries after it may be committed. Nobody remembers the end of
// this log, so only the installation itself can notice.
func TestAnInstallationRaisesTheDoubtIfItMayClearCommittedEntries(t *testing.T) {
	label := Position{Index: 20, Term: 3}
	damagedLabel := []LogDamage{{First: 20, Last: 20}}
	for name, c := range map[string]struct {
		log   fakeLog
		doubt bool
	}{
		"a shorter log":                  {log: fakeLog{last: 19, term: 3}},
		"another entry at the label":     {log: fakeLog{last: 50, term: 2}},
		"an unreadable label at the end": {log: fakeLog{last: 20, term: 3, damage: damagedLabel}},
		"entries after such a label":     {log: fakeLog{last: 21, term: 3, damage: damagedLabel}, doubt: true},
	} {
		t.Run(name, func(t *testing.T) {
			r := newTestReplica(t, &c.log, noSnapshot, nothingApplied)
			receiveSnapshot(t, r, label, 30)

			_, err := r.Check()

			require.NoError(t, err)
			require.Equal(t, label.Index, c.log.last, "the log was cleared")
			require.Equal(t, c.doubt, r.InDoubt())
		})
	}
}

// An installation explains a log that ends before the installed state. It doesn't explain one that ends before entries which
// the node has applied since, while it was still waiting for its floor to rise.
func TestAnUnfinishedInstallationHidesNoLossOfLaterEntries(t *testing.T) {
	log := &fakeLog{}
	r := newTestReplica(t, log, noSnapshot, nothingApplied)
	receiveSnapshot(t, r, Position{Index: 20, Term: 3}, 30)
	_, err := r.Check()
	require.NoError(t, err)
	require.False(t, r.InDoubt())

	state := r.State.(*fakeState)
	state.index, state.floor = 40, 10
	log.last = 39
	_, err = r.Check()

	require.NoError(t, err)
	require.True(t, r.InDoubt())
	require.NotNil(t, r.Snapshots.Pending())
}

// After a crash, nothing tells whether the marker of an aborted installation has replaced an earlier one. So the marker must
// not explain a log that ends before the state, which may have lost acknowledged entries.
func TestAnAbortedInstallationHidesNoLossOfEntries(t *testing.T) {
	r := newTestReplica(t, &fakeLog{base: 20, last: 29, term: 3}, 30, 30)
	r.State.(*fakeState).floor = 10

	aborted := &snapshot.Marker{Phase: snapshot.PhaseInstalling, ID: "never renamed", LabelIndex: 50, LabelTerm: 3}
	require.NoError(t, snapshot.MarkerFile(r.Dir).Save(aborted))
	require.NoError(t, r.openSnapshots())

	_, err := r.Check()

	require.NoError(t, err)
	require.True(t, r.InDoubt())
	require.True(t, r.Doubt.Note().Unconfirmed, "the state may have come from another node")
	require.False(t, r.Snapshots.Pending().Own, "a recovery must not rely on this node")
	start, _ := r.Snapshots.Start()
	require.LessOrEqual(t, start, uint64(29), "Raft must leave no gap in the log")
}
