package job

import (
	"fmt"
	"testing"
	"time"

	"github.com/google/uuid"
	"github.com/stretchr/testify/require"

	"penstock/event"
	"penstock/fsm"
	"penstock/fsm/command"
	"penstock/internal/delivery"
	"penstock/internal/spec"
	"penstock/node/internal/testbed"
)

// startRange starts a job over all events of e.
func (h *harness) startRange(c command.JobStart, options command.JobOptions) {
	e := h.Emitter("c", "e")
	c.ID, c.EmitterRef, c.Target, c.FromLog = uuid.New(), e.EmitterRef, e.EmitterIndex, true
	h.Commit(command.AuditIntent{ID: c.ID, Actor: "ops"}, command.StartOf(c, options))
}

func (h *harness) setTypes(types ...string) {
	h.channel.Emitters[0].Types = types
	h.Put(h.channel)
}

// decide commits the verdicts for the events first..last of e.
func (h *harness) decide(first, last uint64, selected ...uint64) {
	e := h.Emitter("c", "e")
	verdicts := command.VerdictRange{EmitterRef: e.EmitterRef, Epoch: e.Epoch, First: first, Last: last, Selected: selected}
	h.Commit(command.Verdicts{Node: e.Owner, Items: []command.VerdictRange{verdicts}})
}

func TestARangeLeavesOutADiscardFromAfterItsReadOnlyIfItStartedWithThatOption(t *testing.T) {
	const last = 50

	for _, skips := range []bool{false, true} {
		t.Run(fmt.Sprint(skips), func(t *testing.T) {
			inVirtualTime(t, spec.OrderTotal, 1, func(t *testing.T, h *harness) {
				h.Commit(command.Feature{Level: fsm.FeatureLevel})
				h.finished(last, delivery.Dead, 400)
				h.startRange(command.JobStart{}, command.JobOptions{SkipDiscarded: skips})
				h.own()
				time.Sleep(400 * time.Millisecond)

				id := uuid.New()
				h.Commit(command.AuditIntent{ID: id, Actor: "ops"}, command.Discard{EmitterRef: h.job().EmitterRef, Intent: id, Seqs: []uint64{last}})
				time.Sleep(time.Minute)

				var leftOut uint64
				if skips {
					leftOut = 1
				}
				j := h.job()
				require.Len(t, h.seqs(), last-int(leftOut))
				require.Equal(t, [3]uint64{last - leftOut, leftOut, leftOut}, [3]uint64{j.Delivered, j.Skipped, j.Discarded})
			})
		})
	}
}

func TestARangeWithNewIDsRecognizesACancellationByTheOldID(t *testing.T) {
	const last = 50

	inVirtualTime(t, spec.OrderTotal, 1, func(t *testing.T, h *harness) {
		h.Commit(command.Feature{Level: fsm.FeatureLevel})
		h.setTypes("other")
		for i := range last {
			h.Send("c", fmt.Sprint(i+1))
		}
		h.decide(1, last)
		h.setTypes()

		h.startRange(command.JobStart{NewIDs: true}, command.JobOptions{SkipDiscarded: true})
		h.own()
		time.Sleep(400 * time.Millisecond)

		e := h.Emitter("c", "e")
		key, _ := h.Machine.HashKey()
		dedupKey := event.DedupKeyOf(key, e.ChannelIndex, testbed.Event("").Source, fmt.Sprint(last))
		h.Commit(command.Withdraw{Cancel: command.Cancel{EmitterRef: e.EmitterRef, SpecVersion: e.ChannelVersion, DedupKey: dedupKey}})
		time.Sleep(time.Minute)

		require.Len(t, h.seqs(), last-1)
		require.EqualValues(t, 1, h.job().Discarded)
	})
}

func TestARangeLeavesOutARestoredEventThatItsEmitterHadDiscarded(t *testing.T) {
	inVirtualTime(t, spec.OrderNone, 1, func(t *testing.T, h *harness) {
		h.Commit(command.Feature{Level: fsm.FeatureLevel})
		for _, discardedAt := range []string{"e", "third"} {
			e := testbed.Event(discardedAt)
			e.SetOwn(event.ExtensionQueue, "other")
			e.SetOwn(event.ExtensionRestored, "1")
			e.SetOwn(event.ExtensionDiscarded, discardedAt)
			h.Commit(h.RequestOf("c", e))
		}
		h.Report(h.Emitter("c", "e"), command.Outcome{First: 1, Last: 2, Kind: delivery.Filtered})

		h.startRange(command.JobStart{}, command.JobOptions{SkipDiscarded: true})
		h.finish(1, 0, 1, 0)
		require.Equal(t, []uint64{2}, h.seqs())
	})
}

func TestARangeFailsAnEventThatAnEarlierFilterIsAboutToDrop(t *testing.T) {
	inVirtualTime(t, spec.OrderNone, 1, func(t *testing.T, h *harness) {
		h.setTypes("kept")
		for _, eventType := range []string{"kept", "dropped"} {
			e := testbed.Event(eventType)
			e.Type = eventType
			h.Commit(h.RequestOf("c", e))
		}
		h.setTypes()

		h.startRange(command.JobStart{}, command.JobOptions{})
		h.finish(0, 1, 0, 0)
		require.EqualValues(t, 1, h.job().TooEarly)
		require.Contains(t, h.job().Failures[0].Reason, "earlier types and filter")

		h.decide(1, 2, 1)
		h.startRange(command.JobStart{}, command.JobOptions{})
		h.finish(1, 0, 0, 0)
		require.Equal(t, []uint64{2}, h.seqs())
	})
}
