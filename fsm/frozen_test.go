package fsm

import (
	"bytes"
	"compress/gzip"
	"encoding/json"
	"os"
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/require"
	"pgregory.net/rapid"

	"penstock/event"
	"penstock/fsm/command"
	"penstock/internal/delivery"
	"penstock/internal/spec"
	"penstock/internal/testkit/frozen"
)

// frozenEntry is an entry of a log, and what the release that wrote it has made of it.
type frozenEntry struct {
	Index, Term uint64
	Data        []byte
	Hash        string // of the state after the entry
}

// Applying the committed logs must give the recorded state hash after every entry. Two releases share a cluster during
// an upgrade, and a later one applies the log of a backup. So a rule may change only for entries after a new feature
// level.
func TestFrozenLogsGiveTheSameStatesForEver(t *testing.T) {
	const path = "testdata/format/v1/logs.json.gz"
	if frozen.Missing(t, path) {
		writeFrozenLogs(t, path)
	}

	text, err := gzip.NewReader(bytes.NewReader(frozen.Read(t, path, nil)))
	require.NoError(t, err)
	var logs [][]frozenEntry
	require.NoError(t, json.NewDecoder(text).Decode(&logs))
	require.NotEmpty(t, logs)

	for i, log := range logs {
		m := newHarness(t).m
		for _, e := range log {
			require.Equal(t, e.Hash, hashAfter(t, m, e), "log %d, entry %d", i, e.Index)
		}
	}
}

// hashAfter applies an entry and returns the hash of the state.
func hashAfter(t require.TestingT, m *Machine, e frozenEntry) string {
	_, err := m.Apply(e.Index, e.Term, e.Data)
	require.NoError(t, err)
	_, hash, _ := m.StateHash()
	return hash
}

// writeFrozenLogs writes logs like those of TestRandomLogs.
func writeFrozenLogs(t *testing.T, path string) {
	generator := rapid.Custom(func(t *rapid.T) (log []frozenEntry) {
		r := newHarness(t)
		replica := newHarness(t)
		d := &driver{T: t, harness: r, model: model{channels: map[uint64]*modelChannel{}}}
		d.logged = func() {
			e := frozenEntry{Index: r.index, Term: r.term, Data: r.log[len(r.log)-1]}
			e.Hash = hashAfter(t, replica.m, e)
			log = append(log, e)
		}

		for range 60 {
			d.step()
			d.logged()
			d.check()
		}
		return log
	})

	var logs [][]frozenEntry
	for seed := range 20 {
		logs = append(logs, generator.Example(seed))
	}

	var file bytes.Buffer
	w := gzip.NewWriter(&file)
	require.NoError(t, json.NewEncoder(w).Encode(logs))
	require.NoError(t, w.Close())
	require.NoError(t, os.WriteFile(path, file.Bytes(), 0o644))
}

func TestEveryTableHasARowInAGoldenSnapshot(t *testing.T) {
	paths, err := filepath.Glob("testdata/format/*/snapshot*.bin")
	require.NoError(t, err)
	covered := map[table]bool{}
	for _, path := range paths {
		store := newMemStore()
		m, err := Open(store, Config{})
		require.NoError(t, err)
		require.NoError(t, m.Restore(bytes.NewReader(frozen.Read(t, path, nil))), path)
		for row := range store.rows {
			covered[parseRow(row).table] = true
		}
	}

	for table := tableMeta; table < tableEnd; table++ {
		if !covered[table] {
			t.Errorf("no golden snapshot has a row of the table %s", table)
		}
	}
}

// Every release must read this snapshot of a queue. A task has moved events 1 and 2 to another queue and has yet to
// move 5, while a worker has leased 3 and 4.
func TestGoldenSnapshotWithAMoveTaskAndLeasesRestoresForEver(t *testing.T) {
	r, from := withFivePendingEvents(t, spec.NewQueue("e", "Q"))
	r.putChannel(channelOf("d", spec.NewQueue("e", "R")))
	to := r.emitter("d", 0)

	for seq := uint64(3); seq <= 4; seq++ { // one receive has both
		require.Equal(t, command.OK, r.report(from, command.Outcome{
			First:    seq,
			Last:     seq,
			Kind:     delivery.Failed,
			Class:    delivery.ClassLease,
			Attempts: 1,
			At:       r.stamp,
			Wait:     command.Wait{RetryAfter: 3600 * second, Receive: 77, Excused: 1},
		}))
	}

	start := command.JobStart{ID: [16]byte{1}, EmitterRef: from.EmitterRef, Target: from.EmitterIndex, Move: true, Destination: "R"}
	r.apply(command.AuditIntent{ID: start.ID, Actor: "ops", Action: "emitter.move"})
	require.Equal(t, command.OK, r.applyStatus(start))
	copies := requestOf(t, to.ChannelIndex, to.ChannelVersion, nil, "a", "b").Body
	r.apply(command.JobMove{ID: start.ID, EmitterRef: from.EmitterRef, Seqs: []uint64{1, 2}, Body: copies})

	m := goldenSnapshot(t, "snapshot-move.bin", r.m)
	require.True(t, m.HeldForMove(from.EmitterRef, 5))
	ledger, _ := m.LedgerOf("c")
	require.EqualValues(t, 2, ledger.Rows[0].Moved)

	want, _ := r.m.Retry(from.EmitterRef, 4)
	got, leased := m.Retry(from.EmitterRef, 4)
	require.True(t, leased)
	require.Equal(t, want, got)
}

// In this snapshot, events 1 and 2 were copied forward in the log without the payload of the delivered event 1. Every
// release must read that the range up to event 2 is incomplete.
func TestGoldenSnapshotWithAnErasedPayloadRestoresForEver(t *testing.T) {
	r, e, at := withTwoBatches(t) // Events 1-2 and 3-4 are pending, and at has their log positions.
	require.Equal(t, command.OK, r.report(e, command.Outcome{First: 1, Last: 1, Kind: delivery.Delivered}))
	carry := r.withoutPayloads(r.carryCommand("c", 1, 2, notCarried, at), 0)
	require.Equal(t, command.OK, r.carry(carry))

	m := goldenSnapshot(t, "snapshot-erased.bin", r.m)
	require.EqualValues(t, 2, m.mu.channels[e.ChannelIndex].carried.erasedTo())
}

// This snapshot is of a cluster that was restored from a backup (forked) and is passing an emitter to another node.
// Every release must read it and compute the same batch id.
func TestGoldenSnapshotWithAForkAndAHandoverRestoresForEver(t *testing.T) {
	r, e := withFivePendingEvents(t, spec.NewQueue("e", "Q"))
	r.m.Fork([16]byte{0xa})
	r.index += 4096 // for a row with a periodic hash
	r.apply(command.Handover{Items: []command.Assignment{{EmitterRef: e.EmitterRef, Node: "n2", IfEpoch: e.Epoch}}})

	m := goldenSnapshot(t, "snapshot-fork.bin", r.m)
	batchID := m.BatchID(e.EmitterRef, event.Position{Index: 2}, event.Position{Index: r.index})
	frozen.Equal(t, "testdata/format/v1/batch-id.txt", []byte(batchID))
}
