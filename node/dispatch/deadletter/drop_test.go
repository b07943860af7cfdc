package deadletter

import (
	"context"
	"fmt"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"penstock/dlq"
	"penstock/fsm"
	"penstock/fsm/command"
	"penstock/internal/delivery"
	"penstock/internal/vfs/memfs"
	"penstock/node/audit"
	"penstock/node/internal/testbed"
)

// A process was killed between a record and its outcome. That record is the oldest, and its pending delivery fails
// again. The full volume must accept the new record, or the emitter is blocked for ever.
func TestALeftoverRecordOfAPendingDeliveryFreesSpace(t *testing.T) {
	x := newCut(t)
	now := time.Date(2026, 1, 2, 3, 4, 5, 0, time.UTC)
	x.Clock = func() time.Time { return now }
	s := newService(x.Bed)
	volume, err := dlq.Open("/dlq", dlq.Config{
		NodeID:       "n1",
		FS:           memfs.New(),
		MaxBytes:     16 << 10,
		SegmentBytes: 4 << 10,
		Overflow:     dlq.DropOldest,
		Discard:      s.Drop,
	})
	require.NoError(t, err)
	defer volume.Close()
	large := func(seq uint64) []dlq.Record {
		r := x.record(seq)
		r.Reason = string(make([]byte, 1000)) // 6 kB as JSON
		return []dlq.Record{r}
	}
	left := large(1)
	require.NoError(t, volume.Append(t.Context(), left))
	x.bury(delivery.Dead, 3, 4)
	require.NoError(t, volume.Append(t.Context(), large(3)))
	require.ErrorContains(t, volume.Append(t.Context(), large(4)), "not committed yet", "the record's outcome may be in flight")
	require.True(t, volume.Holds(left[0].ID))

	now = now.Add(draftAge)
	require.NoError(t, volume.Append(t.Context(), large(4)))
	require.False(t, volume.Holds(left[0].ID))
	require.Len(t, x.Machine.DeadLetters("", "", ""), 2, "no letter was discarded to free space")
}

// An earlier owner's leftover can never be committed, because its epoch is over.
func TestALeftoverRecordOfAnEarlierEpochFreesSpaceAtOnce(t *testing.T) {
	x := newCut(t)
	s := newService(x.Bed)
	r := x.record(1)
	drop := dlq.Drop{ID: r.ID, EmitterRef: r.EmitterRef, Seq: r.Seq, Epoch: r.Epoch, At: r.At, Cause: "max_bytes"}
	require.Error(t, s.Drop(t.Context(), []dlq.Drop{drop}))
	x.Own(x.Own(x.e, "n2"), "n1")
	require.NoError(t, s.Drop(t.Context(), []dlq.Drop{drop}))
}

// A dead letter in a replay stays. The audit record still counts the others as discarded.
func TestDropDuringAReplayReportsTheDiscardedLetters(t *testing.T) {
	x := newCut(t)
	s := newService(x.Bed)
	x.bury(delivery.Dead, 3, 4)
	x.Commit(command.ReplayClaim{
		EmitterRef: x.e.EmitterRef,
		Epoch:      x.e.Epoch,
		Node:       "n1",
		ID:         [16]byte{1},
		Scheduled:  true,
		Seqs:       []uint64{3},
	})
	var drops []dlq.Drop
	for _, l := range x.Machine.DeadLetters("", "", "") {
		drops = append(drops, dlq.Drop{ID: l.ID, EmitterRef: l.EmitterRef, Seq: l.Seq, Epoch: l.Epoch, Cause: "max_bytes"})
	}
	require.ErrorContains(t, s.Drop(t.Context(), drops), "being replayed")
	require.Len(t, x.Machine.DeadLetters("", "", ""), 1)
	trail := x.Machine.Audit(fsm.AuditQuery{Action: "dlq.drop"})
	require.Len(t, trail, 1)
	require.Equal(t, fsm.AuditFailure, trail[0].Result)
	require.Equal(t, "1 discarded, 1 in a replay", trail[0].Detail)
}

func TestALargeDropLeavesOneSmallRecord(t *testing.T) {
	b := testbed.New(t)
	b.DeadLetters("n1", dropBatch+100)
	var drops []dlq.Drop
	for _, l := range b.Machine.DeadLetters("", "", "") {
		drops = append(drops, dlq.Drop{ID: l.ID, EmitterRef: l.EmitterRef, Seq: l.Seq, Cause: "max_bytes"})
	}
	require.NoError(t, newService(b).Drop(t.Context(), drops))
	require.Empty(t, b.Machine.DeadLetters("", "", ""))
	trail := b.Machine.Audit(fsm.AuditQuery{})
	require.Len(t, trail, 1)
	require.Len(t, trail[0].Targets, audit.MaxTargets)
	require.Equal(t, "600 discarded", trail[0].Detail)
}

func TestSteadyExpiryLeavesFewRecords(t *testing.T) {
	x := newCut(t)
	now, drops := x.Now(), 0
	volume, err := dlq.Open("/dlq", dlq.Config{
		NodeID:   "n1",
		FS:       memfs.New(),
		MaxAge:   time.Minute,
		Overflow: dlq.DropOldest,
		Now:      func() time.Time { return now },
		Discard:  func(context.Context, []dlq.Drop) error { drops++; return nil },
	})
	require.NoError(t, err)
	defer volume.Close()
	for i := range 60 { // five minutes
		now = now.Add(upkeepInterval)
		r := x.record(1)
		r.ID, r.At = fmt.Sprintf("%032x", i), now
		require.NoError(t, volume.Append(t.Context(), []dlq.Record{r}))
		require.NoError(t, volume.Maintain(t.Context()))
	}
	require.InDelta(t, 6, drops, 2, "once a minute, for one or two files")
}
