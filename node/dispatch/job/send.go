package job

import (
	"context"
	"errors"
	"slices"
	"time"

	"golang.org/x/time/rate"

	"penstock/emit"
	"penstock/emit/replay"
	"penstock/fsm"
	"penstock/fsm/command"
	"penstock/internal/delivery"
)

// burstTime is the part of a rate's allowance that may be used at once. It makes up for late timers.
const burstTime = 20 * time.Millisecond

// rateOf returns the limit on a job's events, or nil.
func rateOf(j *fsm.Job) *rate.Limiter {
	every := time.Duration(j.Interval)
	if every <= 0 {
		return nil
	}
	return rate.NewLimiter(rate.Every(every), max(int(j.BatchEvents), int(burstTime/every)))
}

// failedEvent describes the batch that blocks a key. The job keeps no more than the key.
const failedEvent = "an event that failed"

// supplier is the replay.Supplier of one step's batch.
type supplier struct {
	*step
	machine *fsm.Machine
	job     *fsm.Job
	cfg     *emit.Config
	// outdated reports whether the batch was built, or would be sent, under settings that have changed since.
	outdated func() bool
}

// send delivers the batch or gives it up, unless ctx ends first. It ends the turn and the step.
func (s supplier) send(ctx context.Context, turn *replay.Turn) {
	defer close(s.done)
	err := turn.Send(ctx, s)
	behind := errors.Is(err, replay.ErrBehind)
	if behind {
		s.fail(s.batch.Deliveries, emit.Result{Reason: "not sent: " + err.Error()})
	}

	s.made = err == nil || behind

	// Free the events, because the step may stay in the window for a long time.
	s.batch.Deliveries = nil

	if s.results.Failed > 0 && (!s.job.FromLog || s.cfg.OnKeyFailure == "park") {
		s.results.Blocked = turn.End(failedEvent)
	} else {
		turn.End("")
	}
}

// Ready fails unless the job may send now. It also removes the dead letters that were resolved since they were read.
func (s supplier) Ready() (err error) {
	if j, _ := s.machine.Job(s.job.ID); j.State != command.JobRunning {
		return errors.New("the job does not run")
	}

	// This follows the look at the job's state, because the job may have been started or resumed after a change (P18).
	if s.outdated() {
		return errors.New("the job is restarting with new settings")
	}
	if s.job.FromLog {
		return nil
	}

	s.batch.Deliveries = slices.DeleteFunc(s.batch.Deliveries, func(d emit.Delivery) bool {
		letter, open := s.machine.DeadLetterOf(s.job.EmitterRef, d.Seq)
		if letter.Claimed && s.job.Resolves() {
			err = errors.New("a replay that began before the job has the dead letter")
		}
		return !open
	})
	return err
}

// Reserve has nothing to do, because the job's range keeps other replays away.
func (supplier) Reserve() error { return nil }

// Settle is called after an attempt, whose results may differ by event. It records the successes and the final failures,
// and leaves the other events in the batch to be retried. A failure is final if the destination rejected the event, or
// if the batch gets no further attempt (v.Last).
func (s supplier) Settle(charged replay.AttemptResult) {
	var rest []emit.Delivery
	parks := s.cfg.OnKeyFailure == "park" && len(emit.LaneKeys(s.cfg.Order, s.batch.Deliveries)) > 0
	for run, res := range charged.Runs(s.batch.Deliveries) {
		switch {
		case res.OK:
			s.succeed(run)
		case charged.Last, res.Class.BlamesEvents():
			s.fail(run, res)
			s.noteRejection(run, res)
			// The sink has held back the later events. A retry would let them overtake the rejected one.
			charged.Last = charged.Last || (parks && res.Class == delivery.ClassPermanent)
		default:
			rest = append(rest, run...)
		}
	}
	s.batch.Deliveries = rest
}

func (s supplier) succeed(deliveries []emit.Delivery) {
	s.results.Delivered += uint64(len(deliveries))
	if s.job.Resolves() {
		for i := range deliveries {
			s.resolved = append(s.resolved, deliveries[i].Seq)
		}
	}
}

// noteRejection keeps the schedule from replaying dead letters that their destination has now rejected for good.
func (s supplier) noteRejection(deliveries []emit.Delivery, res emit.Result) {
	if !s.job.Resolves() || !delivery.RejectedForGood(res.Class, res.Cause) {
		return
	}
	for i := range deliveries {
		s.rejectedLetters = append(s.rejectedLetters, deliveries[i].Seq)
	}
}

func (s *step) fail(deliveries []emit.Delivery, res emit.Result) {
	s.results.Add(command.JobResults{
		Failed: uint64(len(deliveries)),
		Failures: []command.JobFailure{
			{Position: deliveries[0].Position, Events: uint32(len(deliveries)), Status: uint32(res.Status), Reason: res.Reason},
		},
	})
}
