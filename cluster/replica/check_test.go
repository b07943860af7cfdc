package replica

import (
	"os"
	"path/filepath"
	"testing"

	"github.com/hashicorp/raft"
	"github.com/stretchr/testify/require"

	"penstock/cluster/datadir"
	"penstock/cluster/peer"
	"penstock/cluster/uid"
)

func TestANodeIsInDoubtIfAnyoneRemembersMoreOfItsLog(t *testing.T) {
	for name, c := range map[string]struct {
		own   Position
		peers []Position
		doubt bool
	}{
		"all remember this end":        {Position{50, 3}, []Position{{50, 3}}, false},
		"it noted one more entry":      {Position{51, 3}, nil, true},
		"it noted a later term":        {Position{40, 4}, nil, true},
		"it noted a replaced tail":     {Position{60, 2}, nil, false},
		"a peer knows one more entry":  {Position{}, []Position{{51, 3}, {40, 3}}, true},
		"a peer knows a later term":    {Position{}, []Position{{40, 4}, {45, 3}}, true},
		"the second peer knows a term": {Position{}, []Position{{45, 3}, {40, 4}}, true},
	} {
		r := replicaOf(t, &fakeLog{last: 50, term: 3}, 0, 0)
		r.Peers.NoteOwnEnd(c.own)
		r.Peers.NoteOwnEnd(Position{1, 1})
		require.NoError(t, r.Peers.Close())
		r.Peers = peersOnDisk(t, r)
		var remembered RememberedEnd
		for _, end := range c.peers {
			remembered.Add("n2", end)
		}
		require.NoError(t, r.CompareEnd(remembered), name)
		require.Equal(t, c.doubt, r.InDoubt(), name)
	}
}

func TestAStartingNodeNoticesEverythingThatItsLogLacks(t *testing.T) {
	damaged := func(d LogDamage) fakeLog { return fakeLog{damage: []LogDamage{d}} }
	for name, c := range map[string]struct {
		log               fakeLog // ends at 50
		snapshot, applied uint64
		need              Need
		doubt             bool
	}{
		"whole":                     {fakeLog{}, 50, 50, NeedNothing, false},
		"state past the end":        {fakeLog{}, 20, 51, NeedNothing, true},
		"snapshot past the end":     {fakeLog{}, 51, 50, NeedNothing, true},
		"cut below its mark":        {fakeLog{short: true}, 20, 20, NeedNothing, true},
		"damaged end":               {damaged(LogDamage{First: 51, OpenEnd: true}), 20, 20, NeedEntries, true},
		"damage below the snapshot": {damaged(LogDamage{First: 9, Last: 9}), 20, 20, NeedEntries, false},
		"damage without an entry":   {damaged(LogDamage{}), 20, 20, NeedNothing, false},
		"hole up to the snapshot":   {damaged(LogDamage{First: 9, Last: 20, Hole: true}), 20, 20, NeedNothing, false},
		"hole past the snapshot":    {damaged(LogDamage{First: 9, Last: 21, Hole: true}), 20, 20, NeedEntries, false},
		"snapshot at the base":      {fakeLog{base: 20}, 20, 19, NeedNothing, false},
		"state at the base":         {fakeLog{base: 20}, 19, 20, NeedNothing, false},
		"nothing at the base":       {fakeLog{base: 20}, 19, 19, NeedSnapshot, false},
	} {
		t.Run(name, func(t *testing.T) {
			c.log.last, c.log.term = 50, 3
			r := replicaOf(t, &c.log, c.snapshot, c.applied)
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
				require.True(t, c.log.base <= start && start <= c.log.last, "Raft starts outside the log, at %d", start)
			}

			r = replicaOf(t, &c.log, c.snapshot, c.applied)
			r.Single = true
			_, err = r.Check()
			require.Equal(t, c.doubt || c.need != NeedNothing, err != nil, "a single node has no help: %v", err)
		})
	}
}

func TestTheOnlyVoterRejectsALogThatEndsBeforeItsMembers(t *testing.T) {
	for index, rejected := range map[uint64]bool{50: false, 51: true} {
		r := replicaOf(t, &fakeLog{last: 50, term: 3}, 0, 50)
		conf := votersOf("n1", "n2")
		conf.Servers[1].Suffrage = raft.Nonvoter
		require.NoError(t, r.Peers.Configure(conf, index))
		_, err := r.Check()
		require.Equal(t, rejected, err != nil, "%v", err)
	}
}

func TestANodeConfirmsOnlyDurableEntries(t *testing.T) {
	r := replicaOf(t, &fakeLog{base: 20, last: 50, unsynced: 1, term: 3}, 0, 0)
	end, err := r.DurableEnd()
	require.NoError(t, err)
	require.Equal(t, Position{49, 3}, end)
	for entry, holds := range map[Position]bool{
		{19, 2}: true, {20, 3}: true, {49, 3}: true,
		{20, 4}: false, {49, 4}: false, {49, 2}: false, {50, 3}: false, {51, 3}: false,
	} {
		require.Equal(t, holds, r.HoldsCommitted(entry), "%v", entry)
	}
}

func TestANodeIsInDoubtBeforeItCutsTheFirstDamageAboveItsSnapshot(t *testing.T) {
	for name, c := range map[string]struct {
		damage []LogDamage
		cut    []uint64 // where, and the term that the log cannot know
	}{
		"up to the snapshot": {[]LogDamage{{First: 19, Last: 20}}, nil},
		"across it":          {[]LogDamage{{First: 19, Last: 21}}, []uint64{21, 3}},
		"right after it":     {[]LogDamage{{First: 21, Last: 21}}, []uint64{21, 0}},
		"in three places":    {[]LogDamage{{First: 5, Last: 5}, {First: 30, Last: 31}, {First: 40, Last: 40}}, []uint64{30, 0}},
		"at the end":         {[]LogDamage{{First: 51, OpenEnd: true}}, []uint64{51, 0}},
	} {
		log := &fakeLog{last: 50, term: 3, damage: c.damage}
		r := replicaOf(t, log, 20, 20)
		var cut []uint64
		log.cut = func(at, prevTerm uint64) {
			require.True(t, r.InDoubt(), name)
			cut = append(cut, at, prevTerm)
		}
		require.NoError(t, r.DiscardDamage(), name)
		require.Equal(t, c.cut, cut, name)
		require.Equal(t, cut != nil, r.InDoubt(), name)
	}
}

func TestADoubtOutlastsDamageToItsNote(t *testing.T) {
	path := t.TempDir()
	require.NoError(t, os.WriteFile(filepath.Join(path, doubtName), []byte("torn"), 0o600))
	d, err := OpenDoubt(datadir.On(nil, path))
	require.NoError(t, err)
	require.True(t, d.on.Load())
}

func TestADirectoryWithoutAClusterMayHoldNoData(t *testing.T) {
	require.NoError(t, replicaOf(t, &fakeLog{}, 0, 0).checkFresh())
	require.ErrorIs(t, replicaOf(t, &fakeLog{last: 1}, 0, 0).checkFresh(), datadir.ErrDamaged)
	require.ErrorIs(t, replicaOf(t, &fakeLog{}, 1, 0).checkFresh(), datadir.ErrDamaged)
	require.ErrorIs(t, replicaOf(t, &fakeLog{}, 0, 1).checkFresh(), datadir.ErrDamaged)
}

func TestARestartedNodeStillRecognizesAWipedOrRestoredPeer(t *testing.T) {
	r := replicaOf(t, &fakeLog{}, 0, 0)
	n2 := func(directory uid.ID, incarnation uint64) Peer {
		return Peer{ID: "n2", Directory: directory, Incarnation: incarnation}
	}
	require.NoError(t, r.Peers.UpdateFirstHand(n2(fixedID(2), 4)))
	require.NoError(t, r.Peers.UpdateFirstHand(n2(fixedID(2), 5)))
	b := peersOnDisk(t, r)
	require.NoError(t, b.Configure(votersOf("n1", "n3"), 5))
	require.NoError(t, b.Configure(votersOf("n1", "n2", "n3"), 4))
	require.False(t, b.Configured("n2"), "older members do not come back")
	require.ErrorIs(t, b.UpdateFirstHand(n2(fixedID(2), 4)), datadir.ErrWiped)
	require.ErrorIs(t, b.UpdateFirstHand(n2(fixedID(3), 6)), datadir.ErrWiped)
	require.NoError(t, b.UpdateFirstHand(n2(fixedID(2), 5)))

	renewed := n2(fixedID(3), 6)
	renewed.Voter = peer.NewVoterID("n2")
	require.ErrorIs(t, b.UpdateFirstHand(renewed), datadir.ErrWiped, "no certificate proves the name")
	b.certified = true
	require.NoError(t, b.UpdateFirstHand(renewed))
	require.Contains(t, b.EverMembers(), "n2", "a new voter id does not hide a removal")
}

func TestANodeRemembersTheBestLogOfAPeerAcrossRestartsOfBoth(t *testing.T) {
	r := replicaOf(t, &fakeLog{}, 0, 0)
	require.NoError(t, r.Peers.UpdateFirstHand(Peer{ID: "n2", Directory: fixedID(2), Incarnation: 1}))
	for _, end := range []Position{{60, 2}, {50, 3}, {49, 3}, {70, 2}} {
		r.Peers.NoteEnd("n2", end)
	}
	require.NoError(t, r.Peers.Save())
	b := peersOnDisk(t, r)
	require.NoError(t, b.UpdateFirstHand(Peer{ID: "n2", Directory: fixedID(2), Incarnation: 2}))
	p, _ := b.Get("n2")
	require.Equal(t, Position{50, 3}, p.LogEnd())
}
