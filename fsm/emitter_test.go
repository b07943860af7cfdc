package fsm

import (
	"encoding/hex"
	"fmt"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"penstock/event"
	"penstock/fsm/command"
	"penstock/internal/delivery"
	"penstock/internal/spec"
)

// batches returns the emitter's closed batches that are ready for delivery.
func (r *harness) batches(e EmitterInfo) []Batch {
	return r.m.Batches(e.EmitterRef, 0, 1000)
}

// A batch closes when it reaches its limit of events or of bytes, or when it has been open for its linger time.
// Batch{1, 3} holds events 1 to 3.
func TestRunsAreCutByEventsBytesAndLinger(t *testing.T) { // I6
	r := newHarness(t)
	one := int(batchEventBytes(t))
	r.putChannel(channelOf("c",
		fileEmitter("events", 3, anySize, spec.Duration(10*second)),
		fileEmitter("bytes", 100, spec.Size(2*one+one/2), spec.Duration(10*second)),
		batchEmitter("batch", 100),
		singlesEmitter("single"),
	))

	r.send("c", "a", "b")
	r.send("c", "c", "d", "e")
	require.Equal(t, []Batch{{1, 3}}, r.batches(r.emitter("c", 0)))
	require.Equal(t, []Batch{{1, 2}, {3, 4}}, r.batches(r.emitter("c", 1)))
	require.Equal(t, []Batch{{1, 2}, {3, 5}}, r.batches(r.emitter("c", 2)), "without a linger, a batch ends with its request")
	require.Equal(t, []Batch{{1, 1}, {2, 2}, {3, 3}, {4, 4}, {5, 5}}, r.batches(r.emitter("c", 3)))

	// The machine asks for a tick at the moment when the linger ends.
	require.Greater(t, r.m.NextTick(), r.stamp+10*second-1)
	require.LessOrEqual(t, r.m.NextTick(), r.stamp+10*second)
	r.apply(command.Tick{})
	require.Equal(t, []Batch{{1, 3}}, r.batches(r.emitter("c", 0)), "a tick before the linger cuts nothing")

	r.stamp += 10 * second
	r.apply(command.Tick{})
	require.Equal(t, []Batch{{1, 3}, {4, 5}}, r.batches(r.emitter("c", 0)))
	require.Greater(t, r.m.NextTick(), r.stamp+1000*second)

	r.send("c", "f")
	r.stamp += 11 * second
	r.send("c", "g")
	require.Equal(t, []Batch{{1, 3}, {4, 5}, {6, 6}}, r.batches(r.emitter("c", 0)), "an event does not join a run past its linger")
}

// batchEventBytes is the encoded length of an event with an id of one letter.
func batchEventBytes(t *testing.T) uint32 {
	b, err := event.DecodeRequest(requestOf(t, 1, 1, nil, "a").Body)
	require.NoError(t, err)
	return b.Envelope(0).Length
}

// Applying the same spec again changes nothing. A change to an emitter closes the batch that it is collecting, but
// keeps its identity and its owner.
func TestPutIsIdempotentAndAChangeCutsTheOpenRun(t *testing.T) {
	r := newHarness(t)
	c := channelOf("c", fileEmitter("f", 10, anySize, spec.Duration(60*second)))
	first := r.putChannel(c)
	require.True(t, first.Changed)
	e := r.assignOwner(r.emitter("c", 0))
	r.send("c", "a", "b")

	again := r.putChannel(c)
	require.Equal(t, command.ChannelResult{Status: command.OK, Index: first.Index, Version: 1}, again)
	require.Empty(t, r.batches(e))

	c.Retention.Keep = spec.Duration(5 * second)
	res := r.putChannel(c)
	require.EqualValues(t, 2, res.Version)
	require.Empty(t, r.batches(e), "the emitter itself did not change")

	c.Emitters[0].Batch.Events = 20
	c.Emitters[0].Kind = "webhook"
	require.EqualValues(t, 3, r.putChannel(c).Version)
	require.Equal(t, []Batch{{1, 2}}, r.batches(e))
	now := r.emitter("c", 0)
	require.Equal(t, e.EmitterIndex, now.EmitterIndex)
	require.Equal(t, e.Epoch, now.Epoch)

	require.Equal(t, command.VersionMismatch, r.putWith(command.ChannelPut{Spec: c.Canonical(), IfVersion: 2}).Status)
	require.Equal(t, command.OK, r.putWith(command.ChannelPut{Spec: c.Canonical(), IfVersion: 3}).Status)
	require.Equal(t, command.Malformed, r.putWith(command.ChannelPut{Spec: []byte(`{"name":`)}).Status)
}

// An emitter or a channel with pending events or dead letters can be removed only with the Discard flag, and those
// events are then counted as discarded.
func TestRemovalNeedsDiscardWhileAnythingIsOpen(t *testing.T) {
	r := newHarness(t)
	c := channelOf("c", singlesEmitter("f"), singlesEmitter("g"))
	r.putChannel(c)
	r.send("c", "a", "b")
	e := r.assignOwner(r.emitter("c", 0))
	require.Equal(t, command.OK, r.report(e, command.Outcome{First: 1, Last: 1, Kind: delivery.Dead, Positions: positions(2, 0, 1)}))
	require.Equal(t, command.OK, r.report(e, command.Outcome{First: 2, Last: 2, Kind: delivery.Delivered}))

	without := channelOf("c", singlesEmitter("g"))
	res := r.putChannel(without)
	require.Equal(t, command.HasDeliveries, res.Status)
	require.Contains(t, res.Message, "emitter f has 0 pending, 1 dead")

	res, err := command.DecodeChannelResult(r.apply(command.ChannelDelete{Name: "c"})[0])
	require.NoError(t, err)
	require.Equal(t, command.HasDeliveries, res.Status)

	require.Equal(t, command.OK, r.putWith(command.ChannelPut{Spec: without.Canonical(), Discard: true}).Status)
	rows := r.ledger("c")
	require.Len(t, rows, 2)
	require.Equal(t, LedgerRow{Emitter: "f", EmitterIndex: e.EmitterIndex, Accepted: 2, Delivered: 1, Discarded: 1, Removed: true}, rows[1])
	require.True(t, rows[1].Balanced())
	require.Empty(t, allLetters(r.m))
	require.Equal(t, command.NoSuchEmitter, r.report(e, command.Outcome{First: 1, Last: 1, Kind: delivery.Delivered}))

	r.putChannel(c) // the same name again is another emitter
	require.NotEqual(t, e.EmitterIndex, r.emitter("c", 0).EmitterIndex)
	require.EqualValues(t, 0, r.ledger("c")[0].Accepted)

	res, err = command.DecodeChannelResult(r.apply(command.ChannelDelete{Name: "c", Discard: true})[0])
	require.NoError(t, err)
	require.Equal(t, command.OK, res.Status)
	_, ok := r.m.Channel("c")
	require.False(t, ok)
	require.Equal(t, dumpOf(t, r.reopen()), dumpOf(t, r.m))
	again := r.putChannel(c)
	require.Greater(t, again.Index, res.Index, "a recreated channel has a new creation index")
}

// Each assignment of an emitter to a node begins a new epoch. Delivery outcomes count only if they name the current
// node and epoch.
func TestOnlyTheOwnerOfTheEpochReports(t *testing.T) {
	r := newHarness(t)
	r.putChannel(channelOf("c", singlesEmitter("f")))
	r.send("c", "a")
	delivered := command.Outcome{First: 1, Last: 1, Kind: delivery.Delivered}

	nobody := r.emitter("c", 0)
	require.Equal(t, command.StaleEpoch, r.report(nobody, delivered))

	first := r.assignOwner(nobody)
	require.EqualValues(t, 1, first.Epoch)
	r.assignOwner(nobody) // This is rejected, because it expects epoch 0.
	require.EqualValues(t, 1, r.emitter("c", 0).Epoch)

	second := r.assignOwner(first)
	require.EqualValues(t, 2, second.Epoch)
	require.Equal(t, command.StaleEpoch, r.report(first, delivered))

	other := second
	other.Owner = "n2"
	require.Equal(t, command.StaleEpoch, r.report(other, delivered))
	require.Equal(t, command.OK, r.report(second, delivered))
}

// Once an event has a final outcome, later reports do not change it. Event 2 stays poison, and events 1 and 3 stay
// delivered.
func TestFirstOutcomeOfAnEventWins(t *testing.T) {
	r := newHarness(t)
	r.putChannel(channelOf("c", batchEmitter("f", 3)))
	r.send("c", "a", "b", "c")
	e := r.assignOwner(r.emitter("c", 0))

	require.Equal(t, command.OK, r.report(e, command.Outcome{First: 2, Last: 2, Kind: delivery.Poison, Positions: positions(2, 1, 1)}))
	require.Equal(t, command.OK, r.report(e, command.Outcome{First: 1, Last: 3, Kind: delivery.Delivered}))
	require.Equal(t, command.OK, r.report(e, command.Outcome{First: 1, Last: 3, Kind: delivery.Dead, Positions: positions(2, 0, 3)}))
	require.Equal(t, command.OK, r.report(e, command.Outcome{First: 1, Last: 3, Kind: delivery.Lost}))

	require.Equal(t, LedgerRow{Emitter: "f", EmitterIndex: e.EmitterIndex, Accepted: 3, Delivered: 2, Poison: 1}, r.ledger("c")[0])
}

// One invalid outcome rejects its whole report, including the valid outcome before it.
func TestMalformedReportsChangeNothing(t *testing.T) {
	r := newHarness(t)
	r.putChannel(channelOf("c", singlesEmitter("f"), fileEmitter("g", 10, anySize, spec.Duration(second))))
	r.send("c", "a", "b")
	e := r.assignOwner(r.emitter("c", 0))

	good := command.Outcome{First: 1, Last: 1, Kind: delivery.Delivered}
	for name, bad := range map[string]command.Outcome{
		"of no delivery":          {First: 0, Last: 0, Kind: delivery.Delivered},
		"beyond the tip":          {First: 3, Last: 3, Kind: delivery.Delivered},
		"ends beyond the tip":     {First: 2, Last: 3, Kind: delivery.Delivered},
		"dead without a position": {First: 2, Last: 2, Kind: delivery.Dead},
		"positions in disorder":   {First: 1, Last: 2, Kind: delivery.Dead, Positions: []event.Position{{Index: 2, Ordinal: 1}, {Index: 2}}},
		"positions of a success":  {First: 1, Last: 1, Kind: delivery.Delivered, Positions: positions(2, 0, 1)},
	} {
		require.Equal(t, command.Malformed, r.report(e, good, bad), name)
	}

	open := r.assignOwner(r.emitter("c", 1))
	require.Equal(t, command.Malformed, r.report(open, good), "the run is not closed")
	require.EqualValues(t, 2, r.ledger("c")[0].Pending)
}

// An outcome may be at most Window events ahead of the oldest pending one, which limits the memory for outcomes that
// arrive out of order.
func TestReportsAreBoundedByTheWindow(t *testing.T) {
	r := newHarness(t)
	r.putChannel(channelOf("c", singlesEmitter("f")))
	e := r.m.mu.state.emitter(r.emitter("c", 0).EmitterRef)
	e.cut = 2 * Window // as if so many events were waiting in closed batches
	valid := func(seq uint64) bool {
		return e.validOutcome(&command.Outcome{First: seq, Last: seq, Kind: delivery.Delivered})
	}

	require.True(t, valid(Window))
	require.False(t, valid(Window+1))

	// The window moves on when the oldest event is resolved.
	e.low++
	require.True(t, valid(Window+1))
}

// Outcomes that arrive out of order are kept in blocks of a bitmap. The blocks are freed once all earlier events have
// an outcome too.
func TestReportsOutOfOrderLeaveNoRowsOnceTheGapIsResolved(t *testing.T) {
	const far = 1 << 16
	r := newHarness(t)
	c := channelOf("c", singlesEmitter("f"))
	c.Dedup.Window = 0
	r.putChannel(c)

	ids := make([]string, 10_000)
	for range 7 {
		r.send("c", ids...)
	}
	e := r.assignOwner(r.emitter("c", 0))

	// The last report fills the gap between the first event and two that are far ahead.
	require.Equal(t, command.OK, r.report(e, command.Outcome{First: far, Last: far, Kind: delivery.Delivered}))
	require.Equal(t, command.OK, r.report(e, command.Outcome{First: 1, Last: 1, Kind: delivery.Delivered}))
	require.Equal(t, command.OK, r.report(e, command.Outcome{First: far + 1, Last: far + 1, Kind: delivery.Delivered}))
	require.Equal(t, command.OK, r.report(e, command.Outcome{First: 2, Last: far - 1, Kind: delivery.Delivered}))

	e = r.emitter("c", 0)
	require.EqualValues(t, far+1, e.LowWater)
	s := r.m.mu.state.emitter(e.EmitterRef)
	require.Empty(t, s.blocks, "fully resolved blocks are dropped")
	require.Len(t, s.batches.chunks, 1)
	require.Equal(t, []batchPair{{1, 70_000}}, s.batches.chunks[0].pairs, "a backlog of single events is one pair")
}

// A batch's history of failed attempts is kept until each of its events has a final outcome. Its dead letters then
// inherit the count.
func TestAttemptsAreRememberedUntilTheRunIsResolved(t *testing.T) {
	r := newHarness(t)
	r.putChannel(channelOf("c", batchEmitter("f", 3)))
	r.send("c", "a", "b", "c")
	e := r.assignOwner(r.emitter("c", 0))

	failed := func(at int64, status uint16) command.Outcome {
		return command.Outcome{First: 1, Last: 3, Kind: delivery.Failed, Attempts: 2, At: at, Class: delivery.ClassTransient, Status: status, Reason: "r"}
	}

	require.Equal(t, command.OK, r.report(e, failed(100, 500), failed(200, 503)))
	require.Equal(t, command.OK, r.report(e, failed(100, 500), failed(200, 503)), "the same reports again, after an unknown outcome, count once")
	require.Equal(t, command.OK, r.report(e, command.Outcome{First: 1, Last: 1, Kind: delivery.Poison, Positions: positions(2, 0, 1)}))
	require.Equal(t, command.OK, r.report(e, command.Outcome{First: 1, Last: 3, Kind: delivery.Attempted}))

	info, ok := r.m.Retry(e.EmitterRef, 1)
	require.True(t, ok, "a part of the run is still open")
	require.Equal(t, RetryInfo{
		Attempts:    4,
		FirstFailed: 100,
		LastFailed:  200,
		Class:       delivery.ClassTransient,
		Status:      503,
		Reason:      "r",
		Attempted:   true,
	}, info)
	require.Equal(t, dumpOf(t, r.m), dumpOf(t, r.reopen()), "the state survives a restart")

	// The rest of the batch dies, and its dead letters take over the count of attempts.
	id := r.m.BatchID(e.EmitterRef, event.Position{Index: 2}, event.Position{Index: 2, Ordinal: 2})
	dead := command.Outcome{
		First:     2,
		Last:      3,
		Kind:      delivery.Dead,
		Attempts:  1,
		Class:     delivery.ClassPermanent,
		Status:    410,
		Reason:    "gone",
		Positions: positions(2, 1, 2),
	}
	_, err := hex.Decode(dead.Batch[:], []byte(id))
	require.NoError(t, err)
	require.Equal(t, command.OK, r.report(e, dead))

	_, ok = r.m.Retry(e.EmitterRef, 1)
	require.False(t, ok)
	letters := r.m.DeadLetters("c", "f", StateDead)
	require.Len(t, letters, 2)
	require.EqualValues(t, 5, letters[0].Attempts)
	require.Equal(t, id, letters[0].BatchID, "a part of a batch has the id of the whole batch")
	require.Equal(t, dumpOf(t, r.m), dumpOf(t, r.reopen()), "the state survives a restart")
	require.Equal(t, r.m.DeadLetterID(e.EmitterRef, event.Position{Index: 2, Ordinal: 1}), letters[0].ID)

	got, ok := r.m.DeadLetterOf(e.EmitterRef, 2)
	require.True(t, ok)
	require.Equal(t, letters[0], got)
	_, ok = r.m.DeadLetterOf(e.EmitterRef, 4)
	require.False(t, ok)
}

// A replayed dead letter counts as delivered, and a discarded one as discarded. Once none is left, no log entry is
// needed any more, so the floor is past the end of the log.
func TestReplayAndDiscardMoveDeadLetters(t *testing.T) {
	r := newHarness(t)
	r.putChannel(channelOf("c", singlesEmitter("f")))
	r.send("c", "a", "b", "c", "d")
	e := r.assignOwner(r.emitter("c", 0))
	r.report(e, command.Outcome{First: 1, Last: 4, Kind: delivery.Dead, Positions: positions(2, 0, 4)})

	r.report(e,
		command.Outcome{First: 2, Last: 2, Kind: delivery.Replayed},
		command.Outcome{First: 3, Last: 3, Kind: delivery.ReplayFailed, Attempts: 1}, // never claimed
		command.Outcome{First: 4, Last: 4, Kind: delivery.Discarded},
		command.Outcome{First: 2, Last: 2, Kind: delivery.Discarded}, // is resolved already
	)

	require.Equal(t, LedgerRow{Emitter: "f", EmitterIndex: e.EmitterIndex, Accepted: 4, Delivered: 1, Dead: 2, Discarded: 1}, r.ledger("c")[0])
	letters := allLetters(r.m)
	require.Len(t, letters, 2)
	require.Zero(t, letters[1].Redeliveries)
	require.Equal(t, dumpOf(t, r.m), dumpOf(t, r.reopen()), "the state survives a restart")

	r.report(e, command.Outcome{First: 1, Last: 4, Kind: delivery.Discarded})
	require.Empty(t, allLetters(r.m))
	require.Equal(t, r.index+1, r.m.Floor())
}

// The floor is the index below which the log may be deleted. It never passes the entry of a pending event, or of a dead
// letter that could still be replayed.
func TestTheFloorWaitsForPendingAndDeadDeliveries(t *testing.T) { // I3
	r := newHarness(t)
	r.putChannel(channelOf("c", singlesEmitter("f")))
	require.Equal(t, r.index+1, r.m.Floor())

	e := r.assignOwner(r.emitter("c", 0))
	a := r.send("c", "a").Index
	b := r.send("c", "b").Index
	require.Equal(t, a, r.m.Floor())

	r.report(e, command.Outcome{First: 1, Last: 1, Kind: delivery.Dead, Positions: positions(a, 0, 1)})
	r.report(e, command.Outcome{First: 2, Last: 2, Kind: delivery.Dead, Positions: positions(b, 0, 1)})
	require.Equal(t, a, r.m.Floor())

	r.report(e, command.Outcome{First: 1, Last: 1, Kind: delivery.Discarded})
	require.Equal(t, b, r.m.Floor())

	r.report(e, command.Outcome{First: 2, Last: 2, Kind: delivery.Replayed})
	require.Equal(t, r.index+1, r.m.Floor())

	c := r.send("c", "c").Index
	require.Equal(t, c, r.m.Floor(), "the floor is not the last point, because earlier entries may be gone")
	p, ok := r.m.Point(e.ChannelIndex, 3)
	require.True(t, ok)
	require.Equal(t, Point{Seq: 3, Index: c}, p)
}

// The horizon, which is the oldest readable log index, passes events once they are older than retention.keep. The
// record of an entry's duplicates (its rejects) is dropped at the same time.
func TestTheHorizonFollowsKeepAndForgetsRejects(t *testing.T) {
	r := newHarness(t)
	c := channelOf("c")
	c.Retention.Keep = spec.Duration(100 * second)
	r.putChannel(c)

	first := r.send("c", "a", "a").Index
	_, ok := r.m.Rejects(first)
	require.True(t, ok)

	r.stamp += 70 * second
	later := r.send("c", "b").Index
	require.LessOrEqual(t, r.m.Horizon(), first)

	r.stamp += 40 * second
	r.apply(command.Tick{})
	require.Equal(t, later, r.m.Horizon(), "the horizon passes events older than keep")
	_, ok = r.m.Rejects(first)
	require.False(t, ok)

	r.stamp += 100 * second
	r.apply(command.Tick{})
	require.Equal(t, r.index, r.m.Horizon(), "a quiet channel holds nothing")
}

// An entry's rejects say which of its events were not accepted. They must be kept for the oldest readable entry (the
// horizon) too, or a duplicate in it would be delivered in place of the next event.
func TestRejectsOfTheEntryAtTheHorizonAreKept(t *testing.T) { // P5, I3
	r := newHarness(t)
	r.putChannel(channelOf("c", singlesEmitter("f")))
	index := r.send("c", "a", "a", "b").Index

	r.stamp += 2 * second
	r.apply(command.Tick{})
	require.Equal(t, index, r.m.Horizon(), "no event of the entry is delivered yet")

	for _, m := range []*Machine{r.m, r.reopen()} {
		rejects, ok := m.Rejects(index)
		require.True(t, ok)
		require.False(t, rejects.Event(0))
		require.True(t, rejects.Event(1), "a came twice")
		require.False(t, rejects.Event(2))
	}
}

// A new emitter's start ("earliest", "latest" or a log index) is turned into StartSeq, the number of existing events
// that it skips.
func TestEmitterStartIsResolvedAtApply(t *testing.T) {
	r := newHarness(t)
	r.putChannel(channelOf("c", singlesEmitter("keeps")))
	var indexes []uint64
	for i := range 300 {
		indexes = append(indexes, r.send("c", fmt.Sprint(i)).Index)
	}

	early := batchEmitter("early", 7)
	early.Start = "earliest"
	late := singlesEmitter("late")
	late.Start = "latest"
	at := singlesEmitter("at")
	at.Start = fmt.Sprint(indexes[200])
	r.putChannel(channelOf("c", singlesEmitter("keeps"), early, late, at))

	require.EqualValues(t, 0, r.emitter("c", 1).StartSeq)
	require.EqualValues(t, 300, r.emitter("c", 2).StartSeq)

	// A start at an index is rounded down, because the state knows the entry of only one event in pointEvents.
	start := r.emitter("c", 3).StartSeq
	require.LessOrEqual(t, start, uint64(200), "the start never skips an event")
	require.Greater(t, start, uint64(200-pointEvents))

	// The backlog of the early emitter is cut into batches of at most seven events, without a gap.
	batches := r.batches(r.emitter("c", 1))
	next := uint64(1)
	for _, run := range batches {
		require.Equal(t, next, run.First)
		require.LessOrEqual(t, run.Last-run.First, uint64(6))
		next = run.Last + 1
	}
	require.EqualValues(t, 301, next)

	for _, row := range r.ledger("c") {
		require.True(t, row.Balanced())
	}
	require.Equal(t, dumpOf(t, r.m), dumpOf(t, r.reopen()), "the state survives a restart")
}

// An emitter that starts with existing events splits them into batches that roughly respect its byte limit.
func TestABacklogIsCutByBytesToo(t *testing.T) {
	r := newHarness(t)
	r.putChannel(channelOf("c", singlesEmitter("keeps")))
	for i := range 300 {
		r.send("c", fmt.Sprintf("%d=%s", i, strings.Repeat("x", 1000)))
	}

	late := fileEmitter("late", 10_000, 10_000, noLinger)
	late.Start = "earliest"
	r.putChannel(channelOf("c", singlesEmitter("keeps"), late))

	// About ten of these events fill the 10,000 bytes of a batch.
	batches := r.batches(r.emitter("c", 1))
	require.NotEmpty(t, batches)
	for _, run := range batches {
		require.LessOrEqual(t, run.Last-run.First+1, uint64(11))
	}
}

func TestPausedIsReplicated(t *testing.T) {
	r := newHarness(t)
	r.putChannel(channelOf("c", singlesEmitter("f")))
	e := r.emitter("c", 0)

	r.apply(command.EmitterPause{EmitterRef: e.EmitterRef, Paused: true})
	require.True(t, r.emitter("c", 0).Paused)

	res, err := command.DecodePlainResult(r.apply(command.EmitterPause{EmitterRef: delivery.EmitterRef{ChannelIndex: 1, EmitterIndex: 99}})[0])
	require.NoError(t, err)
	require.Equal(t, command.NoSuchEmitter, res.Status)
}

// This is a smoke test of the read methods, on one channel with three events in batches of two.
func TestReadsAgreeWithOneAnother(t *testing.T) {
	r := newHarness(t)
	info := r.putChannel(channelOf("c", batchEmitter("f", 2)))
	first := r.send("c", "a", "b", "c").Index
	e := r.assignOwner(r.emitter("c", 0))
	require.NotZero(t, e.UnresolvedBytes)

	run, ok := r.m.BatchOf(e.EmitterRef, 2)
	require.True(t, ok)
	require.Equal(t, Batch{1, 2}, run)

	p, ok := r.m.Point(info.Index, 3)
	require.True(t, ok)
	require.Equal(t, Point{Seq: 1, Index: first}, p)
	_, ok = r.m.Point(info.Index, 0)
	require.False(t, ok)

	balance, ok := r.m.LedgerOf("c")
	require.True(t, ok)
	require.Equal(t, r.index, balance.AppliedIndex)
	require.Equal(t, r.ledger("c")[0], balance.Rows[0].LedgerRow)
	require.Equal(t, "n1", balance.Rows[0].Owner)

	byIndex, ok := r.m.ChannelByIndex(info.Index)
	require.True(t, ok)
	byName, _ := r.m.Channel("c")
	require.Equal(t, byName, byIndex)

	r.report(e, command.Outcome{First: 1, Last: 3, Kind: delivery.Delivered})
	e, _ = r.m.Emitter(e.EmitterRef)
	require.Zero(t, e.UnresolvedBytes)
	require.False(t, r.m.CheckpointDue())
}

// max_unresolved bounds undelivered events only. Events delivered after a waiting event do not count.
func TestUnresolvedBytesCountOnlyWaitingEvents(t *testing.T) {
	r := newHarness(t)
	r.putChannel(channelOf("c", singlesEmitter("f")))
	for i := range 1000 {
		r.send("c", fmt.Sprintf("%d=%s", i, strings.Repeat("x", 1000)))
	}

	e := r.assignOwner(r.emitter("c", 0))
	all := e.UnresolvedBytes
	info, _ := r.m.Channel("c")
	require.Equal(t, info.Bytes, all)

	r.report(e, command.Outcome{First: 2, Last: 1000, Kind: delivery.Delivered})
	require.EqualValues(t, 1, r.emitter("c", 0).Pending)
	require.InDelta(t, all/1000, r.emitter("c", 0).UnresolvedBytes, float64(all/1000))

	for i := range 1000 {
		r.send("c", fmt.Sprintf("%d=%s", 1000+i, strings.Repeat("x", 1000)))
	}
	require.InDelta(t, all, r.emitter("c", 0).UnresolvedBytes, float64(all/100))
	require.Equal(t, r.emitter("c", 0).UnresolvedBytes, r.reopen().Emitters()[0].UnresolvedBytes)
}

// OwnersIndex is the log index at which an emitter last changed its owner. After a restart it may be higher, but never
// lower.
func TestOwnersIndexIsThatOfTheLastMove(t *testing.T) {
	r := newHarness(t)
	r.putChannel(channelOf("c", singlesEmitter("f")))
	r.assignOwner(r.emitter("c", 0))
	moved, _ := r.m.Applied()
	require.Equal(t, moved, r.m.OwnersIndex())

	r.send("c", "a")
	require.Equal(t, moved, r.m.OwnersIndex())

	again := r.reopen()
	applied, _ := again.Applied()
	require.GreaterOrEqual(t, again.OwnersIndex(), moved, "a restarted process uses its starting index")
	require.LessOrEqual(t, again.OwnersIndex(), applied)
}

// A batch that is not full closes after its emitter's linger time. The machine has no clock, so it asks for a Tick
// command at the earliest such deadline.
func TestTheNextTickIsDueWithTheShortestLinger(t *testing.T) {
	r := newHarness(t)
	r.putChannel(channelOf("c",
		fileEmitter("a", 100, anySize, spec.Duration(20*second)),
		fileEmitter("b", 100, anySize, spec.Duration(10*second)),
		fileEmitter("c", 100, anySize, spec.Duration(30*second)),
	))

	r.send("c", "1")
	require.Equal(t, r.stamp+10*second, r.m.NextTick())
}
