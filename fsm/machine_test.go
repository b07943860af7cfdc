package fsm

import (
	"errors"
	"os"
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/require"

	"penstock/event"
	"penstock/fsm/command"
	"penstock/internal/delivery"
	"penstock/internal/spec"
	"penstock/internal/testkit/frozen"
)

// Skipping a command would make nodes diverge (docs/internals/design/membership.md#versions-and-feature-levels).
func TestUnknownCommandsStopTheMachine(t *testing.T) {
	for name, raw := range map[string][]byte{
		"kind":         {99, 1},
		"version":      {byte(command.KindTick), 9},
		"batch format": {byte(command.KindRequest), 1, 200, 0},
		"feature":      command.Encode(command.Feature{Level: FeatureLevel + 1}),
	} {
		r := newHarness(t)
		_, err := r.m.Apply(1, 1, command.AppendEntry(nil, 1, [][]byte{raw}))
		require.ErrorIs(t, err, command.ErrUnknown, name)

		_, again := r.m.Apply(1, 1, command.AppendEntry(nil, 1, nil))
		require.Equal(t, err, again, "%s: the failure is final", name)
		require.ErrorIs(t, r.m.Checkpoint(), command.ErrUnknown, "%s: nothing half applied is stored", name)
		require.ErrorIs(t, r.m.Err(), command.ErrUnknown)
	}

	// The same holds for an entry of an unknown version.
	r := newHarness(t)
	entry := command.AppendEntry(nil, 1, nil)
	entry[1] = 7
	_, err := r.m.Apply(1, 1, entry)
	require.ErrorIs(t, err, command.ErrUnknown)
}

// A command of a known kind with invalid content does not stop the machine, but gets a status that says what is wrong.
// The raw cases are a kind, a version and one stray byte.
func TestApplyReportsMalformedAndNotEnabledCommands(t *testing.T) {
	r := newHarness(t)
	for raw, want := range map[string]command.Status{
		string([]byte{byte(command.KindAssign), 1, 5}):                                   command.Malformed,
		string([]byte{byte(command.KindTick), 1, 5}):                                     command.Malformed,
		string(command.Encode(command.Carry{})):                                          command.NoSuchChannel,
		string([]byte{byte(command.KindCarry), 1, 5}):                                    command.Malformed,
		string(command.Encode(command.Yield{Index: 1})):                                  command.OK,
		string(command.Encode(command.AuditIntent{})):                                    command.Malformed,
		string(command.Encode(command.AuditOutcome{})):                                   command.Malformed,
		string(command.Encode(command.AuditOutcome{Result: AuditSuccess})):               command.NoSuchIntent,
		string(command.Encode(command.Feature{Level: 1})):                                command.OK,
		string(command.Encode(command.ClusterInit{ClusterID: [16]byte{1}, Name: "one"})): command.OK,
	} {
		r.index++
		res, err := r.m.Apply(r.index, 1, command.AppendEntry(nil, 1, [][]byte{[]byte(raw)}))
		require.NoError(t, err)
		plain, err := command.DecodePlainResult(res[0])
		require.NoError(t, err)
		require.Equal(t, want, plain.Status, "%x", raw)
	}

	// A second ClusterInit begins a new history, but keeps the cluster's id and name.
	require.Equal(t, command.OK, r.applyStatus(command.ClusterInit{ClusterID: [16]byte{2}}), "as after a recovery")
	require.Equal(t, [16]byte{2}, r.m.HistoryID())
	require.Equal(t, [16]byte{1}, r.m.mu.cluster.id)
	require.Equal(t, "one", r.m.ClusterName())
	require.EqualValues(t, 1, r.m.Feature())
}

// After installing a snapshot, a node may receive entries that it has already applied. It skips them if their index and
// term match what it applied, and fails otherwise.
func TestOldEntriesAreSkippedOnlyIfTheyAreTheSame(t *testing.T) {
	// Entries 1 to 20 have term 1, and entry 26 has term 2.
	r := newHarness(t)
	for range 20 {
		r.apply(command.Tick{})
	}
	r.term = 2
	r.index += 5 // indexes without a command: no-ops of Raft
	r.apply(command.Tick{})

	before := dumpOf(t, r.m)
	res, err := r.m.Apply(7, 1, r.log[6])
	require.NoError(t, err)
	require.Nil(t, res)
	require.Equal(t, before, dumpOf(t, r.m))

	// A mismatch stops a machine, so each case needs its own.
	_, err = r.reopen().Apply(7, 2, r.log[6])
	require.ErrorContains(t, err, "applied with term 1")
	_, err = r.reopen().Apply(23, 2, r.log[6])
	require.ErrorContains(t, err, "no command was applied at that index")
	_, err = r.m.Apply(27, 1, r.log[6])
	require.ErrorContains(t, err, "term 1 after term 2")
}

// A ring buffer holds the index and term of the last termSlots applied entries, so that an entry which arrives again
// can be checked against them.
func TestTheAppliedRingForgetsTheOldest(t *testing.T) {
	// The entries have even indexes, and the term changes from 1 to 2 within the ring.
	const firstIndex, forgotten = 10, 300
	var ring recentTerms
	for i := range uint64(termSlots + forgotten) {
		ring.push(appliedEntry{index: firstIndex + 2*i, term: 1 + i/5000})
	}
	require.NoError(t, ring.check(firstIndex, 99), "an entry older than the ring cannot be checked")

	oldest := ring.at(0)
	require.EqualValues(t, firstIndex+2*forgotten, oldest.index)
	require.NoError(t, ring.check(oldest.index, 1))
	require.Error(t, ring.check(oldest.index, 2), "the term is wrong")
	require.Error(t, ring.check(oldest.index+1, 1), "no entry has this index")

	const newestIndex = firstIndex + 2*(termSlots+forgotten-1)
	require.NoError(t, ring.check(newestIndex, 2))
}

// The machine records its state hash every hashInterval log indexes, so that nodes can compare them. Indexes without a
// command get their hashes too, and a restart preserves them.
func TestPeriodicHashesAreTheSameHoweverTheyWereReached(t *testing.T) {
	r := newHarness(t)
	r.putChannel(channelOf("c", batchEmitter("f", 2)))
	for range 5 {
		r.send("c", "", "")
		r.index += 3000
	}

	// One gap in the indexes is longer than all the kept hashes cover.
	r.index += 100 * hashInterval
	r.send("c", "")

	hashes := r.m.Hashes()
	require.Len(t, hashes, hashesKept)
	last := hashes[len(hashes)-1]
	require.Equal(t, r.index/hashInterval, last.K)
	require.Equal(t, last.Hash, hashes[0].Hash, "all slots within the gap have the hash from before it")
	require.Equal(t, dumpOf(t, r.m), dumpOf(t, r.reopen()), "the state survives a restart")
}

func TestApplyMakesACheckpointWhenEnoughChanged(t *testing.T) {
	store := newMemStore()
	m, err := Open(store, Config{DirtyBytes: 1})
	require.NoError(t, err)

	_, err = m.Apply(1, 1, command.AppendEntry(nil, 1, [][]byte{command.Encode(command.Tick{})}))
	require.NoError(t, err)

	h, err := decodeHead(store.head)
	require.NoError(t, err)
	require.EqualValues(t, 1, h.index)
}

type failingStore struct{ *memStore }

var errDisk = errors.New("disk")

func (f failingStore) Write([]byte, []Row) error { return errDisk }

// After a disk error in a checkpoint, the machine applies no further entries.
func TestAFailedCheckpointIsFinal(t *testing.T) { // I11
	m, err := Open(failingStore{newMemStore()}, Config{})
	require.NoError(t, err)
	require.ErrorIs(t, m.Checkpoint(), errDisk)

	_, err = m.Apply(1, 1, command.AppendEntry(nil, 1, nil))
	require.ErrorIs(t, err, errDisk)
}

func TestChangedIsClosedByTheNextEntry(t *testing.T) {
	r := newHarness(t)
	c := r.m.Changed()
	require.Equal(t, c, r.m.Changed())
	select {
	case <-c:
		require.Fail(t, "nothing changed")
	default:
	}

	r.apply(command.Tick{})
	<-c
}

// A stamp is the cluster time in a log entry. An entry with an earlier stamp does not turn the machine's clock back.
func TestStampsNeverGoBack(t *testing.T) {
	r := newHarness(t)
	r.apply(command.Tick{})
	high := r.stamp

	r.stamp -= 5 * second
	r.apply(command.Tick{})
	require.Equal(t, high, r.m.Stamp())
}

func TestLookupFindsIDsWithinTheDedupWindow(t *testing.T) {
	r := newHarness(t)
	a := r.putChannel(channelOf("a"))
	b := r.putChannel(channelOf("b"))
	first := r.send("a", "x", "same").Index
	second := r.send("b", "same").Index

	require.Equal(t, []Found{
		{ChannelIndex: a.Index, Position: event.Position{Index: first, Ordinal: 1}, Seq: 2},
		{ChannelIndex: b.Index, Position: event.Position{Index: second}, Seq: 1},
	}, r.m.Lookup(event.IDHashOf("same")))
	require.Empty(t, r.m.Lookup(event.IDHashOf("never")))
}

// goldenSnapshot restores a committed snapshot, and checks that a new one has the same bytes. A missing one is
// written from live.
func goldenSnapshot(t *testing.T, name string, live *Machine) *Machine {
	b := frozen.Read(t, filepath.Join("testdata", "format", "v1", name), snapshotOf(t, live))
	m, err := readSnapshotMachine(b)
	require.NoError(t, err)
	require.Equal(t, b, snapshotOf(t, m), "a new snapshot has the same bytes")
	return m
}

// Every release must read the committed snapshot and write the same bytes. goldenLog describes the events behind the
// expected values.
func TestGoldenSnapshotRestoresForEver(t *testing.T) {
	r := newHarness(t)
	r.apply(command.ClusterInit{ClusterID: [16]byte{1}, Key: event.HashKey{2}, Name: "golden"})
	path := filepath.Join("testdata", "format", "v1", "snapshot.bin")
	if frozen.Missing(t, path) {
		goldenLog(r)
		require.NoError(t, os.WriteFile(path, snapshotOf(t, r.m), 0o644))
	}

	b, err := os.ReadFile(path)
	require.NoError(t, err)
	m, err := readSnapshotMachine(b)
	require.NoError(t, err)

	require.Equal(t, "golden", m.ClusterName())
	require.Equal(t, []LedgerRow{
		{Emitter: "a", EmitterIndex: 3, Accepted: 7, Delivered: 2, Dead: 1, Poison: 1, Pending: 3},
		{Emitter: "b", EmitterIndex: 4, Accepted: 7, Pending: 7},
	}, ledgerOf(t, m, "c"))
	require.Len(t, m.DeadLetters("c", "a", ""), 2)

	info, ok := m.Retry(delivery.EmitterRef{ChannelIndex: 2, EmitterIndex: 3}, 5)
	require.True(t, ok)
	require.Equal(t, "slow", info.Reason)

	require.Len(t, m.Offsets("c"), 1)
	require.Len(t, m.Lookup(event.IDHashOf("k3")), 1)
	_, ok = m.Rejects(4)
	require.True(t, ok)
	require.Equal(t, b, snapshotOf(t, m), "a new snapshot has the same bytes")
}

// Every release must read this snapshot, which has one dead letter in an unfinished replay, one that was discarded, and
// the audit records of both actions.
func TestGoldenSnapshotOfAuditAndReplayRestoresForEver(t *testing.T) {
	path := filepath.Join("testdata", "format", "v1", "snapshot-replay.bin")
	if frozen.Missing(t, path) {
		r := newHarness(t)
		goldenLog(r)
		e := r.emitter("c", 0)
		r.apply(command.AuditIntent{ID: [16]byte{1}, Actor: "ops", Action: "dlq.replay", Reason: "fixed", RequestID: "r1", Targets: []string{"x"}})
		r.apply(command.AuditIntent{ID: [16]byte{2}, Actor: "ops", Action: "dlq.discard"})
		r.apply(command.ReplayClaim{
			EmitterRef: e.EmitterRef,
			Epoch:      e.Epoch,
			Node:       e.Owner,
			ID:         [16]byte{1},
			Force:      true,
			Seqs:       []uint64{6},
		})
		r.apply(command.Discard{EmitterRef: e.EmitterRef, Intent: [16]byte{2}, Seqs: []uint64{4}})
		r.apply(command.AuditOutcome{ID: [16]byte{2}, Result: AuditSuccess, Detail: "1 discarded"})
		require.NoError(t, os.WriteFile(path, snapshotOf(t, r.m), 0o644))
	}

	b, err := os.ReadFile(path)
	require.NoError(t, err)
	m, err := readSnapshotMachine(b)
	require.NoError(t, err)

	trail := m.Audit(AuditQuery{})
	require.Len(t, trail, 2)
	require.True(t, trail[0].Open)
	require.Equal(t, []string{"x"}, trail[0].Targets)
	require.Equal(t, AuditSuccess, trail[1].Result)

	letters := m.DeadLetters("c", "a", "")
	require.Len(t, letters, 1)
	require.True(t, letters[0].Claimed)
	gone := m.FindLetter(m.DeadLetterID(letters[0].EmitterRef, event.Position{Index: letters[0].Position.Index, Ordinal: 4}))
	require.True(t, gone.Closed)
	require.Equal(t, delivery.Discarded, gone.Result)
	require.Equal(t, b, snapshotOf(t, m), "a new snapshot has the same bytes")
}

// goldenLog accepts seven events and a duplicate. At emitter "a", 1 and 2 are delivered, 4 is dead, 5 has failed
// once and 6 is poison. Emitter "b" reports nothing.
func goldenLog(r *harness) {
	r.putChannel(channelOf("c", singlesEmitter("a"), fileEmitter("b", 3, anySize, spec.Duration(second))))
	e := r.assignOwner(r.emitter("c", 0))
	r.sendWith("c", &event.Offset{Source: "s", Partition: "p", SourceOffset: event.SourceOffset{Position: 1, Record: 2, Closed: true}},
		"k1", "k2", "k1", "k3", "k4", "k5", "k6", "")
	at := event.Position{Index: r.index, Ordinal: 4}
	r.report(e,
		command.Outcome{First: 1, Last: 1, Kind: delivery.Delivered},
		command.Outcome{
			First:     4,
			Last:      4,
			Kind:      delivery.Dead,
			Attempts:  3,
			At:        5,
			Class:     delivery.ClassPermanent,
			Status:    410,
			Reason:    "gone",
			Positions: []event.Position{at},
		},
		command.Outcome{First: 6, Last: 6, Kind: delivery.Poison, Class: delivery.ClassPoison, Positions: []event.Position{{Index: at.Index, Ordinal: 6}}},
		command.Outcome{First: 5, Last: 5, Kind: delivery.Failed, Attempts: 1, At: 6, Class: delivery.ClassTransient, Status: 503, Reason: "slow"},
		command.Outcome{First: 2, Last: 2, Kind: delivery.Delivered},
	)
}

func readSnapshotMachine(b []byte) (*Machine, error) {
	m, err := Open(newMemStore(), Config{})
	if err != nil {
		return nil, err
	}
	return m, m.Restore(bytesReader(b))
}
