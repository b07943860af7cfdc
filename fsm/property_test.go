package fsm

import (
	"bytes"
	"fmt"
	"maps"
	"slices"
	"testing"

	"github.com/stretchr/testify/require"
	"pgregory.net/rapid"

	"penstock/event"
	"penstock/fsm/command"
	"penstock/internal/delivery"
	"penstock/internal/spec"
)

// model is a second, naive record of the log, built only from the results of Apply.
type model struct {
	channels map[uint64]*modelChannel // by creation index
	floor    uint64
	horizon  uint64
}

type modelChannel struct {
	ordered  bool
	restore  Restore          // without Progressed
	accepted []event.Position // sequence number i+1
	lastOf   map[string]keyAt // by id
	window   int64
	shorten  bool
	emitters map[uint64]*modelEmitter
	offsets  map[string]event.SourceOffset
	location map[uint64]uint64 // of carried events, by sequence number: the entry that carried them last
}

// entryOf is the entry that holds the bytes of an event.
func (c *modelChannel) entryOf(seq uint64) uint64 {
	if at := c.location[seq]; at != 0 {
		return at
	}
	return c.accepted[seq-1].Index
}

type keyAt struct {
	position event.Position
	stamp    int64
}

type modelEmitter struct {
	start  uint64
	states map[uint64]string // by sequence number; absent = pending
	runs   map[uint64]uint64 // first -> last, as first seen
}

// TestRandomLogs checks I3 to I7 over random logs. At every index, the ledger balances and agrees with the model. The
// floor passes no needed entry. Runs and positions never change, and neither the floor nor an offset goes down. The
// feature level rises at a random step. At the end, two more machines must hold the same state byte for byte. One was
// restarted at random moments. The other began with a snapshot and received older entries again.
func TestRandomLogs(t *testing.T) { rapid.Check(t, randomLog) }

func randomLog(t *rapid.T) {
	r := newHarness(t)
	d := &driver{T: t, harness: r, model: model{channels: map[uint64]*modelChannel{}}}
	steps := rapid.IntRange(1, 40).Draw(t, "steps")
	var log []applied
	d.logged = func() { log = append(log, applied{r.index, r.term, r.log[len(r.log)-1]}) }

	snapshotAt := rapid.IntRange(0, steps).Draw(t, "snapshotAt")
	var snapshot []byte
	var snapshotLen int

	upgradeAt := rapid.IntRange(0, steps).Draw(t, "upgradeAt") // the highest value leaves the log at the first level
	for i := range steps {
		if i == upgradeAt {
			require.Equal(t, command.OK, r.applyStatus(command.Feature{Level: FeatureLevel}))
			d.logged()
		}

		d.step()
		d.logged()
		d.check()
		if i == snapshotAt {
			snapshot = snapshotOf(t, r.m)
			snapshotLen = len(log)
		}
	}
	want := dumpOf(t, r.m)
	_, wantHash, _ := r.m.StateHash()

	stopped := newHarness(t)
	for _, e := range log {
		_, err := stopped.m.Apply(e.index, e.term, e.data)
		require.NoError(t, err)
		if rapid.IntRange(0, 9).Draw(t, "stop") == 0 {
			// Entries after the last checkpoint are lost and applied again.
			if rapid.Bool().Draw(t, "checkpoint") {
				require.NoError(t, stopped.m.Checkpoint())
			}
			m, err := Open(stopped.store, Config{})
			require.NoError(t, err)
			stopped.m = m
			from, _ := m.Applied()
			for _, old := range log {
				if old.index > from && old.index <= e.index {
					_, err := m.Apply(old.index, old.term, old.data)
					require.NoError(t, err)
				}
			}
		}
	}
	require.Equal(t, want, dumpOf(t, stopped.m), "stopped and opened again")

	if snapshot != nil {
		joined, err := Open(newMemStore(), Config{})
		require.NoError(t, err)
		require.NoError(t, joined.Restore(bytes.NewReader(snapshot)))
		for _, e := range log[max(snapshotLen-5, 0):] { // some entries come again
			_, err := joined.Apply(e.index, e.term, e.data)
			require.NoError(t, err)
		}
		require.Equal(t, want, dumpOf(t, joined), "from a snapshot")
		_, hash, _ := joined.StateHash()
		require.Equal(t, wantHash, hash)
	}

	reloaded := r.reopen()
	require.Equal(t, want, dumpOf(t, reloaded))
	require.Equal(t, letterSlotsOf(r.m), letterSlotsOf(reloaded))
}

// driver makes random entries and passes their results to the model.
type driver struct {
	*rapid.T
	*harness
	model  model
	logged func() // notes the entry applied last
}

// applied is one entry of the log.
type applied struct {
	index, term uint64
	data        []byte
}

// n draws a number from lo to hi, inclusive. Dividing it by hi gives a 1 now and then, to spoil a command.
func (d *driver) n(lo, hi int, what string) int { return rapid.IntRange(lo, hi).Draw(d.T, what) }

// step lets time pass, applies an entry of random commands, and updates the model.
func (d *driver) step() {
	defer watchSignals(d.T, d.m)()
	switch d.n(0, 9, "time") {
	case 0:
		d.stamp += int64(d.n(0, 100, "seconds")) * second
	case 1:
		d.stamp -= int64(d.n(0, 5, "back")) * second // a stamp that went back must not matter
	default:
		d.stamp += int64(d.n(0, 400, "ms")) * 1e6
	}

	if d.n(0, 9, "gap") == 0 {
		d.harness.index += uint64(d.n(1, 5000, "gap by"))
		d.term += uint64(d.n(0, 1, "term"))
	}

	// Usually give each emitter an owner first, because its outcomes would otherwise be rejected.
	var commands []command.Command
	if d.n(0, 2, "own") > 0 {
		var a command.Assign
		for _, e := range d.m.Emitters() {
			if e.Owner == "" {
				a.Items = append(a.Items, command.Assignment{EmitterRef: e.EmitterRef, Node: "n1"})
			}
		}
		if len(a.Items) > 0 {
			d.apply(a)
			d.logged()
		}
	}

	for range d.n(1, 4, "commands") {
		commands = append(commands, d.command())
	}
	if d.n(0, 1, "move") == 0 {
		commands = append(commands, d.move()...)
	}
	if d.n(0, 3, "purge") == 0 {
		commands = append(commands, d.purgeSelected()...)
	}
	if d.n(0, 1, "restore") == 0 {
		commands = slices.Insert(commands, d.n(0, len(commands), "restore at"), d.restore())
	}

	results := d.apply(commands...)
	ordinal := uint32(0)
	for i, c := range commands {
		d.learn(c, results[i], &ordinal)
	}
}

func (d *driver) command() command.Command {
	channels := d.m.Channels()
	kind := d.n(0, 19, "command")
	if len(channels) == 0 && kind < 14 {
		kind = 18
	}
	switch {
	case kind < 6:
		return d.request(channels[d.n(0, len(channels)-1, "channel")])
	case kind < 12:
		return d.outcomes()
	case kind == 12:
		return command.Tick{}
	case kind == 13:
		var a command.Assign
		for _, e := range d.m.Emitters() {
			a.Items = append(a.Items, command.Assignment{
				EmitterRef: e.EmitterRef,
				Node:       "n1",
				IfEpoch:    e.Epoch + uint64(d.n(0, 5, "wrong")/5),
			})
		}
		if d.n(0, 2, "handover") == 0 {
			for i := range a.Items {
				a.Items[i].Node = "n2"
			}
			return command.Handover(a)
		}
		return a
	case kind == 14:
		return command.ChannelDelete{Name: d.name(), Discard: d.n(0, 9, "discard") == 0}
	case kind == 15:
		return command.ClusterInit{ClusterID: [16]byte{byte(d.n(1, 2, "cluster"))}, Name: "x"}
	case kind == 16:
		return d.operator()
	case kind == 17:
		return d.carry()
	default:
		c := d.spec()
		return command.ChannelPut{Spec: c.Canonical(), Discard: d.n(0, 2, "discard") == 0}
	}
}

// operator makes a command about audit, replay or discard.
func (d *driver) operator() command.Command {
	id := [16]byte{byte(d.n(0, 4, "intent"))}
	what := d.n(0, 8, "act")
	emitters := d.m.Emitters()
	switch {
	case what == 0 && d.n(0, 2, "removal") == 0:
		return command.RemovedNodes{Names: []string{"n4", "n5"}[:d.n(0, 2, "removed")]}
	case what == 0 && d.n(0, 2, "calendar") == 0:
		stamp := d.m.Stamp()
		walls := []int64{0, stamp - second, stamp + 100*second}
		return command.Calendar{Stamp: stamp, Wall: walls[d.n(0, 2, "wall")], Stopped: d.n(0, 1, "stopped") == 0}
	case what == 0:
		return command.Yield{Index: uint64(d.n(0, int(d.harness.index)+2, "yield"))}
	case what == 1 || len(emitters) == 0:
		return command.AuditIntent{ID: id, Actor: "a", Action: "b", Targets: []string{"t"}}
	case what == 2:
		return command.AuditOutcome{ID: id, Result: []string{AuditSuccess, AuditUnknown, "?"}[d.n(0, 2, "result")]}
	}

	e := emitters[d.n(0, len(emitters)-1, "emitter")]
	var seqs []uint64
	for _, l := range d.m.DeadLetters(e.Channel, e.Emitter, "") {
		if d.n(0, 1, "take") == 0 {
			seqs = append(seqs, l.Seq)
		}
	}

	switch what {
	case 3:
		return command.Discard{EmitterRef: e.EmitterRef, Intent: id, Seqs: seqs}
	case 8:
		first := uint64(d.n(1, int(e.NextSeq), "first"))
		cancel := cancelOf(e, first, first+uint64(d.n(1, 3, "gap")))
		cancel.CalendarRevision = e.Calendar.Revision
		cancel.DedupKey = event.DedupKeyOf(event.HashKey{1}, e.ChannelIndex, "/s", fmt.Sprint("k", d.n(0, 30, "id")))
		return cancel
	case 7:
		return command.Purge{EmitterRef: e.EmitterRef, Last: uint64(d.n(0, int(e.NextSeq), "last"))}
	case 4:
		return command.ReplayRelease{EmitterRef: e.EmitterRef, Epoch: e.Epoch, Node: e.Owner, ID: id, Seqs: seqs}
	}
	return command.ReplayClaim{
		EmitterRef: e.EmitterRef,
		Epoch:      e.Epoch,
		Node:       e.Owner,
		ID:         id,
		Scheduled:  d.n(0, 1, "scheduled") == 0,
		Force:      d.n(0, 1, "force") == 0,
		Seqs:       seqs,
	}
}

// purgeSelected pauses an emitter that has pending events. If it is already paused, it purges two events and resumes.
func (d *driver) purgeSelected() []command.Command {
	emitters := slices.DeleteFunc(d.m.Emitters(), func(e EmitterInfo) bool { return e.Pending == 0 })
	if len(emitters) == 0 {
		return nil
	}

	e := emitters[d.n(0, len(emitters)-1, "emitter")]
	if !e.Paused {
		return []command.Command{command.EmitterPause{EmitterRef: e.EmitterRef, Paused: true}}
	}

	last := e.NextSeq - 1
	first := uint64(d.n(1, int(last), "first"))
	selected := command.PurgeSelection{PausedAt: e.PausedAt, Seqs: []uint64{first, first + uint64(d.n(1, 3, "gap"))}}
	return []command.Command{
		command.Purge{EmitterRef: e.EmitterRef, Last: last, Selected: &selected},
		command.EmitterPause{EmitterRef: e.EmitterRef},
	}
}

// move starts a move task at a queue, or makes a step of one, or cancels it. The copies may go to any channel.
func (d *driver) move() []command.Command {
	queues := slices.DeleteFunc(d.m.Emitters(), func(e EmitterInfo) bool { return e.Spec.Queue == nil || e.Pending == 0 })
	if len(queues) == 0 {
		return nil
	}

	from := queues[d.n(0, len(queues)-1, "queue")]
	task, running := d.m.JobOf(from.EmitterRef)
	if !running {
		id := [16]byte{1: 1, 2: byte(d.n(0, 255, "task"))}
		start := command.JobStart{ID: id, EmitterRef: from.EmitterRef, Target: from.EmitterIndex, Move: true}
		if d.n(0, 1, "scoped") == 0 {
			start.Scope = []uint64{from.ChannelIndex}
		}
		return []command.Command{command.AuditIntent{ID: id, Actor: "a", Action: "b"}, start}
	}

	if d.n(0, 5, "cancel") == 0 {
		return []command.Command{command.JobControl{ID: task.ID, State: command.JobCancelled}}
	}

	step := command.JobMove{ID: task.ID, EmitterRef: from.EmitterRef}
	for _, b := range d.m.Batches(from.EmitterRef, task.Next, d.n(1, 4, "moved")) {
		step.Seqs = append(step.Seqs, b.First+uint64(d.n(0, 9, "wrong")/9))
	}
	step.Seqs = slices.Compact(step.Seqs) // or it would be malformed

	channels := d.m.Channels()
	to := channels[d.n(0, len(channels)-1, "to")]
	ids := make([]string, len(step.Seqs))
	step.Body = requestOf(d.T, to.Index, to.Version+uint64(d.n(0, 9, "stale")/9), nil, ids...).Body
	return []command.Command{testMove{JobMove: step, copies: testRequest{channel: to.Index, ids: ids}}}
}

// testMove records the copies of a step.
type testMove struct {
	command.JobMove
	copies testRequest
}

func (d *driver) learnMove(c testMove, result []byte, ordinal *uint32) {
	d.checkHold(c.copies, result)
	d.learnRequest(c.copies, result, ordinal)
	if res, _ := command.DecodeRequestResult(result); res.Status != command.OK {
		return
	}
	states := d.model.channels[c.ChannelIndex].emitters[c.EmitterIndex].states
	for _, seq := range c.Seqs {
		require.Empty(d, states[seq], "a resolved event was moved")
		states[seq] = "delivered"
	}
}

// carry carries some of the needed events, usually from their true location.
func (d *driver) carry() command.Command {
	all := d.m.NeededBelow(d.harness.index+1-uint64(d.n(0, int(min(d.harness.index, 30)), "below")), 1+d.n(0, 3, "limit"))
	if len(all) == 0 {
		return command.Tick{}
	}

	x := all[d.n(0, len(all)-1, "which")]
	mc := d.model.channels[x.ChannelIndex]
	first := x.First + uint64(d.n(0, int(x.Last-x.First), "from"))
	last := first
	for most := uint64(d.n(0, 20, "more")); last < x.Last && last-first < most && mc.location[last+1] == mc.location[first]; {
		last++
	}

	c := command.Carry{ChannelIndex: x.ChannelIndex, First: first, Old: mc.location[first] + uint64(d.n(0, 9, "wrong")/9)}
	for seq := first; seq <= last; seq++ {
		p := mc.accepted[seq-1]
		if n := len(c.Spans); n > 0 && c.Spans[n-1].Index == p.Index && c.Spans[n-1].Ordinal+c.Spans[n-1].Count == p.Ordinal {
			c.Spans[n-1].Count++
		} else {
			c.Spans = append(c.Spans, command.Span{Position: p, Count: 1})
		}
	}
	c.Body = requestOf(d.T, x.ChannelIndex, 0, nil, make([]string, last-first+1)...).Body
	return c
}

func (d *driver) learnCarry(c command.Carry, result []byte) {
	res, err := command.DecodePlainResult(result)
	require.NoError(d, err)
	mc := d.model.channels[c.ChannelIndex]
	if mc == nil || res.Status != command.OK {
		require.Contains(d, []command.Status{command.OK, command.NotNeeded, command.NoSuchChannel}, res.Status)
		return
	}

	for i := range command.CountSpans(c.Spans) {
		require.Equal(d, mc.location[c.First+i], c.Old, "the carry names the wrong old location")
		mc.location[c.First+i] = d.harness.index
	}
}

func (d *driver) name() string { return fmt.Sprintf("c%d", d.n(0, 1, "name")) }

func (d *driver) spec() spec.Channel {
	var emitters []spec.Emitter
	for i := range 3 {
		if d.n(0, 3, "has") == 0 {
			continue
		}
		e := fileEmitter(fmt.Sprintf("e%d", i), d.n(1, 6, "events"), spec.Size(d.n(0, 1, "limited")*d.n(1, 300, "bytes")),
			spec.Duration(int64(d.n(0, 3, "linger"))*second))
		if i == 2 && d.n(0, 3, "queue") == 0 {
			e = spec.NewQueue("q", "Q")
		}
		if i == 1 && d.n(0, 3, "neighbour") == 0 {
			e = spec.NewQueue("neighbour", "N")
		}
		e.Start = []string{"latest", "earliest", "7"}[d.n(0, 2, "start")]
		emitters = append(emitters, e)
	}

	c := channelOf(d.name(), emitters...)
	c.Dedup.Window = spec.Duration(int64(d.n(0, 30, "window")) * second)
	c.Dedup.MaxKeys = d.n(5, 40, "max keys")
	c.Dedup.OnFull = []string{"reject", "shorten"}[d.n(0, 1, "on full")]
	c.Retention.Keep = spec.Duration(int64(d.n(0, 60, "keep")) * second)
	return c
}

func (d *driver) request(c ChannelInfo) command.Command {
	var ids []string
	for range d.n(0, 12, "events") {
		if d.n(0, 4, "server id") == 0 {
			ids = append(ids, "")
			continue
		}
		ids = append(ids, fmt.Sprintf("k%d=%d", d.n(0, 30, "id"), d.n(0, 1, "content")))
	}

	var offset *event.Offset
	if d.n(0, 2, "offset") == 0 {
		offset = &event.Offset{
			Source:    "s",
			Partition: fmt.Sprint(d.n(0, 1, "partition")),
			SourceOffset: event.SourceOffset{
				Position: uint64(d.n(0, 9, "position")),
				Record:   uint64(d.n(0, 9, "record")),
				Closed:   d.n(0, 5, "closed") == 0,
			},
		}
	}

	b := requestOf(d.T, c.Index, c.Version+uint64(d.n(0, 9, "stale")/9), offset, ids...)
	return testRequest{Request: b, channel: c.Index, ids: ids, offset: offset}
}

// testRequest records the content of a request.
type testRequest struct {
	command.Request
	channel uint64
	ids     []string
	offset  *event.Offset
}

func (d *driver) outcomes() command.Command {
	emitters := d.m.Emitters()
	if len(emitters) == 0 {
		return command.Tick{}
	}

	e := emitters[d.n(0, len(emitters)-1, "emitter")]
	mc := d.model.channels[e.ChannelIndex]
	o := command.Outcomes{EmitterRef: e.EmitterRef, Epoch: e.Epoch, Node: e.Owner}
	for range d.n(1, 3, "outcomes") {
		out := command.Outcome{Kind: delivery.Kind(d.n(1, int(delivery.Expired), "kind")), Attempts: 1, At: d.stamp, Class: 1, Status: 500}
		runs := d.m.Batches(e.EmitterRef, e.StartSeq+uint64(d.n(0, 20, "from")), 3)
		switch {
		case d.n(0, 4, "anything") == 0 && e.CutSeq > e.StartSeq:
			out.First = e.StartSeq + uint64(d.n(1, int(e.CutSeq-e.StartSeq), "first"))
			out.Last = min(out.First+uint64(d.n(0, 5, "more")), e.CutSeq)
		case len(runs) > 0:
			run := runs[d.n(0, len(runs)-1, "run")]
			out.First = run.First
			out.Last = run.Last
		default:
			continue
		}
		if out.Kind == delivery.Dead || out.Kind == delivery.Poison {
			out.Positions = mc.accepted[out.First-1 : out.Last]
		}
		o.Outcomes = append(o.Outcomes, out)
	}
	return o
}

// learn updates the model with one command and its result.
func (d *driver) learn(c command.Command, result []byte, ordinal *uint32) {
	switch c := c.(type) {
	case testRequest:
		d.checkHold(c, result)
		d.learnRequest(c, result, ordinal)
	case command.RestoreBegin:
		d.learnRestoreBegin(c, result)
	case testCopies:
		d.learnCopies(c, result, ordinal)
	case testMove:
		d.learnMove(c, result, ordinal)
	case command.ChannelPut:
		res, err := command.DecodeChannelResult(result)
		require.NoError(d, err)
		if res.Status == command.OK {
			d.learnChannel(res.Index, c)
			require.False(d, d.model.channels[res.Index].restore.Placeholder, "a spec replaced the placeholder of a restore")
		}
	case command.ChannelDelete:
		res, err := command.DecodeChannelResult(result)
		require.NoError(d, err)
		if res.Status == command.OK {
			delete(d.model.channels, res.Index)
		}
	case command.Outcomes:
		res, err := command.DecodeOutcomesResult(result)
		require.NoError(d, err)
		if res.Status == command.OK {
			d.learnOutcomes(c)
		}
	case command.Carry:
		d.learnCarry(c, result)
	case command.Cancel:
		res, err := command.DecodeLettersResult(result)
		require.NoError(d, err)
		for i, state := range res.States {
			if state == delivery.LetterOpen {
				states := d.model.channels[c.ChannelIndex].emitters[c.EmitterIndex].states
				require.Empty(d, states[c.Seqs[i]], "only a pending delivery is cancelled")
				states[c.Seqs[i]] = "discarded"
			}
		}
	case command.Purge:
		res, err := command.DecodePlainResult(result)
		require.NoError(d, err)

		// The events that a purge keeps are its last ones.
		kept := command.PurgeCountsOf(res).Kept
		for seq := c.Last; res.Status == command.OK && seq > 0; seq-- {
			states := d.model.channels[c.ChannelIndex].emitters[c.EmitterIndex].states
			switch {
			case states[seq] != "", c.Selected != nil && !slices.Contains(c.Selected.Seqs, seq):
			case kept > 0:
				kept--
			default:
				states[seq] = "discarded"
			}
		}
	case command.Discard:
		res, err := command.DecodeLettersResult(result)
		require.NoError(d, err)
		for i, state := range res.States {
			if state == delivery.LetterOpen {
				d.learnOutcomes(command.Outcomes{
					EmitterRef: c.EmitterRef,
					Outcomes: []command.Outcome{
						{First: c.Seqs[i], Last: c.Seqs[i], Kind: delivery.Discarded},
					},
				})
			}
		}
	}
}

func (d *driver) learnChannel(index uint64, p command.ChannelPut) {
	c := d.model.channels[index]
	if c == nil {
		c = &modelChannel{
			lastOf:   map[string]keyAt{},
			emitters: map[uint64]*modelEmitter{},
			offsets:  map[string]event.SourceOffset{},
			location: map[uint64]uint64{},
		}
		d.model.channels[index] = c
	}

	want, err := spec.ParseJSON(p.Spec)
	require.NoError(d, err)
	c.ordered = want.Order != spec.OrderNone
	if w := int64(want.Dedup.Window); c.window == 0 || w < c.window {
		c.window = w // only the smallest window declared is sure to have been kept
	}
	c.shorten = c.shorten || want.Dedup.OnFull == "shorten"
	if want.Dedup.Window == 0 {
		clear(c.lastOf)
	}
}

func (d *driver) learnRequest(b testRequest, result []byte, ordinal *uint32) {
	res, err := command.DecodeRequestResult(result)
	require.NoError(d, err)
	require.Equal(d, *ordinal, res.FirstOrdinal)
	require.EqualValues(d, len(b.ids), res.Count)
	*ordinal += res.Count

	rejects, _ := d.m.Rejects(d.harness.index)
	if res.Status != command.OK {
		for i := range res.Count {
			require.True(d, rejects.Event(res.FirstOrdinal+i))
		}
		return
	}

	require.Equal(d, res.Count, res.Accepted+res.Duplicates)
	c := d.model.channels[b.channel]
	dups := map[uint32]command.Dup{}
	for _, dup := range res.Dups {
		dups[dup.Ordinal] = dup
	}

	for i, id := range b.ids {
		id, _, _ = cutID(id)
		p := event.Position{Index: d.harness.index, Ordinal: res.FirstOrdinal + uint32(i)}
		dup, isDup := dups[p.Ordinal]
		require.Equal(d, isDup, rejects.Event(p.Ordinal))
		before, seen := c.lastOf[id]
		if isDup {
			require.True(d, seen)
			require.Equal(d, before.position, dup.Of)
			continue
		}
		if id != "" && c.window > 0 {
			if seen && !c.shorten {
				require.Greater(d, d.m.Stamp()-before.stamp, c.window-1, "%s was accepted twice within the window", id)
			}
			c.lastOf[id] = keyAt{p, d.m.Stamp()}
		}
		c.accepted = append(c.accepted, p)
	}

	if b.offset != nil {
		old, ok := c.offsets[b.offset.Partition]
		want := b.offset.SourceOffset
		if ok {
			want = old.Merge(want)
		}
		c.offsets[b.offset.Partition] = want
	}
}

func cutID(s string) (id, content string, ok bool) {
	i := bytes.IndexByte([]byte(s), '=')
	if i < 0 {
		return s, "", false
	}
	return s[:i], s[i+1:], true
}

func (d *driver) learnOutcomes(o command.Outcomes) {
	c := d.model.channels[o.ChannelIndex]
	if c == nil {
		return
	}
	e := c.emitters[o.EmitterIndex]
	if e == nil {
		return // made and used within one entry: check knows it from then on
	}

	for _, out := range o.Outcomes {
		for seq := out.First; seq <= out.Last; seq++ {
			state := e.states[seq]
			switch {
			case state == "" && (out.Kind == delivery.Delivered || out.Kind == delivery.Moved):
				e.states[seq] = "delivered"
			case state == "" && out.Kind == delivery.Expired:
				e.states[seq] = "discarded"
			case state == "" && (out.Kind == delivery.Dead || out.Kind == delivery.Poison || out.Kind == delivery.Lost):
				e.states[seq] = out.Kind.String()
			case (state == "dead" || state == "poison") && out.Kind == delivery.Replayed:
				e.states[seq] = "delivered"
			case (state == "dead" || state == "poison") && out.Kind == delivery.Discarded:
				e.states[seq] = "discarded"
			case (state == "" || state == "dead" || state == "poison") && out.Kind == delivery.Filtered:
				e.states[seq] = "filtered"
			}
		}
	}
}

// check asserts the invariants of every index.
func (d *driver) check() {
	floor := d.m.Floor()
	horizon := d.m.Horizon()
	open := 0
	for _, r := range d.m.Audit(AuditQuery{Limit: 1000}) {
		if r.Open {
			open++
		}
	}
	n, _ := d.m.OpenIntents()
	require.Equal(d, open, n)
	require.Len(d, d.m.mu.state.open, len(allLetters(d.m)))

	require.GreaterOrEqual(d, floor, d.model.floor, "the floor went down")
	require.GreaterOrEqual(d, horizon, d.model.horizon, "the horizon went down")
	require.LessOrEqual(d, horizon, floor)
	d.model.floor = floor
	d.model.horizon = horizon

	for _, info := range d.m.Channels() {
		c := d.model.channels[info.Index]
		require.NotNil(d, c)
		require.EqualValues(d, len(c.accepted), info.Accepted)
		info.Restore.Progressed = 0
		require.Equal(d, c.restore, info.Restore)
		for _, o := range d.m.Offsets(info.Name) {
			require.Equal(d, c.offsets[o.Partition], o.Offset) // I7: the model only merges
		}
		require.Len(d, d.m.Offsets(info.Name), len(c.offsets))
		for _, row := range ledgerOf(d, d.m, info.Name) {
			require.True(d, row.Balanced(), "%+v", row) // I5
		}
	}

	d.checkCarried()
	seen := map[uint64]bool{}
	for _, e := range d.m.Emitters() {
		seen[e.EmitterIndex] = true
		d.checkEmitter(e, floor)
	}
	for _, c := range d.model.channels {
		maps.DeleteFunc(c.emitters, func(i uint64, _ *modelEmitter) bool { return !seen[i] })
	}
}

// checkEmitter compares an emitter's ledger, batches and dead letters with the model.
func (d *driver) checkEmitter(e EmitterInfo, floor uint64) {
	c := d.model.channels[e.ChannelIndex]
	me := c.emitters[e.EmitterIndex]
	if me == nil {
		me = &modelEmitter{start: e.StartSeq, states: map[uint64]string{}, runs: map[uint64]uint64{}}
		c.emitters[e.EmitterIndex] = me
	}
	require.Equal(d, me.start, e.StartSeq)

	counts := map[string]uint64{}
	lowest := uint64(0)
	for seq := e.StartSeq + 1; seq < e.NextSeq; seq++ {
		state := me.states[seq]
		counts[state]++
		require.Equal(d, state != "", d.m.Resolved(e.EmitterRef, seq), "seq %d is %q", seq, state)
		if state == "" && lowest == 0 && c.location[seq] == 0 {
			lowest = seq
		}
		if state == "" || state == "dead" || state == "poison" { // I3
			d.checkBytes(e, c, seq, floor)
		}
	}

	for _, row := range ledgerOf(d, d.m, e.Channel) {
		if row.EmitterIndex == e.EmitterIndex {
			require.Equal(d, LedgerRow{
				Emitter:      e.Emitter,
				EmitterIndex: e.EmitterIndex,
				Accepted:     e.NextSeq - 1 - e.StartSeq,
				Delivered:    counts["delivered"],
				Dead:         counts["dead"],
				Poison:       counts["poison"],
				Discarded:    counts["discarded"],
				Lost:         counts["lost"],
				Pending:      counts[""],
				Filtered:     counts["filtered"],
			}, row)
		}
	}

	if lowest > 0 {
		p, ok := d.m.Point(e.ChannelIndex, lowest)
		require.True(d, ok)
		require.LessOrEqual(d, p.Seq, lowest)
		require.GreaterOrEqual(d, p.Index, floor, "the point of a pending delivery lies below the floor")
		require.Equal(d, c.accepted[p.Seq-1].Index, p.Index)
		require.True(d, p.Seq == 1 || c.accepted[p.Seq-2].Index < p.Index, "the point is not the first of its entry")
	}

	next := uint64(0)
	for _, run := range d.m.Batches(e.EmitterRef, 0, 1<<30) { // I6
		require.Greater(d, run.First, next)
		next = run.Last
		if last, ok := me.runs[run.First]; ok {
			require.Equal(d, last, run.Last, "a run changed")
		}
		me.runs[run.First] = run.Last
		d.checkBytes(e, c, run.First, floor) // its id is made of both ends, whatever of it is resolved
		d.checkBytes(e, c, run.Last, floor)
	}
	require.LessOrEqual(d, next, e.CutSeq)

	letters := d.m.DeadLetters(e.Channel, e.Emitter, "")
	require.EqualValues(d, counts["dead"]+counts["poison"], len(letters))
	for _, l := range letters {
		require.Equal(d, c.accepted[l.Seq-1], l.Position)
		require.Equal(d, me.states[l.Seq], l.State)
		found := d.m.FindLetter(l.ID)
		require.True(d, found.Open)
		require.Equal(d, l, found.Letter)
	}

	page, _, more := d.m.FailedDeliveryPage(LetterQuery{Channel: e.Channel, Emitter: e.Emitter, Limit: 1000})
	require.False(d, more)
	require.Equal(d, letters, page)

	for seq := range d.m.mu.state.emitter(e.EmitterRef).claims {
		_, ok := d.m.DeadLetterOf(e.EmitterRef, seq)
		require.True(d, ok, "the claimed event is not an open dead letter")
	}
}

// checkBytes checks I3 for a needed event. The floor has not passed the entry that holds its bytes. A lookup returns
// that entry and the event's commit position.
func (d *driver) checkBytes(e EmitterInfo, c *modelChannel, seq, floor uint64) {
	require.LessOrEqual(d, floor, c.entryOf(seq), "the floor passed seq %d", seq)
	r, ok := d.m.Carried(e.ChannelIndex, seq)
	if c.location[seq] == 0 {
		require.False(d, ok && r.First <= seq, "seq %d was never carried", seq)
		return
	}

	require.True(d, ok, "seq %d was carried", seq)
	require.True(d, r.First <= seq, "seq %d was carried", seq)
	require.True(d, seq <= r.Last, "seq %d was carried", seq)
	require.Equal(d, c.location[seq], r.Location)
	require.Equal(d, c.accepted[seq-1], r.Position(seq))
	at, ok := r.SeqAt(r.Position(seq))
	require.True(d, ok)
	require.Equal(d, seq, at)
	same, ok := d.m.CarriedAt(e.ChannelIndex, r.Position(seq))
	require.True(d, ok)
	require.Equal(d, r, same)
}

// checkCarried checks that only needed events stay carried, and that the floor follows the lowest location.
func (d *driver) checkCarried() {
	s := d.m.mu.state
	lowest := uint64(noIndex)
	spans := 0
	for _, c := range s.order {
		// The carried copy was dropped when no emitter needed it. A later reader, such as a new emitter, must find the
		// event at its commit position.
		maps.DeleteFunc(d.model.channels[c.index].location, func(seq, _ uint64) bool { return c.carried.covers(seq) == nil })
		last := uint64(0)
		for _, r := range c.carried.runs {
			require.True(d, c.needs(r.first, r.last()), "%d to %d are carried and not needed", r.first, r.last())
			require.Greater(d, r.first, last, "carried runs overlap")
			last = r.last()
			lowest = min(lowest, r.location)
			spans += len(r.spans)
			require.Equal(d, r.count, command.CountSpans(r.spans))
		}
	}

	require.Equal(d, lowest, s.locations.lowest())
	require.Equal(d, spans, s.locations.spans)
}
