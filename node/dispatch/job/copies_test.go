package job

import (
	"context"
	"fmt"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"penstock/event"
	"penstock/fsm/command"
	"penstock/internal/delivery"
	"penstock/internal/spec"
	"penstock/node/internal/testbed"
)

// withDelivered runs a test on an emitter that takes copies, and has delivered n events.
func withDelivered(t *testing.T, n int, test func(*testing.T, *harness)) {
	inVirtualTime(t, spec.OrderNone, 1, func(t *testing.T, h *harness) {
		h.finished(n, delivery.Delivered, 200)
		h.channel.Emitters[0].Delay = 1
		h.Put(h.channel)
		test(t, h)
	})
}

// addCopy adds a copy of an event for an emitter, as a move does, and returns its sequence number.
func (h *harness) addCopy(original uint64, to string, changes ...func(*event.Event)) uint64 {
	seq := h.Emitter("c", "e").NextSeq
	e := testbed.Event(fmt.Sprint(original))
	e.SetOwn(event.ExtensionQueue, to)
	e.SetOwn(event.ExtensionCopy, fmt.Sprint("operation", seq, "/1/", original))
	e.SetOwn(event.ExtensionMessageID, h.Machine.MessageID(h.positions[original-1]))
	for _, change := range changes {
		change(&e)
	}
	h.Commit(h.RequestOf("c", e))
	return seq
}

func byReplay(e *event.Event)   { e.SetOwn(event.ExtensionReplay, "true") }
func withNewIDs(e *event.Event) { e.SetOwn(event.ExtensionMessageID, "") }

func (h *harness) deliverCopy(seq uint64) {
	h.decide(seq, seq, seq)
	require.Equal(h.t, command.OK, h.Report(h.Emitter("c", "e"), command.Outcome{First: seq, Last: seq, Kind: delivery.Delivered}))
}

func (h *harness) purge() {
	e := h.Emitter("c", "e")
	h.Commit(command.Purge{EmitterRef: e.EmitterRef, Last: e.NextSeq - 1})
}

func TestARangeLeavesOutTheEventsBeforeADiscardedCopyOfTheirMessage(t *testing.T) {
	for name, c := range map[string]struct {
		history func(*harness)
		sent    []uint64
	}{
		"moved back": {func(h *harness) { h.addCopy(1, "e"); h.purge() }, []uint64{2}},
		"replayed":   {func(h *harness) { h.addCopy(1, "e", byReplay); h.purge() }, []uint64{2}},
		"new ids":    {func(h *harness) { h.addCopy(1, "e", byReplay, withNewIDs); h.purge() }, []uint64{2}},
		"moved back twice": {func(h *harness) {
			h.deliverCopy(h.addCopy(1, "e"))
			h.addCopy(1, "e")
			h.purge()
		}, []uint64{2}},
		"moved back after the purge": {func(h *harness) {
			h.addCopy(1, "e")
			h.purge()
			h.deliverCopy(h.addCopy(1, "e"))
		}, []uint64{2, 4}},
		"replayed once on request": {func(h *harness) {
			h.addCopy(1, "e")
			h.purge()
			h.deliverCopy(h.addCopy(1, "e", byReplay))
		}, []uint64{2}},
		"for another emitter": {func(h *harness) { h.addCopy(1, "other"); h.purge() }, []uint64{1, 2}},
	} {
		t.Run(name, func(t *testing.T) {
			withDelivered(t, 2, func(t *testing.T, h *harness) {
				c.history(h)
				h.startRange(command.JobStart{}, command.JobOptions{SkipDiscarded: true})

				sent := uint64(len(c.sent))
				h.finish(sent, 0, h.job().Total-sent, 0)
				require.ElementsMatch(t, c.sent, h.seqs())
			})
		})
	}
}

func TestARangeLeavesOutAnEventWhoseCopyIsDiscardedAfterItWasRead(t *testing.T) {
	const last = 50

	inVirtualTime(t, spec.OrderTotal, 1, func(t *testing.T, h *harness) {
		h.finished(last, delivery.Delivered, 200)
		h.channel.Emitters[0].Delay = 1
		h.Put(h.channel)
		copied := h.addCopy(last, "e", byReplay)
		h.decide(copied, copied, copied)

		// Pause the job when it has read the last event, but has not sent it yet.
		h.startRange(command.JobStart{}, command.JobOptions{SkipDiscarded: true})
		h.own()
		time.Sleep(400 * time.Millisecond)
		h.control(command.JobPaused)
		time.Sleep(time.Minute)
		require.NotContains(t, h.seqs(), uint64(last))

		// Unlike a purge, an expiry doesn't make the job read its events again.
		require.Equal(t, command.OK, h.Report(h.Emitter("c", "e"), command.Outcome{First: copied, Last: copied, Kind: delivery.Expired}))
		h.control(command.JobRunning)
		time.Sleep(time.Minute)

		require.NotContains(t, h.seqs(), uint64(last))
		require.Equal(t, [2]uint64{last - 1, 1}, [2]uint64{h.job().Delivered, h.job().Discarded})
	})
}

func TestADryRunSeesTheCopiesThatWereDiscardedSinceTheLastOne(t *testing.T) {
	withDelivered(t, 3, func(t *testing.T, h *harness) {
		h.startRange(command.JobStart{}, command.JobOptions{SkipDiscarded: true})
		j, service := h.job(), h.service(h.log)

		for discarded := uint64(1); discarded <= 3; discarded++ {
			h.addCopy(discarded, "e")
			h.purge()
			p, err := service.Preview(t.Context(), &j, Preview{}, 10)
			require.NoError(t, err)
			require.Equal(t, [2]uint64{3 - discarded, discarded}, [2]uint64{p.Selected, p.Discarded})
		}

		j.SkipDiscarded = false
		p, err := service.Preview(t.Context(), &j, Preview{}, 10)
		require.NoError(t, err)
		require.EqualValues(t, 3, p.Selected)
	})
}

func TestARangeFailsTheEventsBeforeMoreDiscardedCopiesThanItCanRemember(t *testing.T) {
	withDelivered(t, 4, func(t *testing.T, h *harness) {
		for original := range uint64(3) {
			h.addCopy(original+1, "e")
		}
		h.purge()
		h.deliverCopy(h.addCopy(4, "e"))
		h.startRange(command.JobStart{}, command.JobOptions{SkipDiscarded: true})

		j, service := h.job(), h.service(h.log)
		service.deps.DiscardedCopies = 2
		p, err := service.Preview(t.Context(), &j, Preview{}, 10)
		require.NoError(t, err)

		// Only the copy of event 3 is remembered, and only the last event comes after those that are not.
		require.Equal(t, [3]uint64{1, 3, 4}, [3]uint64{p.Selected, p.Failed, p.Discarded})
		require.Contains(t, p.FirstFailure, "--include-cancelled")
	})
}

// endsAfterReading is a context that ends once a search for copies has read up to a number of events.
type endsAfterReading struct {
	context.Context
	copies *discardedCopies
	events uint64
}

func (c endsAfterReading) Err() error {
	if c.copies.progress.Load() >= c.events {
		return context.DeadlineExceeded
	}
	return nil
}

func TestADryRunContinuesASearchForCopiesThatOutlastsARequest(t *testing.T) {
	const purged, perRequest = 50, 10

	withDelivered(t, 2, func(t *testing.T, h *harness) {
		h.startRange(command.JobStart{}, command.JobOptions{SkipDiscarded: true})
		for i := range purged - 1 {
			h.Send("c", fmt.Sprint("purged", i))
		}
		h.addCopy(1, "e")
		h.purge()

		e, j, service := h.Emitter("c", "e"), h.job(), h.service(h.log)
		copies := service.discardedCopiesOf(&e)

		var p Preview
		for request := 1; !p.Complete; request++ {
			require.LessOrEqual(t, request, purged/perRequest+1)

			var err error
			p, err = service.Preview(endsAfterReading{t.Context(), copies, copies.progress.Load() + perRequest}, &j, p, 10)
			require.NoError(t, err)
			require.Equal(t, request <= purged/perRequest, p.Searching)
			require.NotZero(t, p.Next, "a cursor needs it")
		}

		require.Equal(t, [2]uint64{1, 1}, [2]uint64{p.Selected, p.Discarded})
		require.EqualValues(t, purged, copies.progress.Load(), "each is read once")
	})
}

func TestAPurgedCopyKeepsItsOriginalAwayAfterTheDelayIsRemoved(t *testing.T) {
	withDelivered(t, 2, func(t *testing.T, h *harness) {
		h.addCopy(1, "e", byReplay)
		h.purge()
		h.channel.Emitters[0].Delay = 0
		h.Put(h.channel)

		h.startRange(command.JobStart{}, command.JobOptions{SkipDiscarded: true})
		h.runFor(time.Minute)
		require.Equal(t, []uint64{2}, h.seqs())
	})
}
