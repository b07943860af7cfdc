package owner

import (
	"context"
	"errors"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"penstock/emit"
	"penstock/event"
	"penstock/fsm"
	"penstock/fsm/command"
	"penstock/internal/delivery"
	"penstock/internal/spec"
	"penstock/node/dispatch/routing"
	"penstock/node/internal/testbed"
)

const filterFailsForB = `event.id != "b" || data.id > 0`

// parkingBed has a totally ordered channel that parks, with one emitter.
type parkingBed struct {
	*testbed.Bed
	t       *testing.T
	emitter spec.Emitter
}

func newParkingBed(t *testing.T, emitter spec.Emitter) *parkingBed {
	b := &parkingBed{Bed: testbed.New(t), t: t, emitter: emitter}
	b.setFilter(emitter.Filter)
	owned(b.Bed)
	return b
}

func (b *parkingBed) setFilter(filter string) {
	b.emitter.Filter = filter
	c := orders(b.emitter)
	c.Order = spec.OrderTotal
	c.OnKeyFailure = "park"
	b.Put(c)
}

func (b *parkingBed) raiseLevel() { b.Commit(command.Feature{Level: fsm.FeatureLevel}) }

// withFailedVerdict returns a bed with the batch a, b, c, whose filter has failed for b.
func withFailedVerdict(t *testing.T, raisesFirst bool) *parkingBed {
	emitter := cutting(3)
	emitter.Filter = filterFailsForB
	b := newParkingBed(t, emitter)
	if raisesFirst {
		b.raiseLevel()
	}

	b.Send("orders", "a", "b", "c")
	e := b.Emitter("orders", "out")
	b.Commit(command.Verdicts{Node: "n1", Items: []command.VerdictRange{
		{EmitterRef: e.EmitterRef, Epoch: e.Epoch, First: 1, Last: 3, Selected: []uint64{1, 2, 3}, Failed: []uint64{2}},
	}})
	b.raiseLevel()
	return b
}

// newRun returns the source that a Run would get now.
func (b *parkingBed) newRun() *source {
	e := b.Emitter("orders", "out")
	s := sourceOf(b.Bed, 1<<20)
	s.emitter = e.Spec
	s.order = e.Order
	s.parking = e.Parking
	s.proposer = &proposer{deps: depsOf(b.Bed), info: e}
	s.filters = routing.NewWorkers()
	s.transformer = emit.NewTransformer(&s.emitter, emit.ExpressionDeps{})
	s.now = b.Now
	return s
}

// readFirst returns the ids of the first batch's events that would be sent, and its obstacle.
func (b *parkingBed) readFirst(s *source) (sendable []string, _ emit.Obstacle) {
	batch, err := s.Next(b.t.Context(), 0)
	require.NoError(b.t, err)
	for _, d := range batch.Deliveries {
		if !d.Poison && !d.Foreign {
			sendable = append(sendable, d.Event.ID)
		}
	}
	return sendable, batch.Prior.Obstacle
}

func TestAFailedEventStaysInItsBatchUntilTheFilterIsCorrected(t *testing.T) {
	b := withFailedVerdict(t, true)
	earlierRun := b.newRun()
	sendable, obstacle := b.readFirst(earlierRun)
	require.Equal(t, []string{"a", "b", "c"}, sendable)
	require.Contains(t, obstacle.Reason, delivery.FilterFailed)

	b.setFilter("true")
	sendable, obstacle = b.readFirst(b.newRun())
	require.Equal(t, []string{"a", "b", "c"}, sendable)
	require.Zero(t, obstacle)

	_, obstacle = b.readFirst(earlierRun)
	require.True(t, obstacle.Exists(), "a reload finds what the first read has found")
}

func TestAParkedBatchNamesTheEventThatHasFailed(t *testing.T) {
	b := withFailedVerdict(t, true)
	batch, err := b.newRun().Next(t.Context(), 0)
	require.NoError(t, err)

	failed := batch.Deliveries[1]
	require.Equal(t, "b", failed.Event.ID)
	reason := batch.Prior.Obstacle.Reason
	unnamed, named := strings.CutPrefix(reason, "event@"+failed.Position.String()+": ")
	require.True(t, named, reason)

	fingerprint := func(reason string) delivery.Fingerprint {
		return delivery.FingerprintOf(event.IDKey{}, delivery.Attempt{Reason: delivery.NothingSent + reason})
	}
	require.Equal(t, fingerprint(unnamed), fingerprint(reason), "it is in one group with the batches of one event")
}

func TestAVerdictFromBeforeTheLevelRoseIsNotTakenBack(t *testing.T) {
	b := withFailedVerdict(t, false)
	b.setFilter("true")

	sendable, obstacle := b.readFirst(b.newRun())
	require.Equal(t, []string{"a", "c"}, sendable)
	require.Zero(t, obstacle)
}

func TestARunFromBeforeTheLevelRoseIsOutdated(t *testing.T) {
	b := newParkingBed(t, cutting(3))
	started := newSettings(b.Machine, b.Emitter("orders", "out"))
	b.raiseLevel()
	require.True(t, started.outdated())
}

type failingProposer struct{}

var errNoLeader = errors.New("no leader")

func (failingProposer) Propose(context.Context, []emit.Outcome) error { return errNoLeader }

func TestAnEventThatTheCorrectedFilterDropsIsCommittedBeforeTheRestIsSent(t *testing.T) {
	b := withFailedVerdict(t, true)
	b.setFilter(`event.id != "b"`)

	cutOff := b.newRun()
	cutOff.proposer = failingProposer{}
	_, err := cutOff.Next(t.Context(), 0)
	require.ErrorIs(t, err, errNoLeader)

	sendable, _ := b.readFirst(b.newRun())
	require.Equal(t, []string{"a", "c"}, sendable)
	require.EqualValues(t, 1, b.Emitter("orders", "out").Filtered)

	b.setFilter("true")
	sendable, _ = b.readFirst(b.newRun())
	require.Equal(t, []string{"a", "c"}, sendable, "the batch never grows")
}

func TestASingleEventHoldsItsKeyWhateverKeepsItFromBeingSent(t *testing.T) {
	queue := spec.Emitter{Name: "out", Kind: spec.KindQueue, Queue: &spec.Queue{Name: "Q"}, Batch: spec.Batch{Events: 1}}
	large := testbed.Event("b")
	large.DataKind, large.Data = event.DataBinary, make([]byte, emit.MaxQueuedBytes+1)

	for _, c := range []struct {
		emitter spec.Emitter
		event   event.Event
		cause   delivery.Cause
	}{
		{transforming(1), testbed.Event("b"), delivery.CauseTransform},
		{queue, large, delivery.CauseRequest},
	} {
		b := newParkingBed(t, c.emitter)
		b.raiseLevel()
		b.Commit(b.RequestOf("orders", c.event))

		sendable, obstacle := b.readFirst(b.newRun())
		require.Equal(t, []string{"b"}, sendable)
		require.Equal(t, c.cause, obstacle.Cause)
	}
}
