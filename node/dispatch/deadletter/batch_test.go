package deadletter

import (
	"context"
	"encoding/hex"
	"log/slog"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"penstock/dlq"
	"penstock/emit"
	"penstock/emit/file"
	"penstock/emit/replay"
	"penstock/emit/webhook"
	"penstock/event"
	"penstock/fsm"
	"penstock/fsm/command"
	"penstock/internal/delivery"
	"penstock/internal/spec"
	"penstock/internal/vfs"
	"penstock/internal/vfs/memfs"
	"penstock/node/internal/testbed"
	"penstock/node/storage/logread"
)

// outcomes proposes the results of a replay, like the owner.
type outcomes struct {
	b *testbed.Bed
	e fsm.EmitterInfo
}

func (o outcomes) Propose(_ context.Context, all []emit.Outcome) error {
	for _, x := range all {
		if o.b.Report(o.e, command.Outcome{
			First:    x.First,
			Last:     x.Last,
			Kind:     x.Kind,
			Attempts: x.Attempts,
			At:       x.At.UnixNano(),
			Class:    x.Class,
		}) != command.OK {
			return emit.ErrStaleEpoch
		}
	}
	return nil
}

// cut is a batch of four events, and the second is poison. Its emitter runs on n1 and sends to a test destination.
type cut struct {
	*testbed.Bed
	e   fsm.EmitterInfo
	id  string
	raw [16]byte
	all []emit.Delivery
}

func newCut(t *testing.T) *cut {
	b := testbed.New(t)
	c := spec.Channel{
		Name:      "c",
		Semantics: spec.AtLeastOnce,
		Order:     spec.OrderNone,
		OnInvalid: "poison",
		Emitters: []spec.Emitter{{
			Name:    "e",
			Kind:    "webhook",
			Start:   "earliest",
			Webhook: &spec.Webhook{URL: "http://x.example/"},
			Batch:   spec.Batch{Events: 4},
		}},
	}
	b.Put(c)
	x := &cut{Bed: b, e: b.Own(b.Emitter("c", "e"), "n1")}
	info, _ := b.Machine.Channel("c")
	events := []event.Event{testbed.Event("k0"), testbed.Event("k1"), testbed.Event("k2"), testbed.Event("k3")}
	body, err := event.EncodeRequest(nil, event.RequestHeader{ChannelIndex: info.Index, SpecVersion: info.Version}, event.HashKey{1}, events, []bool{false, true, false, false}, nil)

	require.NoError(t, err)
	index, _ := b.Commit(command.Request{Body: body})
	for i := range events {
		p := event.Position{Index: index, Ordinal: uint32(i)}
		x.all = append(x.all, emit.Delivery{Seq: uint64(i + 1), Position: p, Event: events[i], Poison: i == 1})
	}
	x.id = b.Machine.BatchID(x.e.EmitterRef, x.all[0].Position, x.all[3].Position)
	raw, err := hex.DecodeString(x.id)
	require.NoError(t, err)
	copy(x.raw[:], raw)
	return x
}

// good returns the valid events of the batch.
func (x *cut) good() *emit.Batch {
	return &emit.Batch{ID: x.id, First: 1, Last: 4, Deliveries: []emit.Delivery{x.all[0], x.all[2], x.all[3]}}
}

func (x *cut) bury(kind delivery.Kind, first, last uint64) {
	o := command.Outcome{First: first, Last: last, Kind: kind, Batch: x.raw}
	for _, d := range x.all[first-1 : last] {
		o.Positions = append(o.Positions, d.Position)
	}
	require.Equal(x.T, command.OK, x.Report(x.e, o))
}

func (x *cut) replayer(t *testing.T, sink emit.Sink) (*replay.Replayer, *replaySource) {
	a, l := x.attached(t, sink)
	return a.r, l
}

func (x *cut) attached(t *testing.T, sink emit.Sink) (*owned, *replaySource) {
	volume, err := dlq.Open("/dlq", dlq.Config{NodeID: "n1", FS: memfs.New()})
	require.NoError(t, err)
	l := &replaySource{
		info:    x.e,
		nodeID:  "n1",
		machine: x.Machine,
		reader:  logread.New(x.Log, x.Machine, 1<<20),
		cluster: x.Bed,
		volume:  volume,
		log:     slog.New(slog.DiscardHandler),
	}
	cfg := replay.Config{Config: emit.Config{Channel: "c", EmitterRef: x.e.EmitterRef, Emitter: x.e.Spec, Semantics: x.e.Semantics}}
	to := emit.NewTarget(cfg.Config, sink, testbed.Lease{}, nil)
	deps := replay.Deps{Deps: emit.Deps{Proposer: outcomes{x.Bed, x.e}, Lease: testbed.Lease{}, Target: to}, Letters: l}
	r, err := replay.NewReplayer(t.Context(), cfg, deps)
	require.NoError(t, err)
	t.Cleanup(func() {
		r.Close()
		require.NoError(t, volume.Close())
	})
	return &owned{r: r, cfg: cfg.Config, deps: deps.Deps}, l
}

// replay replays the letter of a delivery by hand.
func (x *cut) replay(r *replay.Replayer, seq uint64, force bool) emit.ReplayStatus {
	id := [16]byte{byte(seq), 1}
	x.Commit(command.AuditIntent{ID: id, Actor: "a", Action: "dlq.replay"})
	all, err := r.Replay(x.T.Context(), replay.Claim{ID: id, Force: force}, []string{x.Machine.DeadLetterID(x.e.EmitterRef, x.all[seq-1].Position)}, false)
	require.NoError(x.T, err)
	return all[0]
}

// The delivered file is named after the batch, so a forced replay of poison must not overwrite it.
func TestAForcedReplayOfPoisonLeavesTheDeliveredFileAlone(t *testing.T) {
	x, fsys := newCut(t), memfs.New()
	sink, err := file.Open(fsys, "/out", "n1")
	require.NoError(t, err)
	r, _ := x.replayer(t, sink)
	read := func(name string) string {
		b, err := vfs.ReadFile(fsys, "/out/"+name)
		require.NoError(t, err)
		return string(b)
	}
	require.True(t, sink.Deliver(t.Context(), x.good()).OK)
	delivered := read(x.id + ".ndjson")
	require.Equal(t, 3, strings.Count(delivered, "\n"))
	x.bury(delivery.Poison, 2, 2)
	require.Equal(t, command.OK, x.Report(x.e, command.Outcome{First: 1, Last: 1, Kind: delivery.Delivered}, command.Outcome{First: 3, Last: 4, Kind: delivery.Delivered}))

	require.Equal(t, emit.ReplayForbidden, x.replay(r, 2, false).State)
	require.Equal(t, emit.ReplayDelivered, x.replay(r, 2, true).State)
	require.Equal(t, delivered, read(x.id+".ndjson"))
	own := fsm.KeptPoisonID(x.id, x.all[1].Position)
	require.NotEqual(t, x.id, own)
	require.Contains(t, read(own+".ndjson"), `"k1"`)
}

// If a batch also holds poison, scheduled and manual replays send its dead letters without the poison.
func TestDeadLettersBesidePoisonAreReplayed(t *testing.T) {
	x, fsys := newCut(t), memfs.New()
	sink, err := file.Open(fsys, "/out", "n1")
	require.NoError(t, err)
	r, l := x.replayer(t, sink)

	x.bury(delivery.Poison, 2, 2)
	x.bury(delivery.Dead, 1, 1)
	x.bury(delivery.Dead, 3, 4)

	page, err := l.Replayable(t.Context(), 0, 10)
	require.NoError(t, err)
	require.Len(t, page, 3)
	together, err := l.Siblings(t.Context(), page[1])
	require.NoError(t, err)
	require.Equal(t, page, together)

	require.Equal(t, emit.ReplayDelivered, x.replay(r, 3, false).State)
	b, err := vfs.ReadFile(fsys, "/out/"+x.id+".ndjson")
	require.NoError(t, err)
	require.Equal(t, 3, strings.Count(string(b), "\n"))

	left := x.Machine.DeadLetters("", "", "")
	require.Len(t, left, 1)
	require.Equal(t, fsm.StatePoison, left[0].State)
}

func TestAScanNeverAttemptsPoison(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		x := newCut(t)
		sink, err := file.Open(memfs.New(), "/out", "n1")
		require.NoError(t, err)
		r, _ := x.replayer(t, sink)
		x.bury(delivery.Dead, 1, 1)
		x.bury(delivery.Poison, 2, 2)

		ctx, cancel := context.WithTimeout(t.Context(), time.Hour)
		defer cancel()
		r.Run(ctx)

		left := x.Machine.DeadLetters("", "", "")
		require.Len(t, left, 1, "the scan delivers only the dead event")
		require.Equal(t, fsm.StatePoison, left[0].State)
		require.Zero(t, left[0].Redeliveries)
	})
}

// A scan must see these letters, because the later letters of their keys wait for them.
func TestTheListForAScanMarksClaimedAndNewLetters(t *testing.T) {
	x := newCut(t)
	sink, err := file.Open(memfs.New(), "/out", "n1")
	require.NoError(t, err)
	_, l := x.replayer(t, sink)

	x.bury(delivery.Dead, 1, 1)
	_, err = l.Claim(t.Context(), replay.Claim{ID: [16]byte{1}, Scheduled: true}, []uint64{1})
	require.NoError(t, err)

	// The second letter arrives after the scan has begun.
	began := l.Stamp()
	x.bury(delivery.Dead, 2, 2)

	page, err := l.Replayable(t.Context(), 0, 10)
	require.NoError(t, err)
	require.Len(t, page, 2)
	require.True(t, page[0].Claimed)
	require.False(t, page[1].Claimed)
	require.LessOrEqual(t, page[0].Stamp, began)
	require.Greater(t, page[1].Stamp, began)
}

// A webhook sees the same id, form and body on a replay as on the first attempt, even after part of the batch was given
// up.
func TestReplayToAWebhookMatchesTheFirstAttempt(t *testing.T) {
	type request struct{ id, batch, form string }
	var got []request
	server := httptest.NewServer(http.HandlerFunc(func(_ http.ResponseWriter, r *http.Request) {
		got = append(got, request{r.Header.Get(webhook.HeaderID), r.Header.Get(webhook.HeaderBatchID), r.Header.Get("Content-Type")})
	}))
	defer server.Close()

	for name, discarded := range map[string][]uint64{"whole": nil, "one left": {1, 4}} {
		got = nil
		x := newCut(t)
		sink, err := webhook.New(webhook.Config{Webhook: spec.Webhook{URL: server.URL}})
		require.NoError(t, err)
		r, _ := x.replayer(t, sink)

		require.True(t, sink.Deliver(t.Context(), x.good()).OK, "the first attempt arrives, but no outcome records it")
		x.bury(delivery.Poison, 2, 2)
		x.bury(delivery.Dead, 1, 1)
		x.bury(delivery.Dead, 3, 4)
		if len(discarded) > 0 {
			x.Commit(command.AuditIntent{ID: [16]byte{9}, Actor: "a", Action: "dlq.discard"})
			x.Commit(command.Discard{EmitterRef: x.e.EmitterRef, Intent: [16]byte{9}, Seqs: discarded})
		}

		require.Equal(t, emit.ReplayDelivered, x.replay(r, 3, false).State, name)
		require.Len(t, got, 2)
		require.Equal(t, got[0], got[1], name)
		require.Equal(t, x.id, got[1].id)

		// The poison was never sent, so a forced replay gives it an id of its own.
		require.Equal(t, emit.ReplayDelivered, x.replay(r, 2, true).State, name)
		require.Equal(t, fsm.KeptPoisonID(x.id, x.all[1].Position), got[2].batch)
		require.NotEqual(t, x.id, got[2].id)

		require.NoError(t, sink.Close())
	}
}

// Events that the destination called poison were sent together, so they are replayed together under the same id.
func TestPoisonThatWasSentIsReplayedAsItWasSent(t *testing.T) {
	x := newCut(t)
	_, l := x.replayer(t, nowhere{})
	x.bury(delivery.Poison, 1, 4)

	sent, state, err := l.Find(t.Context(), x.Machine.DeadLetterID(x.e.EmitterRef, x.all[2].Position))
	require.NoError(t, err)
	require.Equal(t, delivery.LetterOpen, state)
	require.True(t, sent.Shared)
	require.Equal(t, x.id, sent.BatchID)

	together, err := l.Siblings(t.Context(), sent)
	require.NoError(t, err)
	var seqs []uint64
	for _, s := range together {
		seqs = append(seqs, s.Seq)
	}
	require.Equal(t, []uint64{1, 3, 4}, seqs)

	// The second event was poison when it was accepted, so it was never sent with the others.
	kept, _, err := l.Find(t.Context(), x.Machine.DeadLetterID(x.e.EmitterRef, x.all[1].Position))
	require.NoError(t, err)
	require.False(t, kept.Shared)
}

// nowhere is a destination that nothing is sent to.
type nowhere struct{}

func (nowhere) Deliver(context.Context, *emit.Batch) emit.Result { panic("sent") }
func (nowhere) Close() error                                     { return nil }

// slow is a destination that responds on the test's signal.
type slow struct{ asked, response chan struct{} }

func (s slow) Deliver(context.Context, *emit.Batch) emit.Result {
	close(s.asked)
	<-s.response
	return emit.Result{OK: true}
}

func (slow) Close() error { return nil }

// The next owner treats unknown claims as leftovers. A replay to another emitter must therefore end before that owner
// begins.
func TestAReplayByIDEndsBeforeTheNextOwnerBegins(t *testing.T) {
	x := newCut(t)
	x.bury(delivery.Dead, 1, 1)
	sink := slow{make(chan struct{}), make(chan struct{})}
	a, _ := x.attached(t, sink)
	claim, ids := replay.Claim{ID: [16]byte{1}}, []string{x.Machine.DeadLetterID(x.e.EmitterRef, x.all[0].Position)}
	x.Commit(command.AuditIntent{ID: claim.ID, Actor: "a", Action: "dlq.replay"})

	replayed := make(chan []emit.ReplayStatus, 1)
	go func() {
		all, _ := a.r.Replay(t.Context(), claim, ids, false)
		replayed <- all
	}()
	<-sink.asked

	ended := make(chan struct{})
	go func() {
		defer close(ended)
		a.r.Close()
	}()
	select {
	case <-ended:
		t.Fatal("the stop did not wait for the running replay")
	case <-time.After(50 * time.Millisecond):
	}

	close(sink.response)
	<-ended
	require.Equal(t, emit.ReplayDelivered, (<-replayed)[0].State)
}

// hanging is a destination that never responds.
type hanging struct{ asked chan struct{} }

func (h hanging) Deliver(ctx context.Context, _ *emit.Batch) emit.Result {
	close(h.asked)
	<-ctx.Done()
	return emit.Result{Class: delivery.ClassTransient, Reason: "no response"}
}

func (hanging) Close() error { return nil }

// An emitter stops within its grace, also while a scheduled replay waits for a destination that does not respond.
func TestAScheduledReplayHasNoMoreThanItsGraceWhenTheEmitterStops(t *testing.T) {
	x := newCut(t)
	x.bury(delivery.Dead, 1, 1)
	sink := hanging{make(chan struct{})}
	a, l := x.attached(t, sink)
	s := New(Deps{NodeID: "n1", Machine: x.Machine, Reader: l.reader, Cluster: x.Bed, Volume: l.volume, Scan: time.Millisecond, Logger: l.log})

	ctx, stop := context.WithCancel(t.Context())
	cfg := a.cfg
	cfg.Grace = 20 * time.Millisecond
	ended := make(chan struct{})
	go func() {
		defer close(ended)
		s.RunReplays(ctx, x.e, cfg, a.deps)
	}()
	<-sink.asked

	stop()
	select {
	case <-ended:
	case <-time.After(time.Minute):
		t.Fatal("the stop waited for the destination")
	}
}
