package owner

import (
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"penstock/dlq"
	"penstock/emit"
	"penstock/event"
	"penstock/fsm"
	"penstock/fsm/command"
	"penstock/internal/delivery"
	"penstock/internal/spec"
	"penstock/node/dispatch/routing"
	"penstock/node/internal/testbed"
	"penstock/node/storage/logread"
)

func TestTheNextOwnerLearnsAllThatWasReportedOfABatch(t *testing.T) {
	b := testbed.New(t)
	c := orders(stdout("out"))
	c.Order, c.OnKeyFailure = spec.OrderTotal, "park"
	b.Put(c)
	e, head := owned(b), event.Position{Index: b.Send("orders", "a", "b").Index}
	p, at, batch := &proposer{deps: depsOf(b), info: e}, b.Now(), strings.Repeat("0f", 16)
	require.NoError(t, p.Propose(t.Context(), []emit.Outcome{
		{First: 1, Last: 1, Kind: delivery.Attempted, At: at},
		{First: 1, Last: 1, Kind: delivery.Failed, Attempts: 1, At: at, RetryAfter: time.Minute, Head: head, Parked: true},
		{First: 2, Last: 2, Kind: delivery.Poison, At: at, Positions: []event.Position{{Index: head.Index, Ordinal: 1}}, BatchID: batch},
	}))
	b.Commit(command.EmitterPause{EmitterRef: e.EmitterRef, Paused: true})
	b.Commit(command.EmitterPause{EmitterRef: e.EmitterRef})

	got := walk(t, sourceOf(b, 1<<20), 0)[0]
	require.Equal(t, emit.Prior{Attempts: 1, FirstFailed: at, LastFailed: at, Attempted: true, Parked: true, RetryAfter: time.Minute, Paused: time.Millisecond}, got.Prior)
	stuck, _ := b.Machine.StuckAt(e.EmitterRef, 1)
	require.Equal(t, fsm.StateParked, stuck.State)
	require.Equal(t, head, stuck.Position)
	require.Equal(t, batch, b.Machine.DeadLetters("", "", "")[0].BatchID)
	require.Error(t, p.Propose(t.Context(), []emit.Outcome{{First: 3, Last: 3, Kind: delivery.Delivered, At: at}}), "a rejection is no commit")
}

func TestTheVolumeGetsEveryFieldOfADeadLetter(t *testing.T) {
	b := testbed.New(t)
	ref, p := delivery.EmitterRef{ChannelIndex: 2, EmitterIndex: 4}, event.Position{Index: 7, Ordinal: 3}
	limits, history := delivery.Limits{MaxRetries: 6}, []delivery.Attempt{{Status: 410}}

	require.Equal(t, dlq.Record{
		ID:            b.Machine.DeadLetterID(ref, p),
		State:         dlq.Dead,
		Channel:       "c",
		Emitter:       "e",
		EmitterRef:    ref,
		Owner:         "n1",
		Epoch:         5,
		BatchID:       "b",
		Seq:           9,
		Position:      p,
		Event:         testbed.Event("a"),
		Class:         delivery.ClassAuth,
		Status:        410,
		Cause:         "cause",
		Reason:        "reason",
		AttemptCount:  3,
		Attempts:      history,
		FirstFailedAt: time.Unix(1, 0),
		LastFailedAt:  time.Unix(2, 0),
		At:            time.Unix(3, 0),
		Limits:        limits,
	}, record(b.Machine, &emit.DeadLetter{
		Channel:     "c",
		Emitter:     "e",
		EmitterRef:  ref,
		Node:        "n1",
		Epoch:       5,
		BatchID:     "b",
		Seq:         9,
		Position:    p,
		Event:       testbed.Event("a"),
		Class:       delivery.ClassAuth,
		Status:      410,
		Cause:       "cause",
		Reason:      "reason",
		Attempts:    3,
		History:     history,
		FirstFailed: time.Unix(1, 0),
		LastFailed:  time.Unix(2, 0),
		At:          time.Unix(3, 0),
		Limits:      limits,
	}))
}

func TestABatchHasExactlyItsPendingEventsWhicheverAreResolved(t *testing.T) {
	const size, batches = 5, 1<<5 - 1
	b := testbed.New(t)
	b.Put(orders(cutting(size)))
	e, index := owned(b), b.Send("orders", make([]string, size*batches)...).Index

	// The bits of a batch's number say which of its events are resolved. That covers every combination but all five.
	want := make([][]uint64, batches)
	for i := range uint64(size * batches) {
		if (i/size)>>(i%size)&1 == 1 {
			b.Report(e, delivered(i+1, i+1))
		} else {
			want[i/size] = append(want[i/size], i+1)
		}
	}

	all := walk(t, sourceOf(b, 1<<20), 0)
	require.Len(t, all, batches)
	for i, c := range all {
		var got []uint64
		for _, d := range c.Deliveries {
			got = append(got, d.Seq)
		}
		require.Equal(t, want[i], got)

		first := event.Position{Index: index, Ordinal: uint32(size * i)}
		require.Equal(t, b.Machine.BatchID(e.EmitterRef, first, event.Position{Index: index, Ordinal: first.Ordinal + size - 1}), c.ID)
	}
}

func TestAnEventThatIsResolvedDuringTheReadLeavesTheRestOfItsBatchPending(t *testing.T) {
	for _, seq := range []uint64{1, 3} {
		b := testbed.New(t)
		b.Put(orders(cutting(3)))
		e, s := owned(b), sourceOf(b, 1)
		b.Send("orders", "a", "b", "c", "d", "e", "f")
		report := sync.OnceFunc(func() { b.Report(e, delivered(seq, seq)) })
		s.reader = logread.New(hookLog{Log: b.Log, before: func(uint64) { report() }}, b.Machine, 1)
		c, err := s.Next(t.Context(), 0)
		require.NoError(t, err)
		require.Equal(t, uint64(1), c.First)
		require.Len(t, c.Deliveries, 2)
	}
}

func TestExactlyTheEventsWhoseFilterFailedBecomePoison(t *testing.T) {
	b, out := testbed.New(t), cutting(4)
	out.Filter = "true"
	b.Put(orders(out))
	e, s := owned(b), sourceOf(b, 1<<20)
	s.filters = routing.NewWorkers()

	b.Send("orders", "a", "b", "c", "d")
	b.Commit(command.Verdicts{
		Node: "n1",
		Items: []command.VerdictRange{
			{EmitterRef: e.EmitterRef, Epoch: e.Epoch, First: 1, Last: 4, Selected: []uint64{2, 3, 4}, Failed: []uint64{2, 4}},
		},
	})

	got := walk(t, s, 0)[0].Deliveries
	require.Len(t, got, 3)
	for i, d := range got {
		require.Equal(t, i != 1, d.Poison)
		require.Equal(t, i != 1, d.Reason == delivery.ReasonChangedSince)
	}
}

func TestAnEmitterRunsWithThePromisesOfItsChannel(t *testing.T) {
	b, c := testbed.New(t), orders(cutting(3))
	c.Semantics, c.Order, c.OnKeyFailure = spec.AtMostOnce, spec.OrderKey, "skip"
	b.Put(c)
	e := owned(b)

	cfg := runConfig(e, depsOf(b))
	require.Equal(t, c.Semantics, cfg.Semantics)
	require.Equal(t, c.Order, cfg.Order)
	require.Equal(t, "skip", cfg.OnKeyFailure)
	require.Equal(t, e.Spec, cfg.Emitter)
	require.Equal(t, e.EmitterRef, cfg.EmitterRef)
	require.Equal(t, e.Epoch, cfg.Epoch)
	require.Equal(t, "n1", cfg.Node)
	require.Equal(t, uint64(fsm.Window), cfg.Window)

	b.Send("orders", "a", "b", "c")
	b.Report(e, delivered(1, 1), delivered(3, 3))
	require.False(t, cfg.Resolved(1, 3))

	b.Report(e, delivered(2, 2))
	require.True(t, cfg.Resolved(1, 3))
}

func TestNoTaskStartsInAnEpochThatHasEnded(t *testing.T) {
	b := testbed.New(t)
	b.Put(orders(stdout("out")))
	owned(b)
	before := b.Machine.Ownerships()[0]
	owned(b)
	_, ok := New(depsOf(b)).taskOf(before)
	require.False(t, ok)
}

func TestAChannelOverItsQuotaLosesOnlyReportsOfFirstFailures(t *testing.T) {
	b := testbed.New(t)
	b.Put(orders(stdout("out")))
	p := &proposer{deps: depsOf(b), info: owned(b)}
	p.deps.Rows = NewRowGate(b.Machine, 0)
	others := []emit.Outcome{{Kind: delivery.Attempted}, {Kind: delivery.Delivered}, {Kind: delivery.Lost}, {Kind: delivery.Dead}, {Kind: delivery.Poison}}
	require.Equal(t, others, p.withinQuota(append([]emit.Outcome{{First: 1, Kind: delivery.Failed}}, others...)))
}
