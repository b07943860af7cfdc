package retention

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/hashicorp/raft"
	"github.com/stretchr/testify/require"

	"penstock/event"
	"penstock/fsm"
	"penstock/fsm/command"
	"penstock/internal/delivery"
	"penstock/internal/spec"
	"penstock/internal/testkit/seeds"
	"penstock/internal/testkit/systems"
	"penstock/node/internal/testbed"
	"penstock/node/storage/logread"
)

// A walk takes random steps on the real state machine, carrier, eraser and reader. After each step it deletes all the log
// that it may, and checks three promises:
//
//   - Each needed event stays readable, with its id and its position.
//   - An erasure frees the log, and leaves no payload that nothing needs.
//   - A node that has started from a snapshot has the same state.
func TestCarryingAndErasureKeepExactlyTheNeededEvents(t *testing.T) {
	takeWalks(t, 12)
}

func TestCarryingAndErasureKeepExactlyTheNeededEventsInManyWalks(t *testing.T) {
	systems.Only(t)

	walks := 200
	if systems.Full() {
		walks = 10_000
	}
	takeWalks(t, walks)
}

const stepsPerWalk = 120

// takeWalks names each subtest after its seed. To repeat one that has failed, call takeWalk with that seed.
func takeWalks(t *testing.T, walks int) {
	source := seeds.New()
	for range walks {
		seed := source.Uint64()
		t.Run(fmt.Sprint("seed ", seed), func(t *testing.T) { takeWalk(t, seed) })
	}
}

func takeWalk(t *testing.T, seed uint64) {
	w := newWalk(t, seed)

	// A step that is listed several times is that much more likely.
	steps := []func(){
		w.send, w.send,
		w.decide, w.decide,
		w.resolve, w.resolve, w.resolve,
		w.tick, w.discard, w.changeSpec, w.carrySome, w.applyHeldBack, w.erase,
	}
	for range stepsPerWalk {
		oneOf(w, steps...)()

		w.checkTwin()
		w.deleteBelowFloor()
		w.checkNeededEvents()
	}
}

type walk struct {
	*testbed.Bed
	t      *testing.T
	random *rand.Rand
	keeper *LogKeeper

	specs    []spec.Channel
	emitters int                    // how many were ever created, for their names
	sent     map[string][]sentEvent // by channel, in the order of their sequence numbers
	heldBack [][]byte               // carry commands that were proposed, but are not committed yet
	floor    uint64                 // the log below it is deleted

	// twin was restored from a snapshot, so it has only the replicated state. It is nil before the first snapshot.
	twin *fsm.Machine
}

type sentEvent struct {
	id string
	at event.Position
}

func newWalk(t *testing.T, seed uint64) *walk {
	w := &walk{
		Bed:    testbed.New(t),
		t:      t,
		random: rand.New(rand.NewPCG(seed, 1)),
		sent:   map[string][]sentEvent{},
	}

	w.keeper = erasingKeeperOn(w.Bed)
	w.keeper.CarrySizes = CarrySizes{
		List:   oneOf(w, 0, 1, 3),
		Events: oneOf(w, 0, 2, 7),
	}

	for _, name := range []string{"a", "b"} {
		c := channel(name, 0, 1)
		c.Emitters = []spec.Emitter{w.newEmitter()}
		w.specs = append(w.specs, c)
		w.put(c)
	}
	return w
}

func oneOf[T any](w *walk, choices ...T) T { return choices[w.random.IntN(len(choices))] }

func (w *walk) oneIn(n int) bool { return w.random.IntN(n) == 0 }

// oneOrUpTo returns 1 in about half of the calls, because single events and batches take different paths.
func (w *walk) oneOrUpTo(most int) int { return oneOf(w, 1, 1+w.random.IntN(most)) }

// newEmitter has a delay, so that discard can hit pending events too.
func (w *walk) newEmitter() spec.Emitter {
	w.emitters++
	e := spec.Emitter{
		Name:   fmt.Sprint("e", w.emitters),
		Kind:   spec.KindStdout,
		Stdout: &spec.Stdout{},
		Start:  oneOf(w, "earliest", "latest"),
		Delay:  spec.Duration(time.Hour),
	}
	w.drawBatchAndFilter(&e)
	return e
}

func (w *walk) drawBatchAndFilter(e *spec.Emitter) {
	e.Batch = spec.Batch{Events: w.oneOrUpTo(6), Linger: spec.Duration(time.Minute)}
	e.Filter = oneOf(w, "", "", "data.a", "data.b")
}

// put applies a spec, and gives its new emitters an owner.
func (w *walk) put(c spec.Channel) {
	c.Emitters = slices.Clone(c.Emitters)
	c.ApplyDefaults()
	w.Commit(command.ChannelPut{Spec: c.Canonical(), Discard: true})

	for _, e := range w.Machine.Emitters() {
		if e.Owner == "" {
			w.Own(e, "n1")
		}
	}
}

// changeSpec adds, removes or changes one emitter.
func (w *walk) changeSpec() {
	c := &w.specs[w.random.IntN(len(w.specs))]
	i := w.random.IntN(len(c.Emitters))

	switch {
	case len(c.Emitters) < 3 && w.oneIn(2):
		c.Emitters = append(c.Emitters, w.newEmitter())
	case len(c.Emitters) > 1 && w.oneIn(2):
		c.Emitters = slices.Delete(c.Emitters, i, i+1)
	default:
		w.drawBatchAndFilter(&c.Emitters[i])
	}
	w.put(*c)
}

func (w *walk) send() { w.sendTo(oneOf(w, w.specs...).Name, w.oneOrUpTo(40)) }

func (w *walk) sendTo(name string, events int) {
	ids := make([]string, events)
	for i := range ids {
		ids[i] = fmt.Sprint(name, len(w.sent[name])+i+1)
	}

	index := w.Send(name, ids...).Index
	for i, id := range ids {
		w.sent[name] = append(w.sent[name], sentEvent{id, event.Position{Index: index, Ordinal: uint32(i)}})
	}
}

// tick lets time pass, which closes batches and begins new points.
func (w *walk) tick() {
	w.Advance(time.Duration(w.random.IntN(90)) * time.Second)
	w.Commit(command.Tick{})
}

// decide commits the verdicts of most filters, and sometimes leaves the last event undecided.
func (w *walk) decide() {
	for _, u := range w.Machine.Undecided("n1") {
		if u.First > u.Last || w.oneIn(4) {
			continue
		}

		verdicts := command.VerdictRange{
			EmitterRef: u.EmitterRef,
			Epoch:      u.Epoch,
			First:      u.First,
			Last:       max(u.First, oneOf(w, u.Last, u.Last-1)),
		}
		for seq := verdicts.First; seq <= verdicts.Last; seq++ {
			if w.oneIn(3) {
				verdicts.Selected = append(verdicts.Selected, seq)
			}
		}
		w.Commit(command.Verdicts{Node: "n1", Items: []command.VerdictRange{verdicts}})
	}
}

// resolve delivers most batches of one emitter. The others stay pending, are resolved in part, or become dead letters.
func (w *walk) resolve() {
	e := oneOf(w, w.Machine.Emitters()...)

	var outcomes []command.Outcome
	for _, b := range w.Machine.Batches(e.EmitterRef, 0, 1000) {
		o := command.Outcome{First: b.First, Last: b.Last, Kind: delivery.Delivered}
		switch w.random.IntN(24) {
		case 0, 1, 2:
			continue
		case 3:
			o.Last = o.First
		case 4:
			o.First = o.Last
			o.Kind = delivery.Filtered
		case 5:
			o.Kind = delivery.Dead
			for _, sent := range w.sent[e.Channel][o.First-1 : o.Last] {
				o.Positions = append(o.Positions, sent.at)
			}
		}
		outcomes = append(outcomes, o)
	}

	require.Equal(w.t, command.OK, w.Report(e, outcomes...))
}

// discard drops a third of the dead letters and delayed events of one emitter.
func (w *walk) discard() {
	e := oneOf(w, w.Machine.Emitters()...)
	intent := [16]byte{1, byte(w.Applied()), byte(w.Applied() >> 8)}

	discard := command.Discard{EmitterRef: e.EmitterRef, Intent: intent}
	for seq := e.StartSeq + 1; seq < e.NextSeq; seq++ {
		if w.oneIn(3) {
			discard.Seqs = append(discard.Seqs, seq)
		}
	}
	w.Commit(command.AuditIntent{ID: intent, Action: "dlq.discard"}, discard)
}

var errHeldBack = errors.New("the command is committed later")

// carrySome leaves a pass unfinished. Half of the time its commands are held back, so that they meet a changed state.
func (w *walk) carrySome() {
	goal := w.floor + w.random.Uint64N(w.Applied()+2-w.floor)
	needed := w.Machine.NeededBelow(goal, carryList)
	needed = needed[:w.random.IntN(len(needed)+1)]

	if w.oneIn(2) {
		var mu sync.Mutex // the keeper proposes several commands at once
		w.BeforePropose = func(_ context.Context, cmd []byte) error {
			mu.Lock()
			defer mu.Unlock()
			w.heldBack = append(w.heldBack, cmd)
			return errHeldBack
		}
		defer func() { w.BeforePropose = nil }()
	}

	w.keeper.budget = maxBudget
	if _, err := w.keeper.carryRanges(w.t.Context(), needed); !errors.Is(err, errHeldBack) {
		require.NoError(w.t, err)
	}
}

func (w *walk) applyHeldBack() {
	for _, cmd := range w.heldBack {
		_, err := w.Propose(w.t.Context(), cmd)
		require.NoError(w.t, err)
	}
	w.heldBack = nil
}

// erase acts as if every change so far had reached its deadline.
func (w *walk) erase() {
	due := w.Machine.ChangedUpTo(w.Now().UnixNano())
	if due < w.floor { // that part of the log is deleted already
		return
	}

	_, err := w.keeper.eraseUpTo(w.t.Context(), due)
	require.NoError(w.t, err)
	require.Greater(w.t, w.Machine.Horizon(), due, "the erasure is stuck, with this left to carry: %v", w.Machine.NeededBelow(due+2, 9))

	for index := w.Machine.Horizon(); index <= w.Applied(); index++ {
		w.checkCarriedPayloads(index)
	}
}

// checkCarriedPayloads fails if the entry has the copy of a payload that nothing needs.
func (w *walk) checkCarriedPayloads(index uint64) {
	for _, carry := range carriesIn(w.t, w.Bed, index) {
		events, err := event.DecodeRequest(carry.Body)
		require.NoError(w.t, err)

		for i := range events.Len() {
			needed := w.Machine.NeedsPayload(carry.ChannelIndex, carry.First+uint64(i))
			require.True(w.t, needed || events.Envelope(i).Erased(), "entry %d has a payload that nothing needs", index)
		}
	}
}

// checkTwin applies the new entries to the twin, and compares the states. Now and then it starts a new twin.
func (w *walk) checkTwin() {
	if w.twin != nil {
		applied, _ := w.twin.Applied()
		for index := applied + 1; index <= w.Applied(); index++ {
			var entry raft.Log
			require.NoError(w.t, w.Log.GetLog(index, &entry))
			_, err := w.twin.Apply(entry.Index, entry.Term, entry.Data)
			require.NoError(w.t, err)
		}

		_, want, _ := w.Machine.StateHash()
		_, got, _ := w.twin.StateHash()
		require.Equal(w.t, want, got, "the state hash of the twin")
		require.Equal(w.t, w.Machine.Floor(), w.twin.Floor(), "the floor of the twin")
	}

	if w.oneIn(40) {
		w.twin = w.restoreSnapshot()
	}
}

func (w *walk) restoreSnapshot() *fsm.Machine {
	snapshot, err := w.Machine.Snapshot()
	require.NoError(w.t, err)

	var stream bytes.Buffer
	_, err = snapshot.WriteTo(&stream)
	require.NoError(w.t, errors.Join(err, snapshot.Close()))

	restored, err := fsm.Detached(&stream)
	require.NoError(w.t, err)
	return restored
}

// deleteBelowFloor leaves as little log as a node has that has just joined.
func (w *walk) deleteBelowFloor() {
	require.GreaterOrEqual(w.t, w.Machine.Floor(), w.floor, "the floor went back")
	w.floor = w.Machine.Floor()
	w.Log.(*testbed.MemLog).DropBefore(w.floor)
}

func (w *walk) checkNeededEvents() {
	reader := logread.New(w.Log, w.Machine, 1<<20) // a new one, because its cache would hide a deleted entry

	for _, e := range w.Machine.Emitters() {
		for seq := e.StartSeq + 1; seq < e.NextSeq; seq++ {
			_, dead := w.Machine.DeadLetterOf(e.EmitterRef, seq)
			needsPayload := dead || !w.Machine.Resolved(e.EmitterRef, seq)
			if needsPayload || w.boundsPendingBatch(e, seq) {
				w.checkEvent(reader, e, seq, needsPayload)
			}
		}
	}
}

// boundsPendingBatch reports whether the id of a pending batch depends on the position of the event.
func (w *walk) boundsPendingBatch(e fsm.EmitterInfo, seq uint64) bool {
	b, closed := w.Machine.BatchOf(e.EmitterRef, seq)
	atEdge := seq == b.First || seq == b.Last
	return closed && atEdge && !w.Machine.AllResolved(e.EmitterRef, b.First, b.Last)
}

// checkEvent reads an event by its sequence number, and by its position if its payload is needed.
func (w *walk) checkEvent(reader *logread.Reader, e fsm.EmitterInfo, seq uint64, needsPayload bool) {
	want := w.sent[e.Channel][seq-1]

	var got sentEvent
	err := reader.Numbered(w.t.Context(), e.ChannelIndex, seq, w.Applied(), nil, func(n logread.Numbered) bool {
		found, _ := n.Request.Event(n.I) // an erased event has no id
		got = sentEvent{found.ID, n.Position()}
		return false
	})
	if err != nil || got.at != want.at || (needsPayload && got.id != want.id) {
		w.t.Fatalf("event %d at %s: got %v, want %v: %v", seq, e.Emitter, got, want, err)
	}

	if !needsPayload {
		return
	}
	if item, err := reader.At(e.ChannelIndex, want.at); err != nil || item.Position() != want.at {
		w.t.Fatalf("event %d at %s, by its position: %v", seq, e.Emitter, err)
	}
}
