package job

import (
	"context"
	"slices"
	"sync"
	"time"

	"golang.org/x/time/rate"

	"penstock/emit"
	"penstock/emit/target"
	"penstock/fsm"
	"penstock/fsm/command"
	"penstock/internal/delivery"
	"penstock/internal/loop"
)

const (
	// stragglers is the time after which a success is unlikely to answer a request from before an outage.
	stragglers = time.Minute
	// throttlePoll is the wait when the throttle cannot say when it will admit an attempt.
	throttlePoll = 20 * time.Millisecond
	// giveWay is longer than an emitter's wait between two looks at its throttle.
	giveWay = 100 * time.Millisecond
	// burstTime is the part of a rate's allowance that may be used at once. It makes up for late timers.
	burstTime = 20 * time.Millisecond
)

// sender makes the attempts of one job. It is safe for concurrent use.
type sender struct {
	attempts context.Context // ends after the grace period
	machine  *fsm.Machine
	job      *fsm.Job
	cfg      emit.Config
	deps     emit.Deps
	slots    slots         // half of the emitter's, so that new events keep flowing
	rate     *rate.Limiter // nil without a limit

	mu     sync.Mutex
	lastOK time.Time // the latest start of a successful attempt
}

func newSender(attempts context.Context, m *fsm.Machine, j *fsm.Job, cfg emit.Config, deps emit.Deps) *sender {
	s := &sender{attempts: attempts, machine: m, job: j, cfg: cfg, deps: deps, slots: slots{size: max(cfg.Emitter.Concurrency/2, 1)}}
	if every := time.Duration(j.Interval); every > 0 {
		s.rate = rate.NewLimiter(rate.Every(every), max(int(j.BatchEvents), int(burstTime/every)))
	}
	return s
}

// send delivers the step's batch or gives it up, and reports whether it got that far before ctx ended.
func (s *sender) send(ctx context.Context, st *step) bool {
	tries := budget{retry: s.cfg.Emitter.Retry, seed: emit.Seed(s.cfg.EmitterRef, st.batch.First)}
	for len(st.batch.Deliveries) > 0 {
		res, goOn := s.attempt(ctx, st)
		switch {
		case !goOn:
			return false
		case res.OK:
			s.succeed(st, st.batch.Deliveries)
			return true
		case res.NotMade:
			loop.Sleep(ctx, max(res.RetryAfter, pollEvery))
			continue
		}
		next, spent := tries.charge(res, s.worksSince)
		if s.settle(st, res, spent); len(st.batch.Deliveries) > 0 {
			loop.Sleep(ctx, time.Until(next))
		}
	}
	return true
}

// worksSince reports whether the destination has accepted a request that began after then.
func (s *sender) worksSince(then time.Time) bool {
	if s.deps.Target.Status().WorkedSince(then.Add(stragglers)) {
		return true
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.lastOK.After(then)
}

// deliver sends the batch and ends the permit. goOn is false if the attempt was cut off.
func (s *sender) deliver(permit target.Permit, batch *emit.Batch) (res emit.Result, goOn bool) {
	began := time.Now()
	sent := permit.Send(s.attempts, batch)
	permit.End(time.Now(), sent)
	if sent.Fate == target.Withheld { // the next try waits for the lease, or finds that the job has stopped
		return emit.Result{NotMade: true}, true
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	if sent.OK && began.After(s.lastOK) {
		s.lastOK = began
	}
	return sent.Result, sent.Fate != target.CutOff
}

// settle records the final results of a failed attempt, which may differ by event. It leaves the events to retry in
// the batch.
func (s *sender) settle(st *step, res emit.Result, last bool) {
	var rest []emit.Delivery
	parks := s.cfg.OnKeyFailure == "park" && len(emit.LaneKeys(s.cfg.Order, st.batch.Deliveries)) > 0
	for run, res := range res.Runs(st.batch.Deliveries) {
		switch {
		case res.OK:
			s.succeed(st, run)
		case last, target.Rejected(res.Class):
			st.fail(run, res)
			// The sink has held back the later events. A retry would let them overtake the refused one.
			last = last || parks && res.Class == delivery.ClassPermanent
		default:
			rest = append(rest, run...)
		}
	}
	st.batch.Deliveries = rest
}

func (s *sender) succeed(st *step, deliveries []emit.Delivery) {
	st.results.Delivered += uint64(len(deliveries))
	if s.job.Resolves() {
		for i := range deliveries {
			st.resolved = append(st.resolved, deliveries[i].Seq)
		}
	}
}

func (s *step) fail(deliveries []emit.Delivery, res emit.Result) {
	s.results.Add(command.JobResults{Failed: uint64(len(deliveries)), Failures: []command.JobFailure{
		{Position: deliveries[0].Position, Events: uint32(len(deliveries)), Status: uint32(res.Status), Reason: res.Reason},
	}})
}

// attempt waits for permission and makes one attempt. goOn is false if ctx ended first, or the attempt was cut off.
func (s *sender) attempt(ctx context.Context, st *step) (res emit.Result, goOn bool) {
	s.slots.acquire(st.batch.First)
	defer s.slots.release()
	if !s.pace(ctx, len(st.batch.Deliveries)) {
		return res, false
	}
	for ctx.Err() == nil {
		if !s.mayRun() || s.dropResolved(st) {
			loop.Sleep(ctx, pollEvery)
			continue
		}
		if len(st.batch.Deliveries) == 0 {
			return emit.Result{OK: true}, true
		}
		if held := s.deps.Control.Held(ctx, st.batch.Deliveries); held > 0 { // the caller waits, without a slot
			return emit.Result{NotMade: true, RetryAfter: held}, true
		}
		permit, again := s.deps.Target.Admit(time.Now(), target.Request{Kind: target.Job})
		if permit.Granted() {
			return s.deliver(permit, &st.batch)
		}
		loop.Sleep(ctx, min(max(time.Until(again), throttlePoll), pollEvery))
	}
	return res, false
}

// pace waits for the job's rate. If the job could take all slots of the throttle, it also lets new events go first.
func (s *sender) pace(ctx context.Context, events int) bool {
	for ; s.rate != nil && events > 0; events -= s.rate.Burst() {
		if s.rate.WaitN(ctx, min(events, s.rate.Burst())) != nil {
			return false
		}
	}
	if s.deps.Target.Status().Limit <= s.slots.size && s.cfg.Pending() > 0 {
		return loop.Sleep(ctx, giveWay)
	}
	return true
}

func (s *sender) mayRun() bool {
	j, _ := s.machine.Job(s.job.ID)
	return j.State == command.JobRunning && s.deps.Lease.Valid()
}

// dropResolved removes the dead letters that were resolved since they were read. It reports whether one is still
// claimed by a replay that began before the job.
func (s *sender) dropResolved(st *step) (claimed bool) {
	if !s.job.Resolves() {
		return false
	}
	st.batch.Deliveries = slices.DeleteFunc(st.batch.Deliveries, func(d emit.Delivery) bool {
		letter, open := s.machine.DeadLetterOf(s.job.EmitterRef, d.Seq)
		claimed = claimed || letter.Claimed
		return !open
	})
	return claimed
}
