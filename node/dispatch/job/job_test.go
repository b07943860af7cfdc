package job

import (
	"context"
	"errors"
	"slices"
	"strconv"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"penstock/emit"
	"penstock/emit/sink"
	"penstock/fsm/command"
	"penstock/internal/delivery"
	"penstock/internal/spec"
	"penstock/node/internal/testbed"
	"penstock/node/storage/logread"
)

func TestJobKeepsTheOrderOfAKey(t *testing.T) {
	for order, keys := range map[spec.Order]uint64{spec.OrderKey: 3, spec.OrderTotal: 1} {
		inVirtualTime(t, order, 1, func(t *testing.T, h *harness) {
			h.finished(60, delivery.Dead, 503)

			h.start(command.JobStart{}, "e")
			h.finish(60, 0, 0, 0)

			last := map[uint64]uint64{}
			for _, seq := range h.seqs() {
				require.Greater(t, seq, last[seq%keys])
				last[seq%keys] = seq
			}
			require.Equal(t, keys == 1, slices.IsSorted(h.seqs()), "only different keys run in parallel")
			require.Zero(t, h.openLetters())
		})
	}
}

func TestFailureBlocksItsKeyForTheNextOwnerToo(t *testing.T) {
	inVirtualTime(t, spec.OrderKey, 1, func(t *testing.T, h *harness) {
		h.finished(90, delivery.Dead, 503)
		h.reject(1, emit.Result{Class: delivery.ClassPermanent, Status: 422, Reason: "no"})
		h.start(command.JobStart{}, "e")
		h.runFor(600 * time.Millisecond)
		require.Len(t, h.job().Blocked, 1)
		h.finish(60, 30, 0, 0)
		require.Equal(t, 30, h.openLetters())
		require.Equal(t, command.JobFailure{Position: h.positions[0], Events: 1, Status: 422, Reason: "no"}, h.job().Failures[0])
	})
}

func TestJobSelectsByTypeErrorAndAge(t *testing.T) {
	inVirtualTime(t, spec.OrderNone, 1, func(t *testing.T, h *harness) {
		h.finished(2, delivery.Dead, 404)
		since := h.Now().UnixNano() + 1
		h.finished(2, delivery.Dead, 503)
		h.finished(2, delivery.Poison, 404)
		h.finished(4, delivery.Dead, 410)

		// The job covers letters 7 to 10, and skips the two with the other type. Letters 11 and 12 come after its start.
		h.start(command.JobStart{Type: "t.1", Error: "4xx", Since: since}, "e")
		h.finished(2, delivery.Dead, 410)
		h.finish(2, 0, 2, 0)
		require.ElementsMatch(t, []uint64{7, 9}, h.seqs())

		// With force, the two poison letters are delivered along with the first two dead ones.
		h.start(command.JobStart{Type: "t.*", Error: "404", Force: true}, "e")
		h.finish(4, 0, 0, 0)
	})
}

func TestDeadBatchIsSentWholeUnderItsOriginalID(t *testing.T) {
	inVirtualTime(t, spec.OrderNone, 4, func(t *testing.T, h *harness) {
		h.finished(8, delivery.Dead, 503)
		letters := h.Machine.DeadLetters("", "", "")
		h.start(command.JobStart{Type: "t.0"}, "e")
		h.finish(8, 0, 0, 0)
		require.Equal(t, 2, h.attempts)
		for _, x := range h.taken {
			require.Equal(t, letters[x.seq-1].BatchID, x.batch)
		}
	})
}

func TestCopyLeavesTheDeadLettersOpen(t *testing.T) {
	inVirtualTime(t, spec.OrderNone, 4, func(t *testing.T, h *harness) {
		h.finished(8, delivery.Dead, 503)
		h.channel.Emitters = append(h.channel.Emitters, spec.Emitter{Name: "other", Kind: spec.KindStdout})
		h.Put(h.channel)
		h.start(command.JobStart{}, "other")
		h.finish(8, 0, 0, 0)
		require.Equal(t, 8, h.attempts, "the target's batch size counts")
		require.Equal(t, 8, h.openLetters())
	})
}

func TestRedeliveriesAfterFailoverHaveTheSameIDs(t *testing.T) {
	const events = 400
	const selected = events / 2 // every other event has the type t.1

	for _, newIDs := range []bool{false, true} {
		inVirtualTime(t, spec.OrderKey, 4, func(t *testing.T, h *harness) {
			h.finished(events, delivery.Delivered, 200)
			h.start(command.JobStart{FromLog: true, Type: "t.1", NewIDs: newIDs}, "e")
			h.runFor(600 * time.Millisecond)

			// The second owner cannot commit its progress, so the third one sends the same events again.
			h.BeforePropose = func(context.Context, []byte) error { return errors.New("no leader") }
			h.runFor(600 * time.Millisecond)
			h.BeforePropose = nil

			// A new batch size must not change the batches of a job that has started.
			h.channel.Emitters[0].Batch.Events = 7
			h.Put(h.channel)
			h.finish(selected, 0, events-selected, 0)

			require.Greater(t, len(h.taken), selected)
			distinct := map[taken]bool{}
			for _, x := range h.taken {
				distinct[x] = true
				require.Equal(t, newIDs, x.id != strconv.FormatUint(x.seq, 10))
			}
			require.Len(t, distinct, selected)
		})
	}
}

func TestRatePauseAndCancel(t *testing.T) {
	inVirtualTime(t, spec.OrderNone, 1, func(t *testing.T, h *harness) {
		const letters = 300
		h.finished(letters, delivery.Dead, 503)
		h.start(command.JobStart{Interval: int64(100 * time.Millisecond)}, "e")

		// At this rate, each run of ten seconds delivers about 100 events.
		h.own()
		time.Sleep(10 * time.Second)
		h.control(command.JobPaused)
		time.Sleep(time.Minute)
		require.InDelta(t, 98, len(h.seqs()), 2)

		h.control(command.JobRunning)
		time.Sleep(10 * time.Second)
		h.control(command.JobCancelled)
		time.Sleep(time.Minute)

		seqs := slices.Sorted(slices.Values(h.seqs()))
		require.InDelta(t, 200, len(seqs), 10)
		require.Len(t, slices.Compact(slices.Clone(seqs)), len(seqs), "a pause redelivers nothing")
		require.InDelta(t, len(seqs), h.job().Delivered, 16, "the cursor follows closely")
		require.EqualValues(t, letters-h.openLetters(), h.job().Delivered)
	})
}

func TestJobWaitsForAnEarlierReplayAndSkipsItsLetter(t *testing.T) {
	inVirtualTime(t, spec.OrderTotal, 1, func(t *testing.T, h *harness) {
		h.finished(2, delivery.Dead, 503)
		h.start(command.JobStart{Error: "404"}, "e") // empty; it only names the target for own
		h.own()

		e := h.Emitter("c", "e")
		h.Commit(command.ReplayClaim{EmitterRef: e.EmitterRef, Epoch: e.Epoch, Node: "n1", ID: [16]byte{1}, Scheduled: true, Seqs: []uint64{1}})
		h.start(command.JobStart{}, "e")
		time.Sleep(time.Minute)
		require.Empty(t, h.seqs())

		// The earlier replay delivers the first letter, so the job skips it and delivers only the second.
		h.Report(e, command.Outcome{First: 1, Last: 1, Kind: delivery.Replayed})
		time.Sleep(time.Minute)
		require.Equal(t, []uint64{2}, h.seqs())
		h.finish(1, 0, 1, 0)
	})
}

func TestJobHoldsTheLogUntilSpaceIsShort(t *testing.T) {
	const perEntry = 100

	inVirtualTime(t, spec.OrderNone, 10, func(t *testing.T, h *harness) {
		for range 3 {
			h.finished(perEntry, delivery.Delivered, 200)
		}

		// The job starts at the second entry, and holds it beyond its retention.
		h.start(command.JobStart{FromLog: true, FromIndex: h.positions[perEntry].Index}, "e")
		h.Advance(96 * time.Hour)
		h.Commit(command.Tick{})
		require.Equal(t, h.positions[perEntry].Index, h.Machine.Horizon())

		// Once the second entry is given up for space, its events count as gone and only the third is delivered.
		h.Commit(command.Yield{Index: h.positions[perEntry].Index + 1})
		h.finish(perEntry, 0, 0, perEntry)
		require.EqualValues(t, 2*perEntry+1, slices.Min(h.seqs()))

		h.Advance(time.Second)
		h.Commit(command.Tick{})
		require.Greater(t, h.Machine.Horizon(), h.positions[3*perEntry-1].Index)
	})
}

// lateLog is the log of a node that started from a snapshot.
type lateLog struct {
	logread.Log
	first uint64
}

func (l lateLog) FirstIndex() (uint64, error) { return l.first, nil }

func TestOwnerReadsEntriesThatItLacksFromAnotherMember(t *testing.T) {
	const perEntry = 100

	inVirtualTime(t, spec.OrderNone, 10, func(t *testing.T, h *harness) {
		for range 3 {
			h.finished(perEntry, delivery.Delivered, 200)
		}

		// No member has the first entry, and the owner also lacks the second.
		h.Log.(*testbed.MemLog).DropBefore(h.positions[perEntry].Index)
		h.log = lateLog{h.Log, h.positions[2*perEntry].Index}

		h.start(command.JobStart{FromLog: true}, "e")
		h.runFor(time.Minute)
		require.Zero(t, h.job().Gone, "a member that does not respond may have the entries")

		other := logread.NewClusterLog("n2", h.Log, h.Machine, h.Bed)
		h.OnCall = func(_ string, body []byte) ([]byte, error) { return other.Serve(t.Context(), "n1", body) }
		h.finish(2*perEntry, 0, 0, perEntry)
	})
}

func TestJobKeepsTheFilterOfItsStart(t *testing.T) {
	inVirtualTime(t, spec.OrderNone, 1, func(t *testing.T, h *harness) {
		h.finished(6, delivery.Delivered, 200)
		e := &h.channel.Emitters[0]
		e.Types, e.Filter = []string{"t.1"}, `data.id != "3"`
		h.Put(h.channel)
		h.start(command.JobStart{FromLog: true}, "e")
		e.Types, e.Filter = nil, ""
		h.Put(h.channel)
		h.finish(2, 0, 4, 0)
		require.ElementsMatch(t, []uint64{1, 5}, h.seqs())
	})
}

func TestJobRetriesOnlyTheEventsThatMayStillSucceed(t *testing.T) {
	inVirtualTime(t, spec.OrderNone, 4, func(t *testing.T, h *harness) {
		h.finished(4, delivery.Dead, 503)
		h.response = func(*emit.Batch) emit.Result {
			if h.attempts > 1 {
				return emit.Result{OK: true}
			}
			return emit.Result{
				Class: delivery.ClassTransient,
				Failures: map[uint64]sink.Failure{
					2: {Class: delivery.ClassTransient}, 3: {Class: delivery.ClassPermanent},
				},
			}
		}

		h.start(command.JobStart{}, "e")
		h.finish(3, 1, 0, 0) // only event 3 fails

		require.Equal(t, []uint64{1, 4, 2}, h.seqs())
		require.Equal(t, 1, h.openLetters())
	})
}

func TestNextOwnerDoesNotRedeliverTheFailedRestOfABatch(t *testing.T) {
	inVirtualTime(t, spec.OrderNone, 4, func(t *testing.T, h *harness) {
		h.finished(8, delivery.Dead, 503)

		// The destination rejects three events of the first batch, and is down for the second.
		rejected, down := sink.Failure{Class: delivery.ClassPermanent}, true
		h.response = func(c *emit.Batch) emit.Result {
			if c.First > 4 {
				return emit.Result{OK: !down, Class: delivery.ClassTransient}
			}
			return emit.Result{Class: rejected.Class, Failures: map[uint64]sink.Failure{2: rejected, 3: rejected, 4: rejected}}
		}

		h.start(command.JobStart{}, "e")
		h.runFor(time.Second)
		require.EqualValues(t, 3, h.job().Failed)

		down = false
		h.finish(5, 3, 0, 0)
	})
}

func TestEventsThatASinkHeldBackDoNotOvertakeTheRejectedOne(t *testing.T) {
	inVirtualTime(t, spec.OrderTotal, 3, func(t *testing.T, h *harness) {
		h.finished(3, delivery.Dead, 503)
		h.response = func(*emit.Batch) emit.Result {
			if h.attempts > 1 {
				return emit.Result{OK: true}
			}
			return emit.Result{
				Class: delivery.ClassTransient,
				Failures: map[uint64]sink.Failure{
					2: {Class: delivery.ClassPermanent}, 3: {Class: delivery.ClassTransient},
				},
			}
		}

		h.start(command.JobStart{}, "e")
		h.finish(1, 2, 0, 0) // event 2 fails, and so does event 3 behind it

		require.Equal(t, []uint64{1}, h.seqs())
	})
}

func TestRetryAtTheCursorGoesBeforeLaterBatches(t *testing.T) {
	inVirtualTime(t, spec.OrderNone, 1, func(t *testing.T, h *harness) {
		h.finished(500, delivery.Dead, 503)
		failed := false
		h.response = func(c *emit.Batch) emit.Result {
			ok := failed || c.First != 1
			failed = failed || !ok
			return emit.Result{OK: ok, Class: delivery.ClassTransient}
		}
		h.start(command.JobStart{Interval: int64(100 * time.Millisecond)}, "e")
		h.runFor(10 * time.Second)
		require.Greater(t, h.job().Delivered, uint64(70))
	})
}
