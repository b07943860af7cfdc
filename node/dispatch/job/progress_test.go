package job

import (
	"context"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/google/uuid"
	"github.com/stretchr/testify/require"

	"penstock/cluster"
	"penstock/emit"
	"penstock/emit/sink"
	"penstock/fsm"
	"penstock/fsm/command"
	"penstock/internal/delivery"
	"penstock/internal/spec"
	"penstock/internal/untrusted"
)

// unavailable is a response that a job waits out.
var unavailable = emit.Result{Class: delivery.ClassRateLimited, Status: 429, Reason: "slow down", Body: untrusted.Stored([]byte("try later"))}

func (h *harness) requireEachArrivedOnce(events int) {
	h.t.Helper()
	arrived := h.seqs()
	slices.Sort(arrived)
	require.Len(h.t, arrived, events)
	require.Len(h.t, slices.Compact(arrived), events)
}

func (h *harness) endRecord() fsm.AuditRecord {
	all := h.Machine.Audit(fsm.AuditQuery{Action: "job.end"})
	require.Len(h.t, all, 1)
	return all[0]
}

func TestOneFailingEventHoldsUpNoOtherAndTheNextOwnerRepeatsNone(t *testing.T) {
	const events = 3 * windowSteps

	for _, source := range sources {
		inVirtualTime(t, spec.OrderNone, 1, func(t *testing.T, h *harness) {
			h.addEmitter(spec.Emitter{})
			h.finished(events, delivery.Dead, 400)
			h.reject(101, emit.Result{Class: delivery.ClassTransient, Status: 500})
			h.channel.Emitters[0].Retry.Backoff = spec.Backoff{Min: spec.Duration(time.Hour), Max: spec.Duration(time.Hour)}
			h.channel.Emitters[1].Retry = h.channel.Emitters[0].Retry
			h.Put(h.channel)
			h.start(source.start, source.to)

			stop := h.own()
			time.Sleep(2 * time.Minute)
			j := h.job()
			require.EqualValues(t, events-1, j.Delivered)
			require.EqualValues(t, 1, j.Pending())
			require.Equal(t, []command.SeqRange{{First: 101, Next: 102}}, j.Unfinished())
			stop()

			h.reject(0, emit.Result{})
			h.finish(events, 0, 0, 0)
			h.requireEachArrivedOnce(events)
		})
	}
}

func TestStepsBehindAnUnfinishedOneAreCommittedOnceTheLevelRises(t *testing.T) {
	atFirstLevel(t, spec.OrderNone, 1, func(t *testing.T, h *harness) {
		h.finished(20, delivery.Dead, 400)
		h.channel.Emitters[0].Retry.Backoff = spec.Backoff{Min: spec.Duration(time.Hour), Max: spec.Duration(time.Hour)}
		h.Put(h.channel)
		h.reject(5, emit.Result{Class: delivery.ClassTransient, Status: 500})
		h.start(command.JobStart{}, "e")

		h.own()
		time.Sleep(time.Minute)
		require.EqualValues(t, 4, h.job().Delivered, "nodes of the first level know only a cursor")

		h.raiseLevel()
		time.Sleep(time.Second)
		require.EqualValues(t, 19, h.job().Delivered)
		require.Equal(t, 1, h.openLetters())
	})
}

func TestACancelledJobCountsItsRunningAttemptsAndThenCompletesItsAuditRecord(t *testing.T) {
	inVirtualTime(t, spec.OrderNone, 1, func(t *testing.T, h *harness) {
		h.finished(100, delivery.Dead, 503)
		h.slowness = 8 * time.Second
		h.start(command.JobStart{}, "e")

		h.own()
		time.Sleep(time.Second)
		h.control(command.JobCancelled)
		time.Sleep(5 * time.Second)

		// No other replay may take the letters whose attempts are running.
		e := h.Emitter("c", "e")
		_, result := h.Commit(command.ReplayClaim{EmitterRef: e.EmitterRef, Epoch: e.Epoch, Node: "n1", ID: [16]byte{1}, Scheduled: true, Seqs: []uint64{1}})
		claim, err := command.DecodeLettersResult(result[0])
		require.NoError(t, err)
		require.Equal(t, []delivery.LetterState{delivery.LetterInProgress}, claim.States)
		require.True(t, h.endRecord().Open)

		time.Sleep(5 * time.Second)
		arrived := len(h.seqs())
		require.NotZero(t, arrived)
		require.EqualValues(t, arrived, h.job().Delivered)
		require.Equal(t, 100-arrived, h.openLetters())

		record := h.endRecord()
		require.Equal(t, fsm.AuditCancelled, record.Result)
		require.Contains(t, record.Detail, "cancelled: "+strconv.Itoa(arrived)+" delivered")
		require.Contains(t, record.Targets, "c/e")
	})
}

func TestAJobThatIsCancelledWhileNobodyRunsItStopsWithItsNextOwner(t *testing.T) {
	inVirtualTime(t, spec.OrderNone, 1, func(t *testing.T, h *harness) {
		h.finished(3, delivery.Dead, 503)
		h.start(command.JobStart{}, "e")
		h.control(command.JobCancelled)
		require.True(t, h.job().Stopping)

		h.runFor(time.Second)
		require.False(t, h.job().Stopping)
		require.Zero(t, h.attempts)
	})
}

func TestAHandoverWaitsForAJobsAttemptsButAShutdownDoesNot(t *testing.T) {
	for cause, counted := range map[error]bool{emit.ErrHandover: true, context.Canceled: false} {
		inVirtualTime(t, spec.OrderNone, 1, func(t *testing.T, h *harness) {
			h.finished(2, delivery.Dead, 503)
			h.slowness = 5 * time.Second
			h.stopCause = cause
			h.start(command.JobStart{}, "e")

			h.runFor(time.Second)
			require.Equal(t, counted, h.job().Delivered == 2, cause)
		})
	}
}

func TestTheNextOwnerSendsOnlyTheRestOfABatchThatWasPartlyAccepted(t *testing.T) {
	for _, source := range sources {
		inVirtualTime(t, spec.OrderNone, 4, func(t *testing.T, h *harness) {
			h.addEmitter(spec.Emitter{Batch: spec.Batch{Events: 4}})
			h.finished(4, delivery.Dead, 400)
			partly := unavailable
			partly.Failures = map[uint64]sink.Failure{2: {Class: partly.Class}, 4: {Class: partly.Class}}
			h.reject(1, partly)
			h.start(source.start, source.to)

			h.runFor(time.Second)
			require.EqualValues(t, 2, h.job().Delivered)

			h.reject(0, emit.Result{})
			h.finish(4, 0, 0, 0)
			h.requireEachArrivedOnce(4)
		})
	}
}

func TestTheFailureOfAJobBecomesTheCauseOfItsDeadLetter(t *testing.T) {
	inVirtualTime(t, spec.OrderNone, 1, func(t *testing.T, h *harness) {
		h.finished(1, delivery.Dead, 400)
		before := h.Machine.DeadLetters("", "", "")[0]
		h.reject(1, emit.Result{Class: delivery.ClassPermanent, Status: 402, Reason: "payment required", Body: untrusted.Stored([]byte("card declined"))})

		h.start(command.JobStart{Error: "400"}, "e")
		h.finish(0, 1, 0, 0)

		after := h.Machine.DeadLetters("", "", "")[0]
		require.EqualValues(t, 402, after.Status)
		require.Equal(t, "payment required", after.Reason)
		require.NotEqual(t, before.Fingerprint, after.Fingerprint)
		require.Equal(t, before.Stamp, after.Stamp)
		require.EqualValues(t, 1, after.Redeliveries)

		require.Len(t, h.noted, 1)
		require.Equal(t, before.ID, h.noted[0].ID)
		require.Equal(t, "card declined", h.noted[0].Attempt.Body.For(true))
	})
}

func TestALetterThatIsBeingRetriedKeepsItsCauseUntilItsJobEnds(t *testing.T) {
	inVirtualTime(t, spec.OrderNone, 1, func(t *testing.T, h *harness) {
		h.finished(1, delivery.Dead, 400)
		h.reject(1, unavailable)
		h.start(command.JobStart{Error: "400"}, "e")
		letter := func() fsm.FailedDelivery { return h.Machine.DeadLetters("", "", "")[0] }

		h.runFor(time.Second)
		require.EqualValues(t, 400, letter().Status, "the next owner would no longer select it")
		require.NotEmpty(t, h.noted)

		h.own()
		time.Sleep(time.Second)
		h.control(command.JobCancelled)
		time.Sleep(time.Second)
		require.EqualValues(t, 429, letter().Status)
		require.Zero(t, letter().Redeliveries, "the job has not given it up")
	})
}

func TestTheReplayOfAGroupSendsAPluginOnlyThatPartOfABatch(t *testing.T) {
	for kind, want := range map[string][]uint64{spec.KindPlugin: {2, 4}, spec.KindStdout: {1, 2, 3, 4}} {
		inVirtualTime(t, spec.OrderNone, 4, func(t *testing.T, h *harness) {
			if kind == spec.KindPlugin {
				h.channel.Emitters[0].Kind = kind
				h.channel.Emitters[0].Stdout = nil
				h.channel.Emitters[0].Plugin = &spec.Plugin{Name: "sink"}
				h.Put(h.channel)
			}
			h.finished(4, delivery.Dead, 400)

			// The first replay gives the batch two causes.
			tooLong := sink.Failure{Class: delivery.ClassPermanent, Reason: "too long"}
			noTable := sink.Failure{Class: delivery.ClassPermanent, Reason: "no such table"}
			h.reject(1, emit.Result{Class: delivery.ClassPermanent, Failures: map[uint64]sink.Failure{1: tooLong, 2: noTable, 3: tooLong, 4: noTable}})
			h.start(command.JobStart{}, "e")
			h.finish(0, 4, 0, 0)

			h.reject(0, emit.Result{})
			h.start(command.JobStart{Group: command.Group{Fingerprint: h.Machine.DeadLetters("", "", "")[1].Fingerprint}}, "e")
			h.finish(uint64(len(want)), 0, 0, 0)
			require.Equal(t, want, h.seqs())
		})
	}
}

func TestAKeyIsNotBlockedBeforeItsEarlierEventsAreSent(t *testing.T) {
	inVirtualTime(t, spec.OrderKey, 1, func(t *testing.T, h *harness) {
		// The third event fails without an attempt, because the second is pending.
		h.sendWithKeys("a", "a", "a")
		h.resolve(1, 3)
		h.reject(1, unavailable)
		h.start(command.JobStart{FromLog: true}, "e")
		h.runFor(time.Second)

		h.reject(0, emit.Result{})
		h.finish(1, 1, 0, 0)
		require.Equal(t, []uint64{1}, h.seqs())
	})
}

// acceptOnly lets the destination take one event of each batch, and ask the job to come back later with the others.
func (h *harness) acceptOnly(seq uint64) {
	h.response = func(b *emit.Batch) emit.Result {
		partly := unavailable
		partly.Failures = map[uint64]sink.Failure{}
		for _, d := range b.Deliveries {
			if d.Seq != seq {
				partly.Failures[d.Seq] = sink.Failure{Class: partly.Class}
			}
		}
		return partly
	}
}

func TestAJobSendsTheRestOfABatchThatSeveralOwnersHavePartlyDelivered(t *testing.T) {
	for _, accepted := range [][]uint64{{2, 1}, {2, 3}, {2, 4, 1}} {
		t.Run(fmt.Sprint(accepted), func(t *testing.T) {
			inVirtualTime(t, spec.OrderNone, 4, func(t *testing.T, h *harness) {
				h.finished(4, delivery.Dead, 400)
				h.start(command.JobStart{}, "e")

				for i, seq := range accepted {
					h.acceptOnly(seq)
					h.runFor(time.Second)
					require.EqualValues(t, i+1, h.job().Delivered)
					require.Equal(t, command.JobRunning, h.job().State)
				}

				h.reject(0, emit.Result{})
				h.finish(4, 0, 0, 0)
				h.requireEachArrivedOnce(4)
			})
		})
	}
}

func TestTheNextOwnerSendsTheRestOfABatchAroundPoisonIfItsFirstLetterIsDiscarded(t *testing.T) {
	inVirtualTime(t, spec.OrderNone, 3, func(t *testing.T, h *harness) {
		h.deadBatchAroundPoison()
		h.reject(1, unavailable)
		h.start(command.JobStart{Force: true}, "e")
		h.runFor(time.Second)

		id := uuid.New()
		h.Commit(command.AuditIntent{ID: id, Actor: "ops"}, command.Discard{EmitterRef: h.job().EmitterRef, Intent: id, Seqs: []uint64{1}})

		h.finish(2, 0, 1, 0)
		require.ElementsMatch(t, []uint64{2, 3}, h.seqs())
	})
}

func TestTheFailuresOfTheLargestBatchFitIntoOneCommand(t *testing.T) {
	r := report{}
	for seq := uint64(1); seq <= spec.MaxBatchEvents; seq++ {
		failure := command.Outcome{First: seq, Last: seq, Kind: delivery.ReplayFailed, Reason: strings.Repeat(".", delivery.MaxReason)}
		r.FailedLetters = append(r.FailedLetters, failure)
	}

	inVirtualTime(t, spec.OrderNone, 1, func(t *testing.T, h *harness) {
		r.deps.Machine = h.Machine
		require.LessOrEqual(t, len(r.command().Append(nil)), cluster.MaxCommandBytes)
		require.NotEmpty(t, r.FailedLetters[0].Reason)
	})
}

func TestAJobThatIsCancelledJustAfterAPauseOfItsEmitterCountsItsLastAttempts(t *testing.T) {
	inVirtualTime(t, spec.OrderNone, 1, func(t *testing.T, h *harness) {
		h.finished(100, delivery.Dead, 503)
		h.slowness = 5 * time.Second
		h.stopCause = emit.ErrHandover
		h.start(command.JobStart{}, "e")
		stop := h.own()
		time.Sleep(time.Second)

		h.Commit(command.EmitterPause{EmitterRef: h.job().EmitterRef, Paused: true})
		h.control(command.JobCancelled)
		stop()

		require.NotEmpty(t, h.seqs())
		require.Contains(t, h.endRecord().Detail, "cancelled: "+strconv.Itoa(len(h.seqs()))+" delivered")
	})
}

func TestAJobOfAPausedEmitterStopsWithoutARun(t *testing.T) {
	inVirtualTime(t, spec.OrderNone, 1, func(t *testing.T, h *harness) {
		h.finished(3, delivery.Dead, 503)
		h.start(command.JobStart{}, "e")
		h.Commit(command.EmitterPause{EmitterRef: h.job().EmitterRef, Paused: true})
		go h.service(h.log).ReportStops(t.Context())

		h.control(command.JobCancelled)
		time.Sleep(time.Second)
		require.Equal(t, fsm.AuditCancelled, h.endRecord().Result)
	})
}
