package fsm

import (
	"bytes"
	"fmt"
	"path/filepath"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"penstock/event"
	"penstock/fsm/command"
	"penstock/internal/delivery"
	"penstock/internal/spec"
	"penstock/internal/testkit/frozen"
)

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

// Operators note the ids of dead letters, volumes store them, and destinations recognise duplicates by the others. The
// state has none of these ids, so its hash would not notice a change.
func TestDerivedIDsStayTheSameForEver(t *testing.T) {
	r := newHarness(t)
	r.apply(command.ClusterInit{ClusterID: [16]byte{0xc1}})
	beforeRestore := event.Position{Index: r.index, Ordinal: 300}
	r.m.Fork([16]byte{0xc2})
	afterRestore := event.Position{Index: r.index + 1, Ordinal: 300}

	ref := delivery.EmitterRef{ChannelIndex: 7, EmitterIndex: 8}
	job := Job{JobStart: command.JobStart{ID: [16]byte{0xb}}}

	var ids strings.Builder
	fmt.Fprintln(&ids, "dead letter:", r.m.DeadLetterID(ref, beforeRestore))
	fmt.Fprintln(&ids, "dead letter after a restore:", r.m.DeadLetterID(ref, afterRestore))
	fmt.Fprintln(&ids, "message:", r.m.MessageID(beforeRestore))
	fmt.Fprintln(&ids, "message after a restore:", r.m.MessageID(afterRestore))
	fmt.Fprintln(&ids, "kept poison:", KeptPoisonID("c", beforeRestore))
	fmt.Fprintln(&ids, "batch of a job:", job.BatchID([]uint64{5, 300}))
	fmt.Fprintln(&ids, "event of a job with new ids:", job.EventID(300))

	frozen.Equal(t, "testdata/format/v1/derived-ids.txt", []byte(ids.String()))
}

func TestTheClusterlessIDOfALetterIsTheOneInOldVolumes(t *testing.T) {
	ref := delivery.EmitterRef{ChannelIndex: 7, EmitterIndex: 8}
	require.Equal(t, "09be976a336fcc3ad5d7b2e13316693a", ClusterlessLetterID(ref, event.Position{Index: 1, Ordinal: 300}))
}
