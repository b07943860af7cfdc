package retention

import (
	"context"
	"errors"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	dto "github.com/prometheus/client_model/go"
	"github.com/stretchr/testify/require"

	"penstock/event"
	"penstock/fsm"
	"penstock/fsm/command"
	"penstock/internal/delivery"
	"penstock/internal/spec"
	"penstock/node/internal/testbed"
	"penstock/wal"
)

// entryPerSegment is a log whose segments have one entry each.
type entryPerSegment struct{}

func (entryPerSegment) EndSegment(index uint64) (uint64, error) { return index + 1, nil }
func (entryPerSegment) ReleaseBelow(uint64)                     {}

// erasingKeeperOn returns a keeper with a deadline of one hour, on a node that has caught up.
func erasingKeeperOn(b *testbed.Bed) *LogKeeper {
	k, _, _ := keeperOn(b)
	k.Eraser = &Eraser{
		Deadline: Deadline(time.Hour),
		Log:      entryPerSegment{},
		Machine:  b.Machine,
		Oldest:   b.Machine.Horizon,
		Now:      b.Now,
		CaughtUp: func() bool { return true },
	}
	return k
}

// partlyDelivered returns a channel with one batch, whose first event is delivered and whose second one is pending.
func partlyDelivered(t *testing.T, b *testbed.Bed) spec.Channel {
	c := channel("orders", time.Hour, 2)
	b.Put(c)
	e := b.Own(b.Emitter("orders", "out"), "n1")
	b.Send("orders", "delivered", "pending")
	require.Equal(t, command.OK, b.Report(e, command.Outcome{First: 1, Last: 1, Kind: delivery.Delivered}))
	return c
}

func withLateEmitter(c spec.Channel) spec.Channel {
	c.Emitters = append(c.Emitters, spec.Emitter{Name: "late", Kind: spec.KindStdout, Stdout: &spec.Stdout{}, Start: "earliest"})
	return c
}

func TestErasureWithAClockFarAheadKeepsPendingEvents(t *testing.T) {
	b := testbed.New(t)
	partlyDelivered(t, b)
	k := erasingKeeperOn(b)
	k.Eraser.Now = func() time.Time { return b.Now().AddDate(100, 0, 0) }
	require.NoError(t, k.erase(t.Context()))
	got := shown(t, b, b.Emitter("orders", "out").ChannelIndex)
	require.Len(t, got, 1)
	require.Contains(t, got[0], "pending@")
}

func TestANewEmitterNeverGetsAnErasedEvent(t *testing.T) {
	t.Run("added after the carry", func(t *testing.T) {
		b := testbed.New(t)
		b.Put(channel("older", 0, 1))
		b.Send("older", "holds the floor")
		c := partlyDelivered(t, b)
		k, _, _ := keeperOn(b)
		k.budget = maxBudget
		moved, err := k.carryRanges(t.Context(), b.Machine.NeededBelow(1000, 10)[1:])
		require.NoError(t, err)
		require.EqualValues(t, 2, moved)
		b.Put(withLateEmitter(c))
		require.Zero(t, b.Emitter("orders", "late").Pending)
	})
	t.Run("added after a second carry has split the run", func(t *testing.T) {
		b := testbed.New(t)
		b.Put(channel("older", 0, 1))
		b.Send("older", "holds the floor")
		c := partlyDelivered(t, b)
		k, _, _ := keeperOn(b)
		k.budget = maxBudget

		// Carry the whole batch, and then only its pending event. The erased one stays behind in a run of its own.
		for skipped := range uint64(2) {
			needed := b.Machine.NeededBelow(1000, 10)[1]
			needed.First += skipped
			moved, err := k.carryRanges(t.Context(), []fsm.Needed{needed})
			require.NoError(t, err)
			require.Equal(t, 2-skipped, moved)
		}

		b.Put(withLateEmitter(c))
		require.Zero(t, b.Emitter("orders", "late").Pending)
	})
	t.Run("added before the carry is applied", func(t *testing.T) {
		b := testbed.New(t)
		c := partlyDelivered(t, b)
		index, floor := b.Emitter("orders", "out").ChannelIndex, b.Machine.Floor()
		var erased event.Joiner
		erased.AddErased()
		b.Put(withLateEmitter(c))
		k, _, _ := keeperOn(b)
		status, err := k.propose(t.Context(), command.Carry{
			ChannelIndex: index,
			First:        1,
			Spans:        []command.Span{{Position: event.Position{Index: floor}, Count: 1}},
			Body:         erased.Encode(index),
		})
		require.NoError(t, err)
		require.Equal(t, command.NotNeeded, status)
	})
}

func TestAnErasureWaitsForAJobAnywhereInItsSegment(t *testing.T) {
	b := testbed.New(t)
	b.Put(channel("orders", time.Hour, 1))
	e := b.Own(b.Emitter("orders", "out"), "n1")
	index := b.Send("orders", "delivered").Index
	b.Report(e, command.Outcome{First: 1, Last: 1, Kind: delivery.Delivered})

	job := command.JobStart{ID: [16]byte{1}, EmitterRef: e.EmitterRef, Target: e.EmitterIndex, FromLog: true}
	b.Commit(command.AuditIntent{ID: job.ID, Actor: "ops"}, job)

	// The job needs nothing below the due entry, but it needs that entry itself.
	k := erasingKeeperOn(b)
	cause, err := k.eraseUpTo(t.Context(), index)
	require.NoError(t, err)
	require.Equal(t, heldByJob, cause)

	// The segment before that one can go.
	_, err = k.eraseUpTo(t.Context(), index-1)
	require.NoError(t, err)
	require.Equal(t, index, b.Machine.Horizon())
}

// erasingNode has a log with several entries in a segment. Like a real node, it deletes a segment only when the floor,
// the horizon and the older of two snapshots are past it.
type erasingNode struct {
	*testbed.Bed
	keeper *LogKeeper

	follows   bool
	stats     wal.Stats
	snapshots [2]uint64 // their indexes, the older one first
	released  uint64    // Raft's trailing entries no longer hold the log below it
	first     uint64    // the first entry that is not deleted
	// beforeStep, if set, can fail the end of a segment or a snapshot.
	beforeStep func() error
}

const (
	entriesPerSegment = 4
	bytesPerEntry     = 1 << 10
)

// newErasingNode has a channel that keeps its events for a day, with one delivered and one pending event.
func newErasingNode(t *testing.T) *erasingNode {
	n := &erasingNode{
		Bed:        testbed.New(t),
		first:      1,
		beforeStep: func() error { return nil },
	}
	n.keeper = erasingKeeperOn(n.Bed)
	n.keeper.Cluster = n
	n.keeper.Log = n
	n.keeper.Eraser.Log = n
	n.keeper.Eraser.Oldest = func() uint64 { return n.first }

	n.Put(channel("orders", 24*time.Hour, 1))
	e := n.Own(n.Emitter("orders", "out"), "n1")
	n.Send("orders", "delivered", "pending")
	require.Equal(t, command.OK, n.Report(e, command.Outcome{First: 1, Last: 1, Kind: delivery.Delivered}))
	return n
}

func (n *erasingNode) IsLeader() bool            { return !n.follows }
func (n *erasingNode) LogMayGo() uint64          { return n.snapshots[0] + 1 }
func (n *erasingNode) ReleaseBelow(index uint64) { n.released = index }

func (n *erasingNode) Stats() wal.Stats {
	stats := n.stats
	stats.First = n.first
	stats.Last = n.Applied()
	return stats
}

func (n *erasingNode) SizeFrom(index uint64) int64 {
	return max(int64(n.Applied()+1)-int64(index), 0) * bytesPerEntry
}

func (n *erasingNode) EndSegment(index uint64) (uint64, error) {
	return min((index/entriesPerSegment+1)*entriesPerSegment, n.Applied()+1), n.beforeStep()
}

func (n *erasingNode) TakeSnapshot() error {
	if err := n.beforeStep(); err != nil {
		return err
	}
	if n.Applied() > n.snapshots[1] {
		n.snapshots = [2]uint64{n.snapshots[1], n.Applied()}
	}
	return nil
}

// ReleaseLog keeps the entry before the floor, and that of the older snapshot.
func (n *erasingNode) ReleaseLog() {
	if n.released <= min(n.Machine.Floor()-1, n.Machine.Horizon(), n.snapshots[0]) {
		n.first = max(n.first, n.released)
		n.Log.(*testbed.MemLog).DropBefore(n.first)
	}
}

func (n *erasingNode) erase() { require.NoError(n.T, n.keeper.erase(context.Background())) }

// overdue returns the cause and the value of the metric for a missed deadline, or "" while the node meets it.
func (n *erasingNode) overdue() (cause holder, late time.Duration) {
	metric := n.gather("penstock_retention_erasure_overdue_seconds")
	if metric == nil {
		return "", 0
	}
	return holder(metric.GetLabel()[0].GetValue()), time.Duration(metric.GetGauge().GetValue()) * time.Second
}

// gather returns nil if the metric is absent.
func (n *erasingNode) gather(name string) *dto.Metric {
	registry := prometheus.NewPedanticRegistry()
	registry.MustRegister(n.keeper.Eraser)
	families, err := registry.Gather()
	require.NoError(n.T, err)

	for _, family := range families {
		if family.GetName() == name {
			return family.GetMetric()[0]
		}
	}
	return nil
}

// unerased returns the metric for the age of the oldest payload that nothing needs.
func (n *erasingNode) unerased() time.Duration {
	metric := n.gather("penstock_retention_unerased_seconds")
	require.NotNil(n.T, metric)
	return time.Duration(metric.GetGauge().GetValue()) * time.Second
}

// requireErased checks that the log has only the pending event, and that the node is within its deadline.
func (n *erasingNode) requireErased(t *testing.T) {
	t.Helper()
	left := shown(t, n.Bed, n.Emitter("orders", "out").ChannelIndex)
	require.Len(t, left, 1)
	require.Contains(t, left[0], "pending@")

	_, changed := n.Machine.ChangedSince(n.first)
	require.False(t, changed)
	require.Zero(t, n.unerased())
	cause, _ := n.overdue()
	require.Empty(t, cause)
}

func TestAnErasureBeginsWithAMarginBeforeItsDeadlineAndAFollowerALittleLater(t *testing.T) {
	const margin = time.Hour/16 + 20*time.Second

	for follows, begins := range map[bool]time.Duration{false: time.Hour - margin, true: time.Hour - margin + margin/4} {
		n := newErasingNode(t)
		n.follows = follows
		before := n.Applied()

		n.Advance(begins - time.Second)
		n.erase()
		require.Equal(t, before, n.Applied(), "too early")

		n.Advance(time.Second)
		n.erase()
		n.requireErased(t)
	}
}

func TestAnErasureDeletesTheWholeSegmentOfItsEntryAndThenEnds(t *testing.T) {
	// The due entry takes each place in its segment, and is sometimes the last one of the log.
	for changes := range entriesPerSegment {
		for ticks := range entriesPerSegment + 1 {
			n := newErasingNode(t)
			for range changes {
				n.Own(n.Emitter("orders", "out"), "n1")
			}
			for range ticks {
				n.Commit(command.Tick{})
			}

			n.Advance(time.Hour)
			n.erase()
			n.requireErased(t)

			// The copy of the pending event is no reason for another erasure.
			after := n.Applied()
			n.Advance(2 * time.Hour)
			n.erase()
			require.Equal(t, after, n.Applied())
		}
	}
}

func TestAnErasureRaisesTheHorizonEvenIfNothingIsLeftToCarry(t *testing.T) {
	n := newErasingNode(t)
	e := n.Emitter("orders", "out")
	require.Equal(t, command.OK, n.Report(e, command.Outcome{First: 2, Last: 2, Kind: delivery.Delivered}))

	n.Advance(time.Hour)
	n.erase()
	require.Empty(t, shown(t, n.Bed, e.ChannelIndex))
	require.Greater(t, n.first, e.ChannelIndex+3)
}

func TestAnErasureThatFailsAtAnyStepIsReportedAndGoesOnAfterAPause(t *testing.T) {
	errStep := errors.New("the step fails")

	// The steps are the end of the segment, a tick, the carry, the yield, and twice a tick with a snapshot.
	for failing := range 8 {
		synctest.Test(t, func(t *testing.T) {
			n := newErasingNode(t)
			steps := 0
			n.beforeStep = func() error {
				if steps++; steps == failing+1 {
					return errStep
				}
				return nil
			}
			n.BeforePropose = func(context.Context, []byte) error { return n.beforeStep() }

			n.Advance(2 * time.Hour)
			require.ErrorIs(t, n.keeper.erase(t.Context()), errStep, "step %d", failing)
			cause, late := n.overdue()
			require.Equal(t, heldByFailure, cause)
			require.Equal(t, time.Hour, late)
			require.Equal(t, 2*time.Hour, n.unerased())

			taken := steps
			n.erase()
			require.Equal(t, taken, steps, "it pauses first")

			time.Sleep(time.Minute)
			n.erase()
			n.requireErased(t)
		})
	}
}

func TestAnErasureWaitsWhileItsNodeLagsOrItsLogIsFull(t *testing.T) {
	for want, hinder := range map[holder]func(n *erasingNode, on bool){
		heldByLag:     func(n *erasingNode, on bool) { n.keeper.Eraser.CaughtUp = func() bool { return !on } },
		heldByBacklog: func(n *erasingNode, on bool) { n.stats.LowWater = on },
	} {
		n := newErasingNode(t)
		n.keeper.Eraser.cause.Store(heldByTransfer) // as after an earlier erasure
		n.Advance(2 * time.Hour)

		hinder(n, true)
		n.erase()
		cause, _ := n.overdue()
		require.Equal(t, want, cause)
		require.Zero(t, n.Machine.CarriedTotal().Events)

		hinder(n, false)
		n.erase()
		n.requireErased(t)
	}
}

func TestAnErasureInALogWithLittleSpaceGoesInSteps(t *testing.T) {
	n := newErasingNode(t)
	const backlog = 10 * entriesPerSegment
	for range backlog {
		n.Advance(time.Minute) // so that each event has a point, and can be carried alone
		n.Send("orders", "")
	}
	due := n.Applied()
	n.Advance(2 * time.Hour)

	// One step may copy a quarter of the free space, which is two segments here, and ends with a whole segment.
	n.stats = wal.Stats{
		MaxBytes:      100 * entriesPerSegment * bytesPerEntry,
		RetainedBytes: 92 * entriesPerSegment * bytesPerEntry,
		FreeBytes:     -1,
	}
	for n.first <= due {
		first, carried := n.first, n.Machine.CarriedTotal().Events
		n.erase()
		require.Greater(t, n.first, first, "each round frees something")
		require.LessOrEqual(t, n.Machine.CarriedTotal().Events-carried, uint64(3*entriesPerSegment+1))
	}

	require.Len(t, shown(t, n.Bed, n.Emitter("orders", "out").ChannelIndex), backlog+1)
}

func TestAnErasureCarriesALargeBacklogOverSeveralRounds(t *testing.T) {
	n := newErasingNode(t)
	n.keeper.SegmentBytes = 64 << 20
	large := testbed.Event("")
	large.DataKind = event.DataText
	large.Data = slices.Repeat([]byte("x"), 1<<20)
	const backlog = maxBudget>>20 + 2
	for range backlog {
		n.Commit(n.RequestOf("orders", large))
	}
	n.Advance(2 * time.Hour)

	n.erase()
	cause, _ := n.overdue()
	require.Equal(t, heldByBacklog, cause)
	require.Less(t, n.Machine.CarriedTotal().Events, uint64(backlog))

	n.erase()
	cause, _ = n.overdue()
	require.Empty(t, cause)
	require.EqualValues(t, backlog+1, n.Machine.CarriedTotal().Events)
}

// An erasure deletes some events before they reach wal.max_age. LongestKeep is the longest retention.keep that is promised
// to be safe from that, so it must not exceed the age of the youngest event that an erasure can delete.
func TestErasureSparesEventsYoungerThanLongestKeep(t *testing.T) {
	// The state machine tracks changes in periods, each of which spans up to 1/periodParts of its age (fsm/changes.go).
	const periodParts = 64

	// The fixed part of the margin dominates a short wal.max_age, and the proportional parts dominate a long one.
	maxAges := []time.Duration{30 * time.Second, 10 * time.Minute, time.Hour, 30 * 24 * time.Hour}

	for _, maxAge := range maxAges {
		deadline := Deadline(maxAge)

		// An erasure begins a margin before the deadline. Along with the event that is due, it deletes the younger events
		// of the same period, and the rest of the segment in which that period ends.
		ageWhenDue := maxAge - deadline.margin()
		periodSpan := maxAge / periodParts
		youngestErasedAge := ageWhenDue - periodSpan - deadline.SegmentSpan()

		require.Positive(t, deadline.LongestKeep())
		require.LessOrEqual(t, deadline.LongestKeep(), youngestErasedAge, maxAge)
	}
}

func TestAnErasureCarriesOnceAndLeavesTheEventsOfLaterSegmentsAlone(t *testing.T) {
	for _, younger := range []bool{false, true} {
		n := newErasingNode(t)
		n.stats = wal.Stats{MaxBytes: 1 << 30, FreeBytes: -1}
		n.keeper.SegmentBytes = 1 << 20
		e := n.Emitter("orders", "out")
		n.Advance(time.Hour)

		want := 1
		if younger {
			for range entriesPerSegment {
				n.Commit(command.Tick{})
			}
			n.Send("orders", "kept")
			require.Equal(t, command.OK, n.Report(e, command.Outcome{First: 3, Last: 3, Kind: delivery.Delivered}))
			want++
		}

		before := n.Applied()
		n.erase()
		require.Len(t, shown(t, n.Bed, e.ChannelIndex), want)

		carries := 0
		for index := before + 1; index <= n.Applied(); index++ {
			carries += len(carriesIn(t, n.Bed, index))
		}
		require.Equal(t, 1, carries)
	}
}
