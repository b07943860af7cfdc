package job

import (
	"context"
	"errors"
	"slices"
	"time"

	"golang.org/x/time/rate"

	"penstock/dlq"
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
	deps *Deps
	job  *fsm.Job
	cfg  *emit.Config
	// outdated reports whether the batch was built, or would be sent, under settings that have changed since.
	outdated func() bool
	// recheck drops the events of a step that were discarded since they were read.
	recheck func(*step) error
}

// send delivers the batch or gives it up, unless ctx ends first. It then passes the step to ended, and ends the turn.
func (s supplier) send(ctx, attempts context.Context, turn *replay.Turn, ended chan<- *step) {
	var err error
	if s.parked {
		err = s.release(ctx, attempts, turn)
	} else {
		err = turn.Send(ctx, s)
	}

	behind := errors.Is(err, replay.ErrBehind)
	if behind {
		s.fail(s.batch.Deliveries, emit.Result{Reason: "not sent: " + err.Error()})
	}
	s.made = err == nil || behind

	var undelivered string
	if s.results.Failed > 0 && (!s.job.FromLog || s.cfg.OnKeyFailure == "park") {
		undelivered = failedEvent
		s.results.Blocked = turn.Lanes()
	}

	// Free the events, because the step may stay in the window for a long time.
	s.batch.Deliveries, s.ownIDs = nil, nil

	// This comes before the end of the turn. Otherwise the next step of a key could be committed first, and after a crash
	// this one would be sent again behind it.
	ended <- s.step
	turn.End(undelivered)
}

// mayAct returns an error unless the job may send now.
func (s supplier) mayAct() error {
	if j, _ := s.deps.Machine.Job(s.job.ID); j.State != command.JobRunning {
		return errors.New("the job does not run")
	}

	// This follows the look at the job's state, because the job may have been started or resumed after a change (P18).
	if s.outdated() {
		return errors.New("the job is restarting with new settings")
	}
	return nil
}

// Ready fails unless the job may send now. It also removes the events that were discarded, and the dead letters that were resolved,
// since they were read.
func (s supplier) Ready() (err error) {
	// This may have to read the log, so it comes before the look at the job's state.
	if s.job.SkipDiscarded {
		if err := s.recheck(s.step); err != nil {
			return err
		}
	}

	if err := s.mayAct(); err != nil {
		return err
	}
	if s.job.FromLog {
		return nil
	}

	s.batch.Deliveries = slices.DeleteFunc(s.batch.Deliveries, func(d emit.Delivery) bool {
		letter, open := s.deps.Machine.DeadLetterOf(s.job.EmitterRef, d.Seq)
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
// if the batch gets no further attempt (charged.Last).
func (s supplier) Settle(charged replay.AttemptResult) {
	var rest []emit.Delivery
	s.retrying = nil

	parks := s.cfg.OnKeyFailure == "park" && len(emit.LaneKeys(s.cfg.Order, s.batch.Deliveries)) > 0
	for run, res := range charged.Runs(s.batch.Deliveries) {
		switch {
		case res.OK:
			s.succeed(run)
		case charged.Last, res.Class.BlamesEvents():
			s.fail(run, res)
			s.failedLetters = append(s.failedLetters, s.recordFailure(run, res, 1)...)
			// The sink has held back the later events. A retry would let them overtake the rejected one.
			charged.Last = charged.Last || (parks && res.Class == delivery.ClassPermanent)
		default:
			rest = append(rest, run...)
			s.retrying = append(s.retrying, s.recordFailure(run, res, 0)...)
		}
	}
	s.batch.Deliveries = rest
}

func (s supplier) succeed(deliveries []emit.Delivery) {
	s.results.Delivered += uint64(len(deliveries))
	for i := range deliveries {
		s.delivered = append(s.delivered, deliveries[i].Seq)
	}
}

// recordFailure adds a failed attempt to the records of dead letters, and returns the outcomes that would make it their cause.
// replays is 1 if the job gives them up, because all of its attempts together count as one failed replay.
func (s supplier) recordFailure(deliveries []emit.Delivery, res emit.Result, replays uint32) (outcomes []command.Outcome) {
	if !s.job.Resolves() {
		return nil
	}
	attempt := delivery.Attempt{At: s.cfg.Now(), Class: res.Class, Status: res.Status, Reason: emit.OneLine(res.Reason), Body: res.Body}

	var changes []dlq.Change
	for i := range deliveries {
		if letter, open := s.deps.Machine.DeadLetterOf(s.job.EmitterRef, deliveries[i].Seq); open {
			changes = append(changes, dlq.Change{ID: letter.ID, RedeliveryCount: int(letter.Redeliveries + replays), Attempt: &attempt})
		}
	}
	if err := s.deps.Records.NoteReplays(context.Background(), changes); err != nil {
		s.deps.Logger.Warn("cannot write the result of a replay to the dead-letter volume", "error", err)
	}

	fingerprint := delivery.FingerprintOf(s.cfg.IDKey, attempt)
	for _, r := range emit.ContiguousRanges(deliveries) {
		outcomes = append(outcomes, command.Outcome{
			First:       r.First,
			Last:        r.Last,
			Kind:        delivery.ReplayFailed,
			Attempts:    replays,
			At:          attempt.At.UnixNano(),
			Class:       attempt.Class,
			Cause:       res.Cause,
			Status:      uint16(attempt.Status),
			Reason:      attempt.Reason,
			Fingerprint: fingerprint,
		})
	}
	return outcomes
}

func (s *step) fail(deliveries []emit.Delivery, res emit.Result) {
	s.results.Add(command.JobResults{
		Failed: uint64(len(deliveries)),
		Failures: []command.JobFailure{
			{Position: deliveries[0].Position, Events: uint32(len(deliveries)), Status: uint32(res.Status), Reason: res.Reason},
		},
	})
}
