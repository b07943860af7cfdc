package cluster

import (
	"bytes"
	"encoding/json"
	"io"
	"log/slog"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/raft"
	"github.com/stretchr/testify/require"
	"pgregory.net/rapid"

	"penstock/cluster/datadir"
	"penstock/cluster/hraft"
	"penstock/cluster/replica"
	"penstock/cluster/snapshot"
	"penstock/internal/testkit/bubble"
	"penstock/internal/testkit/wait"
)

// storeBench is a snapshot store over a log in memory, with a state machine.
type storeBench struct {
	dir   string
	log   *memLog
	sm    *toySM
	store *snapshot.Store
}

func newStoreBench(t require.TestingT, dir string) *storeBench {
	b := &storeBench{dir: dir, log: &memLog{}, sm: &toySM{}}
	b.reopen(t)
	return b
}

func (b *storeBench) reopen(t require.TestingT) {
	ls := hraft.NewLogStore(b.log)
	s, err := snapshot.Open(datadir.On(nil, b.dir), ls, slog.New(slog.DiscardHandler), nil)
	require.NoError(t, err)
	s.Floor = snapshot.NewFloor(ls, b.sm, s, slog.New(slog.DiscardHandler))
	b.store = s
}

// replica returns the parts that the checks at startup use.
func (b *storeBench) replica(t *testing.T) *replica.Replica {
	bk, err := replica.OpenPeers(datadir.On(nil, b.dir), "n1", true, nil, nil)
	require.NoError(t, err)
	d, err := replica.OpenDoubt(datadir.On(nil, b.dir))
	require.NoError(t, err)
	return &replica.Replica{
		Config:    replica.Config{Logger: slog.New(slog.DiscardHandler)},
		Log:       hraft.NewLogStore(b.log),
		WAL:       b.log,
		State:     b.sm,
		Snapshots: b.store,
		Peers:     bk,
		Doubt:     d,
		Identity:  &replica.IdentityFile{},
	}
}

func check(r *replica.Replica) error {
	_, err := r.Check()
	return err
}

func (b *storeBench) fill(t require.TestingT, from, to, term uint64) {
	for i := from; i <= to; i++ {
		require.NoError(t, b.log.StoreLog(&raft.Log{Index: i, Term: term, Type: raft.LogCommand}))
	}
}

var oneServer = raft.Configuration{Servers: []raft.Server{{ID: "n1", Address: "n1"}}}

// local takes a snapshot of the state machine as Raft does.
func (b *storeBench) local(t require.TestingT, index uint64) error {
	f, err := (&replica.Replica{State: b.sm}).Freeze(b.store.Generation(), nil)
	require.NoError(t, err)
	sink, err := b.store.Create(1, index, b.sm.state.Term, oneServer, 1, nil)
	require.NoError(t, err)
	if err := f.Persist(sink); err != nil {
		sink.Cancel()
		return err
	}
	return nil
}

func stateBytes(index, term uint64) []byte {
	b, _ := json.Marshal(toyState{Index: index, Term: term, Commands: []string{"state"}})
	return append(snapshot.EncodeStateHeader(index, term), b...)
}

// receive runs an installation up to the point where Raft closes its sink.
func (b *storeBench) receive(t require.TestingT, label, labelTerm, state, stateTerm uint64) (raft.SnapshotSink, error) {
	sink, err := b.store.Create(1, label, labelTerm, oneServer, 1, nil)
	require.NoError(t, err)
	data := stateBytes(state, stateTerm)
	for _, part := range [][]byte{data[:5], data[5:]} { // the header need not come in one piece
		if _, err := sink.Write(part); err != nil {
			sink.Cancel()
			return nil, err
		}
	}
	return sink, sink.Close()
}

func TestSentLabelIsBelowTheFloorAndListedIndexIsTheState(t *testing.T) {
	b := newStoreBench(t, t.TempDir())
	b.fill(t, 1, 50, 3)
	b.sm.state = toyState{Index: 40, Term: 3, Floor: 20}
	require.NoError(t, b.local(t, 41)) // Raft's own label counts a barrier after the last command
	list, err := b.store.List()
	require.NoError(t, err)
	require.Equal(t, uint64(40), list[0].Index)
	meta, r, err := b.store.Open(list[0].ID)
	require.NoError(t, err)
	require.Equal(t, []uint64{19, 3}, []uint64{meta.Index, meta.Term})
	require.Equal(t, 1, b.store.Floor.Pinned())
	all, err := io.ReadAll(r)
	require.NoError(t, err)
	require.Equal(t, meta.Size, int64(len(all)))
	require.NoError(t, r.Close())
	require.Zero(t, b.store.Floor.Pinned(), "the snapshot was never sent")
}

// I3: a label and all entries above it stay in the log while its transfer runs. This holds for any floor, any snapshots
// and any order of events.
func TestLabelAndLaterEntriesStayInTheLog(t *testing.T) {
	root := t.TempDir()
	rapid.Check(t, func(t *rapid.T) {
		dir, err := os.MkdirTemp(root, "")
		require.NoError(t, err)
		b := newStoreBench(t, dir)
		last := uint64(2)
		b.fill(t, 1, last, 1)
		var open []raft.SnapshotMeta
		var readers []io.ReadCloser
		for range rapid.IntRange(1, 30).Draw(t, "steps") {
			switch rapid.IntRange(0, 4).Draw(t, "step") {
			case 0:
				n := rapid.Uint64Range(1, 20).Draw(t, "grow")
				b.fill(t, last+1, last+n, 1)
				last += n
				b.sm.state.Index, b.sm.state.Term = last, 1
			case 1:
				b.sm.state.Floor = max(b.sm.state.Floor, rapid.Uint64Range(1, b.sm.state.Index+1).Draw(t, "floor"))
			case 2:
				if b.sm.state.Index >= 2 && b.local(t, last) == nil {
					require.NoError(t, b.log.DeleteRange(0, last-1))
				}
			case 3:
				list, err := b.store.List()
				require.NoError(t, err)
				if len(list) == 0 {
					continue
				}
				meta, r, err := b.store.Open(list[0].ID)
				require.NoError(t, err)
				r.(*snapshot.Reader).Assign("n9")
				open, readers = append(open, *meta), append(readers, r)
			case 4:
				b.store.Floor.Advance()
			}
			for _, m := range open {
				for i := m.Index; i <= last; i++ {
					require.NoError(t, b.log.GetLog(i, &raft.Log{}), "label %d, index %d", m.Index, i)
				}
				require.GreaterOrEqual(t, m.Index, uint64(2))
			}
			for i := max(b.sm.Floor()-1, 1); i <= last; i++ {
				require.NoError(t, b.log.GetLog(i, &raft.Log{}), "floor %d, index %d", b.sm.Floor(), i)
			}
		}
		for _, r := range readers {
			r.Close()
		}
	})
}

// A receiver that hangs during a transfer holds the floor as long as one that hangs after it. A receiver that is slow,
// or is restoring the snapshot, keeps holding the floor.
func TestStalledTransferReleasesTheFloor(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b := newStoreBench(t, t.TempDir())
		b.fill(t, 1, 50, 1)
		for _, i := range []uint64{10, 20} {
			b.sm.state = toyState{Index: i, Term: 1, Floor: 5, Commands: make([]string, 1000)}
			require.NoError(t, b.local(t, i))
		}
		k := b.store.Floor
		stalled := make(chan string, 1)
		k.Stalled = func(peer string) { stalled <- peer }
		send := func() *snapshot.Reader {
			_, r, err := b.store.Open(b.store.Newest().ID)
			require.NoError(t, err)
			return r.(*snapshot.Reader)
		}
		holdsAfter := func(d time.Duration) bool {
			time.Sleep(d)
			k.Advance()
			return k.Pinned() > 0
		}
		read := func(r io.Reader) {
			_, err := r.Read(make([]byte, 100))
			require.NoError(t, err)
		}
		r := send()
		require.True(t, holdsAfter(2*time.Minute), "it is being checked here and not sent yet")
		r.Assign("n9")
		for range 3 {
			require.True(t, holdsAfter(59*time.Second), "slow, but it goes on")
			read(r)
		}
		require.False(t, holdsAfter(61*time.Second))
		require.Equal(t, "n9", <-stalled)
		require.NoError(t, r.Close())

		b.fill(t, 51, 60, 1)
		b.sm.state = toyState{Index: 30, Term: 1, Floor: 5, Commands: []string{strings.Repeat("x", 20<<20)}} // 20 s to restore
		require.NoError(t, b.local(t, 30))
		r = send()
		r.Assign("n9")
		_, err := io.Copy(io.Discard, r)
		require.NoError(t, err)
		require.True(t, holdsAfter(75*time.Second), "it is restored there")
		require.False(t, holdsAfter(10*time.Second), "so long that it hangs")
		require.Equal(t, "n9", <-stalled)
		require.NoError(t, r.Close())

		r = send()
		r.Assign("n9")
		require.NoError(t, r.Close())
		require.True(t, holdsAfter(59*time.Second), "the entries behind it come")
		require.False(t, holdsAfter(2*time.Second))
		require.Empty(t, stalled)
	})
}

func TestInstallationOfAHeldLabelIsRejected(t *testing.T) {
	b := newStoreBench(t, t.TempDir())
	b.fill(t, 1, 30, 2)
	_, err := b.receive(t, 20, 2, 40, 2)
	require.ErrorIs(t, err, snapshot.ErrAlreadyHeld)
	require.NoError(t, b.log.Reset(25, 2))
	_, err = b.receive(t, 20, 2, 40, 2)
	require.ErrorIs(t, err, snapshot.ErrBackwards)
	_, err = b.receive(t, 25, 2, 40, 2)
	require.ErrorIs(t, err, snapshot.ErrAlreadyHeld, "the base is held")
	entries, err := os.ReadDir(b.store.Dir.Path)
	require.NoError(t, err)
	require.Empty(t, entries)
	require.Nil(t, b.store.Pending())
}

func TestLocalSnapshotNeverGoesBackwards(t *testing.T) {
	b := newStoreBench(t, t.TempDir())
	b.fill(t, 1, 50, 1)
	b.sm.state = toyState{Index: 10, Term: 1}
	require.NoError(t, b.local(t, 10))
	require.ErrorIs(t, b.local(t, 10), snapshot.ErrBackwards)
	// This snapshot began before an installation arrived.
	b.sm.state.Index = 20
	f, err := (&replica.Replica{State: b.sm}).Freeze(b.store.Generation(), nil)
	require.NoError(t, err)
	sink, err := b.store.Create(1, 20, 1, oneServer, 1, nil)
	require.NoError(t, err)
	_, err = b.receive(t, 60, 2, 70, 2)
	require.NoError(t, err)
	require.ErrorIs(t, f.Persist(sink), snapshot.ErrBackwards)
}

func TestTwoSnapshotsAreKeptAndTheLogIsCompactedToTheOlder(t *testing.T) {
	b := newStoreBench(t, t.TempDir())
	b.fill(t, 1, 50, 1)
	for _, i := range []uint64{10, 20, 30} {
		b.sm.state = toyState{Index: i, Term: 1, Floor: 100}
		require.NoError(t, b.local(t, i))
		b.log.allowed = i
		b.store.Floor.Advance()
		base, _ := b.log.Base()
		require.Equal(t, map[uint64]uint64{10: 0, 20: 9, 30: 19}[i], base, "entry 10 or 20 itself stays")
	}
	list, err := b.store.List()
	require.NoError(t, err)
	require.Len(t, list, 2)
	require.Equal(t, []uint64{30, 20}, []uint64{list[0].Index, list[1].Index})
}

// A node that lost its log receives the same state as in its own snapshot from before the restart. With the same id,
// one file would be listed twice. Then the second snapshot from now and all later ones would fail, and the log would
// grow.
func TestSnapshotIDsDoNotRepeatAfterARestart(t *testing.T) {
	b := newStoreBench(t, t.TempDir())
	b.fill(t, 1, 50, 1)
	b.sm.state = toyState{Index: 40, Term: 1}
	require.NoError(t, b.local(t, 40))
	own := b.store.Newest().ID
	b.log = &memLog{}
	b.reopen(t)
	sink, err := b.receive(t, 24, 1, 40, 1)
	require.NoError(t, err)
	require.NotEqual(t, own, sink.ID())
	require.NoError(t, check(b.replica(t)))
	require.Len(t, b.store.All(), 1)
	b.fill(t, 25, 100, 1)
	_, catching, err := b.store.CatchingUp()
	require.NoError(t, err)
	require.False(t, catching)
	for _, i := range []uint64{60, 70, 80} {
		b.sm.state.Index = i
		require.NoError(t, b.local(t, i))
	}
	require.Len(t, b.store.All(), snapshot.KeepSnapshots)
}

func TestOldSnapshotWithoutItsFileCountsAsRemoved(t *testing.T) {
	b := newStoreBench(t, t.TempDir())
	b.fill(t, 1, 50, 1)
	for _, i := range []uint64{10, 20, 30, 40} {
		b.sm.state = toyState{Index: i, Term: 1}
		require.NoError(t, b.local(t, i))
		if i == 20 {
			require.NoError(t, os.Remove(b.store.Path(b.store.All()[1].ID)))
		}
	}
	require.Len(t, b.store.All(), snapshot.KeepSnapshots)
}

// watchedState calls restored as soon as readers can see the new state.
type watchedState struct {
	*toySM
	restored func()
}

func (s watchedState) Restore(r io.Reader) error {
	defer s.restored()
	return s.toySM.Restore(r)
}

// Readers trust each entry up to the applied index. A former leader's log ends with entries that were never committed.
func TestAnInstalledStateNeverCoversAnUncommittedEntry(t *testing.T) {
	b := newStoreBench(t, t.TempDir())
	b.fill(t, 1, 30, 1)
	b.sm.state = toyState{Index: 10, Term: 1}
	_, err := b.receive(t, 24, 2, 48, 2)
	require.NoError(t, err)
	var below, above error
	state := watchedState{b.sm, func() { below, above = b.log.GetLog(11, new(raft.Log)), b.log.GetLog(30, new(raft.Log)) }}
	_, err = b.store.CompleteInstall(state, b.store.Pending(), bytes.NewReader(stateBytes(48, 2)))
	require.NoError(t, err)
	require.ErrorIs(t, below, raft.ErrLogNotFound)
	require.ErrorIs(t, above, raft.ErrLogNotFound)
}

// withFetchedState returns a node whose state has applied entry 48 of term 2, from a fetched snapshot. Its log holds the
// snapshot's label, so it stays. After entry 30, that log has entries of the given term.
func withFetchedState(t *testing.T, last, term uint64) (*storeBench, *view) {
	b := newStoreBench(t, t.TempDir())
	b.fill(t, 1, 30, 1)
	b.fill(t, 31, last, term)
	sink, err := b.store.Create(1, 24, 1, oneServer, 1, nil)
	require.NoError(t, err)
	sink.(*snapshot.Sink).Fetched = true
	_, err = sink.Write(stateBytes(48, 2))
	require.NoError(t, err)
	v := &view{replica: b.replica(t)}
	require.NoError(t, v.replica.PrepareForFetched(replica.Position{Index: 48, Term: 2}))
	require.NoError(t, sink.Close())
	require.NoError(t, check(v.replica))
	return b, v
}

func TestAFetchedStateConfirmsNoOtherLogAfterFurtherDamage(t *testing.T) {
	t.Run("the snapshot is lost", func(t *testing.T) {
		b, v := withFetchedState(t, 40, 1)
		require.False(t, v.replica.InDoubt(), "a short log has lost nothing")
		require.NoError(t, os.RemoveAll(filepath.Join(b.dir, "snapshots")))
		for range 2 { // the first start forgets the installation
			b.reopen(t)
			v := view{replica: b.replica(t)}
			require.NoError(t, check(v.replica))
			require.Zero(t, v.committed())
		}
	})
	t.Run("the entry at the applied index is lost", func(t *testing.T) {
		b, _ := withFetchedState(t, 60, 1)
		require.NoError(t, b.log.DeleteRange(48, 60))
		b.reopen(t)
		v := view{replica: b.replica(t)}
		require.NoError(t, check(v.replica))
		require.Zero(t, v.committed())
	})
	t.Run("a log that had the entry stays confirmed", func(t *testing.T) {
		b, v := withFetchedState(t, 60, 2)
		require.False(t, v.replica.InDoubt())
		require.NoError(t, b.log.DeleteRange(48, 60))
		require.Equal(t, uint64(48), v.committed())
	})
}

func TestAFetchedStateConfirmsOnlyALogThatLeadsToIt(t *testing.T) {
	for name, c := range map[string]struct{ last, term, committed uint64 }{
		"the same entries":         {60, 2, 48},
		"other entries":            {60, 1, 0},
		"other entries, and fewer": {40, 1, 24},
	} {
		b, v := withFetchedState(t, c.last, c.term)
		require.Equal(t, c.committed, v.committed(), name)

		_, err := b.receive(t, 70, 2, 80, 2)
		require.NoError(t, err)
		require.LessOrEqual(t, v.committed(), c.committed, "%s: a further snapshot proves nothing before it has reset the log", name)
	}
}

// After a crash at any step of an installation, the next start either completes it or finds no trace of it.
func TestCrashAtEachStepOfAnInstallation(t *testing.T) {
	const label, state = 24, 48
	begin := func(t *testing.T) *storeBench {
		b := newStoreBench(t, t.TempDir())
		b.fill(t, 1, 10, 1)
		b.sm.state = toyState{Index: 10, Term: 1}
		return b
	}
	complete := func(t *testing.T, b *storeBench) {
		t.Helper()
		b.reopen(t)
		require.NoError(t, check(b.replica(t)))
		base, term := b.log.Base()
		require.Equal(t, []uint64{label, 2}, []uint64{base, term})
		applied, _ := b.sm.Applied()
		require.Equal(t, uint64(state), applied)
		require.Equal(t, snapshot.PhaseCatchingUp, b.store.Pending().Phase)
		list, err := b.store.List()
		require.NoError(t, err)
		require.Len(t, list, 1)
		require.Equal(t, uint64(label), list[0].Index, "Raft starts from the label while the log is short")
		_, _, err = b.store.Open(list[0].ID)
		require.Error(t, err, "and sends nothing on")
		b.fill(t, label+1, state, 2)
		b.reopen(t)
		require.NoError(t, check(b.replica(t)))
		require.Nil(t, b.store.Pending())
		list, err = b.store.List()
		require.NoError(t, err)
		require.Equal(t, uint64(state), list[0].Index)
	}
	t.Run("before the sink is closed", func(t *testing.T) {
		b := begin(t)
		sink, err := b.store.Create(1, label, 2, oneServer, 1, nil)
		require.NoError(t, err)
		_, err = sink.Write(stateBytes(state, 2))
		require.NoError(t, err)
		b.reopen(t)
		require.NoError(t, check(b.replica(t)))
		applied, _ := b.sm.Applied()
		require.Equal(t, uint64(10), applied)
		entries, err := os.ReadDir(b.store.Dir.Path)
		require.NoError(t, err)
		require.Empty(t, entries)
	})
	t.Run("between the marker and the snapshot", func(t *testing.T) {
		b := begin(t)
		require.NoError(t, snapshot.MarkerFile(datadir.On(nil, b.dir)).Save(&snapshot.Marker{Phase: snapshot.PhaseInstalling, ID: "none", LabelIndex: label, LabelTerm: 2}))
		b.reopen(t)
		require.NoError(t, check(b.replica(t)))
		require.Nil(t, b.store.Pending())
		last, _ := b.log.LastIndex()
		require.Equal(t, uint64(10), last)
	})
	t.Run("before the state is restored", func(t *testing.T) {
		b := begin(t)
		_, err := b.receive(t, label, 2, state, 2)
		require.NoError(t, err)
		complete(t, b)
	})
	t.Run("between the reset of the log and the state", func(t *testing.T) {
		b := begin(t)
		_, err := b.receive(t, label, 2, state, 2)
		require.NoError(t, err)
		require.NoError(t, b.log.Reset(label, 2))
		complete(t, b)
	})
	t.Run("before the marker moves on", func(t *testing.T) {
		b := begin(t)
		_, err := b.receive(t, label, 2, state, 2)
		require.NoError(t, err)
		require.NoError(t, b.sm.Restore(bytes.NewReader(stateBytes(state, 2)[snapshot.StateHeaderLen:])))
		require.NoError(t, b.log.Reset(label, 2))
		complete(t, b)
	})
	t.Run("a state machine that is past it keeps its state", func(t *testing.T) {
		b := begin(t)
		b.sm.state = toyState{Index: 60, Term: 2}
		_, err := b.receive(t, label, 2, state, 2)
		require.NoError(t, err)
		b.reopen(t)
		require.NoError(t, check(b.replica(t)))
		applied, _ := b.sm.Applied()
		require.Equal(t, uint64(60), applied)
		require.Equal(t, uint64(60), b.store.Pending().Until)
	})
}

// Applied entries that are missing from the log were acknowledged, and this node has lost them. A node with peers is in
// doubt, and receives them again from the end of its log. A cluster of one does not start.
func TestLostLogTailIsADoubtWithPeersAndDamageWithout(t *testing.T) {
	for name, state := range map[string]toyState{"state ahead": {Index: 40, Term: 1}, "state from the snapshot": {}} {
		t.Run(name, func(t *testing.T) {
			b := newStoreBench(t, t.TempDir())
			b.fill(t, 1, 50, 1)
			b.sm.state = toyState{Index: 40, Term: 1}
			require.NoError(t, b.local(t, 40))
			b.log.entries = b.log.entries[:30]
			b.sm.state = state
			c := b.replica(t)
			c.Single = true
			err := check(c)
			require.ErrorIs(t, err, datadir.ErrDamaged)
			require.Equal(t, datadir.ExitDamage, datadir.ExitCodeOf(err, 0))
			require.False(t, c.InDoubt())

			c = b.replica(t)
			require.NoError(t, check(c))
			require.True(t, c.InDoubt())
			list, err := b.store.List()
			require.NoError(t, err)
			require.Equal(t, uint64(30), list[0].Index, "Raft goes on where the log ends")
			b.reopen(t)
			c = b.replica(t)
			require.True(t, c.InDoubt(), "durable")
			b.log.entries = b.log.entries[:20] // and again
			require.NoError(t, check(c))
			list, err = b.store.List()
			require.NoError(t, err)
			require.Equal(t, uint64(20), list[0].Index)
			b.fill(t, 21, 40, 1)
			require.NoError(t, check(c))
			list, err = b.store.List()
			require.NoError(t, err)
			require.Equal(t, uint64(40), list[0].Index)
		})
	}
}

func TestDamagedSnapshotIsSetAsideAndTheOtherServes(t *testing.T) {
	b := newStoreBench(t, t.TempDir())
	b.fill(t, 1, 50, 1)
	for _, i := range []uint64{10, 20} {
		b.sm.state = toyState{Index: i, Term: 1, Commands: []string{"x"}}
		require.NoError(t, b.local(t, i))
	}
	path := b.store.Path(b.store.Newest().ID)
	raw, err := os.ReadFile(path)
	require.NoError(t, err)
	raw[20] ^= 4
	require.NoError(t, os.WriteFile(path, raw, 0o600))
	b.sm.state = toyState{}
	b.reopen(t)
	require.NoError(t, check(b.replica(t)))
	applied, _ := b.sm.Applied()
	require.Equal(t, uint64(10), applied)
	_, err = os.Stat(path + ".damaged")
	require.NoError(t, err, "set aside, not deleted")
}

func TestStatePastALogWithoutSnapshotsMakesOne(t *testing.T) {
	b := newStoreBench(t, t.TempDir())
	require.NoError(t, b.log.Reset(30, 1))
	b.fill(t, 31, 50, 1)
	b.sm.state = toyState{Index: 40, Term: 1}
	c := b.replica(t)
	require.NoError(t, c.Peers.Configure(oneServer, 1))
	require.NoError(t, check(c))
	require.Equal(t, uint64(40), b.store.Newest().StateIndex)
}

func TestOnlyATransferToANonvoterYieldsToAFullLog(t *testing.T) {
	t.Parallel()
	bubble.Test(t, func(t *testing.T) {
		nodes, leader := startCalm(t, 3)
		others := otherNodes(nodes, leader)
		nonvoter, voter := others[0], others[1]
		wait.Until(t, 10*time.Second, func() bool {
			return leader.c.Demote(within(t, 3*time.Second), nonvoter.id, true) == nil
		}, "it has no vote")
		mustYield := leader.c.replica.Floor.MustYield
		leader.c.cfg.LogAlmostFull = func() bool { return false }
		require.False(t, mustYield(nonvoter.id))
		leader.c.cfg.LogAlmostFull = func() bool { return true }
		require.True(t, mustYield(nonvoter.id))
		require.False(t, mustYield(voter.id))
	})
}
