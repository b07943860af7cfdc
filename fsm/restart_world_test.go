package fsm

import (
	"bytes"
	"fmt"
	"slices"
	"testing"

	"github.com/stretchr/testify/require"

	"penstock/event"
	"penstock/fsm/command"
	"penstock/internal/delivery"
	"penstock/internal/spec"
)

// Three machines get the log of a world that also has queues, move tasks, purges, cancellations, restores and changes of
// the calendar. One is loaded anew after every entry, one installs a snapshot now and then, and one is never even flushed
// and gets nothing but the entries. Their results, hashes and derived fields must be the same.
func TestAMachineThatRestartsAfterEveryEntryIsTheSame(t *testing.T) {
	const seed = 0 // only one, because it takes several seconds
	w := newWorld(t, seed)
	restarted, installed, quiet := newHarness(t), newHarness(t), newHarness(t)
	var floor uint64

	w.each = func(index, term uint64, data []byte, want [][]byte) {
		for _, r := range []*harness{restarted, installed, quiet} {
			got, err := r.m.Apply(index, term, data)
			require.NoError(t, err)
			require.Equal(t, want, got, "entry %d", index)
		}

		restarted.m = restarted.reopen()
		restarted.store = restarted.m.store.(*memStore)
		if index%7 == 0 {
			require.NoError(t, installed.m.Restore(bytes.NewReader(snapshotOf(t, quietCopy(t, w.m)))))
		}

		_, hash, tables := w.m.StateHash()
		for _, r := range []*harness{restarted, installed} {
			_, got, gotTables := r.m.StateHash()
			require.Equal(t, tables, gotTables, "entry %d", index)
			require.Equal(t, hash, got, "entry %d", index)
			require.Equal(t, derived(w.m), derived(r.m), "entry %d", index)
		}
		require.Equal(t, w.m.Hashes(), quiet.m.Hashes())

		require.GreaterOrEqual(t, w.m.Floor(), floor)
		floor = w.m.Floor()
		w.checkNeededEventsAreKept(floor)
	}

	w.runWithEveryCommand(150)

	require.EqualValues(t, FeatureLevel, w.m.Feature(), "choose a seed that raises the level")
	require.Equal(t, dumpOf(t, w.m), dumpOf(t, quiet.m))
	require.Equal(t, dumpOf(t, w.m), dumpOf(t, restarted.m))
}

// runWithEveryCommand mixes the world's ordinary steps with those of this file.
func (w *world) runWithEveryCommand(rounds int) {
	w.run(20)
	for range rounds {
		w.runSteps(4)
		for range 3 {
			if emitters := w.m.Emitters(); len(emitters) > 0 {
				step := oneOf(w, w.changeQueues, w.purge, w.cancel, w.moveTask, w.moveTask, w.lease, w.lease, w.restore, w.setCalendar, w.mixed, w.preserve)
				step(oneOf(w, emitters...))
			}
		}
	}
}

// quietCopy encodes every row anew, so loading it fails if a row has changed without being marked.
func quietCopy(t *testing.T, m *Machine) *Machine {
	m.StateHash()
	store := newMemStore()
	h := m.mu.state.head()
	require.NoError(t, store.Replace(h.encode(), m.mu.state.allRows))
	other, err := Open(store, Config{})
	require.NoError(t, err)
	return other
}

// derived lists what the rules and the readers use, including the fields that no row holds.
func derived(m *Machine) []any {
	s := m.mu.state
	all := []any{
		m.Floor(), m.Kept(), m.Dedup(), m.Channels(), m.Emitters(), m.CarriedTotal(), allLetters(m), m.LetterTotals(), m.NextTick(),
		m.NeededBelow(s.index+1, 100), m.Undecided("n1"), m.Undecided("n2"), fmt.Sprint(m.Jobs()), letterSlotsOf(m),
		len(s.open), len(s.closedLetters.byID), len(s.audit.byID), s.audit.bytes, s.audit.open, fmt.Sprint(s.rejectIndexes),
	}
	for _, name := range slices.Sorted(slices.Values(m.QueueNames())) {
		all = append(all, name, s.queues[name].ref())
	}
	for _, c := range s.order {
		for _, e := range c.emitters {
			all = append(all, e.besideQueue, e.count, fmt.Sprint(e.routing), m.Batches(e.ref(), 0, 1000))
		}
	}
	return all
}

func (w *world) checkNeededEventsAreKept(floor uint64) {
	for _, c := range w.m.mu.order {
		require.Len(w.t, w.events[c.index], int(c.seq))
		for i, x := range w.events[c.index] {
			seq, at := uint64(i+1), x.Index
			if r := c.carried.covers(seq); r != nil {
				at = r.location
			}
			if at < floor && (c.needsPayload(seq) || c.needs(seq, seq)) {
				require.Failf(w.t, "the floor has passed a needed event", "seq %d of %s", seq, c.spec.Name)
			}
		}
	}
}

func (w *world) changeQueues(e EmitterInfo) {
	c := w.specs[e.Channel]
	c.Emitters = slices.Clone(c.Emitters)
	q := spec.NewQueue(oneOf(w, "q1", "q2"), oneOf(w, "A", "B", "C", "D"))
	q.Start = oneOf(w, "latest", "earliest")
	q.Queue.Redrive = oneOf(w, "", "", "A", "B")
	q.Draining = w.seldom()

	taken := slices.ContainsFunc(c.Emitters, func(o spec.Emitter) bool { return o.Queue != nil && o.Name != q.Name && o.Queue.Name == q.Queue.Name })
	switch i := slices.IndexFunc(c.Emitters, func(o spec.Emitter) bool { return o.Name == q.Name }); {
	case c.Name == "":
		return
	case len(c.Emitters) > 0 && (taken || w.IntN(4) == 0):
		c.Emitters[w.IntN(len(c.Emitters))].Transform = oneOf(w, "", "data")
	case i < 0:
		c.Emitters = append(c.Emitters, q)
	case w.IntN(3) == 0:
		c.Emitters = slices.Delete(c.Emitters, i, i+1)
	default:
		c.Emitters[i] = q
	}

	w.do(command.ChannelPut{Spec: c.Canonical(), Discard: w.IntN(2) == 0})
	if _, ok := w.m.ChannelIs(c.Name, c.Canonical()); ok {
		w.specs[c.Name] = c
	}
}

func (w *world) purge(e EmitterInfo) {
	p := command.Purge{EmitterRef: e.EmitterRef, Last: e.LowWater + w.Uint64N(e.NextSeq-e.LowWater)}
	if e.Paused {
		p.Selected = &command.PurgeSelection{PausedAt: e.PausedAt, Seqs: w.some(e.LowWater+1, min(p.Last, e.DecidedSeq), 3)}
	}
	if !e.Paused || !w.m.PurgesEvents() {
		w.do(p)
		return
	}

	// Resolved events may be dead letters.
	events := command.PurgeEvents{EmitterRef: p.EmitterRef, Last: p.Last, PurgeSelection: *p.Selected, Letters: w.IntN(2) == 0}
	events.Seqs = oneOf(w, events.Seqs, w.some(1, min(p.Last, e.DecidedSeq), 6))
	for _, seq := range events.Seqs {
		events.Heads = append(events.Heads, command.Head{Seq: seq + 1, Position: event.Position{Index: w.index, Ordinal: uint32(seq)}})
	}
	events.LeftOut = events.Seqs[:w.IntN(len(events.Seqs)+1)]
	w.do(events)
}

func (w *world) cancel(e EmitterInfo) {
	c := cancelOf(e, w.some(e.LowWater+1, e.NextSeq, 6)...)
	c.CalendarRevision = e.Calendar.Revision
	c.DedupKey = event.DedupKeyOf(event.HashKey{1}, e.ChannelIndex, "/s", fmt.Sprint(w.IntN(60)))
	if !w.m.RemembersDiscards() {
		w.do(c)
		return
	}

	// Resolved events may be poison, and a cancellation without any event leaves its key.
	withdrawal := command.Withdraw{Cancel: c}
	withdrawal.Seqs = oneOf(w, nil, c.Seqs, w.some(1, e.NextSeq, 6))
	if n := len(withdrawal.Seqs); n > 1 && w.IntN(4) == 0 {
		withdrawal.Originals = []command.Original{{Copy: withdrawal.Seqs[n-1], Seq: 1 + w.Uint64N(withdrawal.Seqs[n-1]-1)}}
		w.originals++
	}
	w.do(withdrawal)
}

func (w *world) moveTask(EmitterInfo) {
	names := slices.Sorted(slices.Values(w.m.QueueNames()))
	if len(names) == 0 {
		return
	}

	from, _ := w.m.Queue(oneOf(w, names...))
	task, running := w.m.JobOf(from.EmitterRef)
	if !running {
		w.do(command.JobStart{ID: w.newIntent(), EmitterRef: from.EmitterRef, Target: from.EmitterIndex, Move: true, Destination: oneOf(w, "", "", "A")})
		return
	}

	step := command.JobMove{ID: task.ID, EmitterRef: from.EmitterRef, Body: w.request(oneOf(w, w.m.Channels()...).Index, nil).Body}
	for _, b := range w.m.Batches(from.EmitterRef, task.Next+w.Uint64N(3), 3) {
		step.Seqs = append(step.Seqs, b.First)
	}
	w.do(step)
}

// lease reports the outcomes and fields that attempt leaves out.
func (w *world) lease(e EmitterInfo) {
	var all []command.Outcome
	for _, b := range w.m.Batches(e.EmitterRef, e.LowWater+w.Uint64N(9), 4) {
		o := command.Outcome{First: b.First, Last: b.Last, Attempts: 1, At: w.stamp, Cause: delivery.Cause(w.IntN(3))}
		switch o.Kind = oneOf(w, delivery.Failed, delivery.Failed, delivery.Dead, delivery.Expired, delivery.Moved, delivery.Filtered); o.Kind {
		case delivery.Failed:
			o.Class = delivery.ClassLease
			o.Wait = command.Wait{RetryAfter: oneOf(w, 0, second), Receive: w.Uint64N(3), Excused: w.Uint32N(2)}
		case delivery.Dead:
			o.Positions = w.positionsOf(e.ChannelIndex, b.First, b.Last)
			o.Fingerprint = delivery.Fingerprint(w.IntN(3))
		}
		all = append(all, o)
	}
	w.outcomes(e, all...)
}

func (w *world) restore(e EmitterInfo) {
	c, _ := w.m.Channel(e.Channel)
	if !c.Restore.Begun() {
		w.do(command.RestoreBegin{Spec: c.Spec.Canonical(), ID: [16]byte{byte(w.IntN(2))}, Total: 20, AllowReorder: true})
		return
	}
	w.do(command.RestoreRequest{ID: c.Restore.ID, Offset: c.Restore.Copied, Body: w.request(c.Index, nil).Body})
}

func (w *world) setCalendar(EmitterInfo) {
	stamp := w.m.Stamp()
	wall := oneOf(w, 0, 0, w.m.Calendar().CurrentTime(stamp).UnixNano()+oneOf[int64](w, -3, 0, 20)*second)
	w.do(command.Calendar{Stamp: stamp, Wall: wall, Stopped: w.IntN(2) == 0}, command.RemovedNodes{Names: oneOf(w, nil, []string{"n4"})})
}

// mixed puts several kinds of commands into one entry.
func (w *world) mixed(e EmitterInfo) {
	all := []command.Command{
		w.request(e.ChannelIndex, nil), w.request(e.ChannelIndex, nil), command.Tick{}, command.Yield{Index: w.index + 5},
		command.Purge{EmitterRef: e.EmitterRef, Last: e.NextSeq - 1},
	}
	for _, x := range w.m.NeededBelow(w.index+1, 3) {
		all = append(all, w.carry(x))
	}
	if c := w.specs[e.Channel]; c.Name != "" {
		c.Emitters = slices.Clone(c.Emitters)
		w.changeOneThing(&c)
		all = append(all, command.ChannelPut{Spec: c.Canonical(), Discard: true})
	}
	w.Shuffle(len(all), func(i, j int) { all[i], all[j] = all[j], all[i] })
	w.do(all...)
}
