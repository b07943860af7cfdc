package emit

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"time"

	"penstock/emit/budget"
	"penstock/internal/delivery"
	"penstock/internal/limit/cores"
	"penstock/internal/loop"
)

// Run delivers for one emitter until ctx ends or the emitter has a new epoch. It pauses while the lease is
// lost. It may be called again for the same emitter and epoch.
//
// After ctx ends, Run returns nil if it committed all its outcomes, and ErrNotDrained otherwise. It returns
// ErrStaleEpoch if the state machine rejects an outcome because the epoch has changed.
func Run(ctx context.Context, cfg Config, deps Deps) error {
	if err := errors.Join(cfg.WithDefaults().Validate(), deps.validate()); err != nil {
		return fmt.Errorf("run emitter %s/%s: %w", cfg.Channel, cfg.Emitter.Name, err)
	}

	r := newRunner(ctx, cfg.WithDefaults(), deps)
	defer r.meter.stop()
	r.log.Debug("emitter loop started")
	err := r.loop(ctx)

	r.deps.Control.idle.Store(nil)
	close(r.deps.Control.ended)
	r.cutOff()
	r.stopWrites()
	r.reader.close()
	r.outbox.running.Wait()
	r.letters.running.Wait()
	r.parked.running.Wait()
	r.waitAttempts()
	r.memory.close()
	r.reservation.account.Set(0)
	if err != nil {
		return fmt.Errorf("run emitter %s/%s: %w", cfg.Channel, cfg.Emitter.Name, err)
	}
	r.log.Debug("emitter loop ended")
	return nil
}

// runner is the state of one Run. The loop goroutine owns all fields except channels, contexts and
// interfaces. Other goroutines do the blocking work: the attempts, and at most three reads, one proposal
// and two writes of records. They report through buffered channels, so their sends never block.
type runner struct {
	cfg   Config
	deps  Deps
	meter *meter
	log   *slog.Logger
	mode  mode

	reader  *reader
	outbox  *outbox
	letters *letterWriter
	parked  parkWriter
	memory  memory

	attemptCtx context.Context
	cutOff     context.CancelFunc
	writeCtx   context.Context // of proposals and dead letters
	stopWrites context.CancelFunc
	attempts   *loop.Workers
	results    chan func() // see background
	slots      slots

	// These fields track the unresolved batches.
	admitted    fifo[*trackedBatch] // in log order, starting with the oldest unresolved
	waiting     int                 // admitted and not finished
	reservation reservation
	spill       spill
	delays      delays
	ahead       uint64 // the window must reach this sequence number before reading resumes

	// These fields keep the batches in order.
	lanes       *lanes
	stuck       map[*trackedBatch]stuckState // have failed, and are in a lane
	behindStuck int                          // batches behind them, counted every second
	expiryRound int64                        // the cluster's time at which the lanes last began to discard; see expiredBy

	began     time.Time
	leaseLost bool
	leaseEnd  <-chan struct{} // closed once the lease that checkLease saw has lapsed, even if it is renewed later
	progress  progress
	refreshAt time.Time
	stop      stopState

	expressionHasFailed bool // Only the first failure is logged.
	anyExpired          bool // Only the first expiry is logged.
}

func newRunner(ctx context.Context, cfg Config, deps Deps) *runner {
	logger := deps.Logger
	if logger == nil {
		logger = slog.New(slog.DiscardHandler)
	}
	r := &runner{
		cfg:      cfg,
		deps:     deps,
		began:    time.Now(),
		meter:    newMeter(deps.Metrics, cfg.Channel, cfg.Emitter.Name),
		log:      logger.With("channel", cfg.Channel, "emitter", cfg.Emitter.Name, "epoch", cfg.Epoch),
		attempts: loop.NewWorkers(min(cfg.Emitter.Concurrency, 16)),
		results:  make(chan func(), cfg.Emitter.Concurrency),
		lanes:    newLanes(cfg.Order),
		slots:    slots{size: cfg.Emitter.Concurrency},
		spill:    spill{byKey: map[uint64]*fifo[uint64]{}, expiresAt: map[uint64]int64{}},
		stuck:    map[*trackedBatch]stuckState{},
	}

	if cfg.Emitter.Filter != "" || cfg.Emitter.Transforms() {
		r.meter.expressionsFailed(0) // Prometheus does not count the first value of a series as an increase.
	}
	if cfg.Emitter.ExpireAfter > 0 {
		r.meter.resolved(delivery.Expired, 0)
	}
	if deps.Control == nil {
		r.deps.Control = NewControl()
	}
	if deps.Budget == nil {
		r.deps.Budget = budget.New(budget.DefaultBytes)
	}
	r.memory = newMemory(cfg.MemoryBytes, r.deps.Budget)
	r.reservation.account = r.deps.Budget.Tracked.Open(nil)

	if cfg.Emitter.Queue != nil {
		p := newPull(r)
		p.inheritLeases()
		r.mode = p
	} else {
		r.mode = newPush(r)
	}

	r.reader = newReader(ctx, deps.Source, r.log)
	r.outbox = newOutbox(&r.cfg, deps, r.meter, r.log)
	r.letters = newLetterWriter(&r.cfg, deps.DeadLetters, r.log)
	r.parked.done = make(chan error, 1)

	// Attempts and writes outlive ctx, so that a stopping Run can finish them and commit their outcomes (stop.go). Otherwise
	// every planned move would cause duplicates.
	detached := context.WithoutCancel(ctx)
	r.attemptCtx, r.cutOff = context.WithCancel(detached)
	r.writeCtx, r.stopWrites = context.WithCancel(detached)
	return r
}

// loop starts all work that is due, and then waits for one result or timer, until the Run ends.
func (r *runner) loop(ctx context.Context) error {
	timer := time.NewTimer(0)
	defer timer.Stop()
	ended := ctx.Done()
	hurry := r.cfg.Hurry
	var ticket cores.Ticket

	for {
		// Wait for the CPU before looking at the clock and the lease, so that nothing starts on an outdated decision.
		r.deps.Turnstile.Pass(&ticket)

		now := time.Now()
		leaseChanged := r.checkLease()
		idle := r.startDue(now)
		if r.stop.stopping {
			if end, err := r.drained(now); end {
				return err
			}
		}

		var accepted, attempted <-chan struct{}
		if idle == nil {
			timer.Reset(r.untilNext(now))
		} else {
			timer.Stop()
			if wait, ok := r.nextDelay(); ok {
				timer.Reset(wait)
			}
			accepted = idle.accepted
			attempted = idle.attempted
			leaseChanged = nil
		}

		r.deps.Control.idle.Store(idle)
		select {
		case <-accepted:
		case <-attempted:
		case <-r.deps.Control.wake:
		case <-r.memory.granted:
		case <-ended:
			ended = nil
			r.beginStop(time.Now(), r.cfg.GraceOf(ctx))
		case <-hurry:
			hurry = nil
			if r.stop.stopping {
				r.stop.within(time.Now(), r.cfg.Grace, r.cfg.Drain)
			}
		case <-leaseChanged:
		case d := <-r.reader.done:
			if d.spillKey != 0 {
				r.onSpilledRead(d)
			} else {
				r.onRead()
			}
		case read := <-r.reader.dueDone:
			r.onDueRead(read)
		case call := <-r.deps.Control.calls:
			// Clear the idle status before the caller gets its response. Check the lease again, because an idle Run does not watch it.
			r.deps.Control.idle.Store(nil)
			r.checkLease()
			call(r)
		case then := <-r.results:
			then()
		case err := <-r.outbox.done:
			// Nothing from this epoch can be committed any more, so there is no point in draining.
			if errors.Is(err, ErrStaleEpoch) {
				return ErrStaleEpoch
			}
			r.onCommitted(r.outbox.endProposal(err))
			r.outbox.notify()
		case err := <-r.letters.done:
			r.onWritten(err)
		case err := <-r.parked.done:
			r.onParkedWritten(err)
		case <-timer.C:
		}

		r.deps.Control.idle.Store(nil)
		r.meter.wokeUp()
	}
}

// startDue starts the reads, attempts and writes that can start now. It returns nil unless the Run is idle.
func (r *runner) startDue(now time.Time) *idleState {
	var idle *idleState
	if !now.Before(r.refreshAt) {
		idle = r.watchIdle()
		r.everySecond(now)
	}

	r.startReads(now)
	r.mode.start(now)
	r.writeLetters(now)
	r.writeParked()
	r.memory.settle()
	r.outbox.flush(r.writeCtx, now, r.stop.stopping)

	if idle == nil || !r.isIdle() {
		return nil
	}
	idle.status = r.status(time.Now())
	return idle
}

// background calls work in another goroutine, and then its result in the loop, unless the Run has ended. The caller must
// hold a slot until then, so that the send never blocks.
func (r *runner) background(work func() (then func())) {
	r.attempts.Go(func() { r.results <- work() })
}

// checkLease updates leaseLost and leaseEnd, and returns a channel that is closed when they are out of date.
// The node logs the changes.
func (r *runner) checkLease() <-chan struct{} {
	// Get the channel before checking the lease, so that no loss goes unnoticed.
	r.leaseEnd = r.deps.Lease.Lost()
	r.leaseLost = !r.deps.Lease.Valid()
	if r.leaseLost {
		return r.deps.Lease.Held()
	}
	return r.leaseEnd
}

// untilNext returns how long the loop may sleep when nothing comes in.
func (r *runner) untilNext(now time.Time) time.Duration {
	next := r.refreshAt
	sooner := func(t time.Time) {
		if t.Before(next) {
			next = t
		}
	}

	if at, ok := r.outbox.due(); ok {
		sooner(at)
	}
	if at, ok := r.letters.due(); ok {
		sooner(at)
	}
	if wait, ok := r.nextDelay(); ok {
		sooner(now.Add(wait))
	}
	if r.reader.notBefore.After(now) {
		sooner(r.reader.notBefore)
	}
	if at := r.mode.nextStart(); !at.IsZero() {
		sooner(at)
	}
	if r.stop.stopping {
		sooner(r.stop.next(now))
	}
	return max(0, next.Sub(now))
}

// earliest returns the earlier time. Zero stands for never.
func earliest(a, b time.Time) time.Time {
	if a.IsZero() || (!b.IsZero() && b.Before(a)) {
		return b
	}
	return a
}

// visitInterval returns the pause between two visits to n batches. It grows with n, which bounds their cost.
func visitInterval(n int) time.Duration { return time.Second * time.Duration(1+n/65_536) }

// everySecond does the work that nothing signals, and refreshes the gauges.
func (r *runner) everySecond(now time.Time) {
	r.refreshAt = now.Add(visitInterval(len(r.stuck) + r.delays.asBatches()))
	r.dropCancelled()
	r.delays.findOldest()
	r.mode.everySecond(now)
	r.dropDiscarded()
	if r.mayExpire() {
		r.mode.expireWaiting(r.expiredBy())
	}
	r.releaseMemory()

	parked, behind, stuckFor := r.stuckTotals()
	r.behindStuck = behind

	status := r.deps.Target.Status()
	waiting := r.mode.waiting()
	r.meter.waits(waiting.limited, status.Pace, stuckFor, r.reservation.denied)
	r.meter.gauges(r.slots.used, waiting.scheduled, parked, r.letters.blocked, status.Open)
	if r.cfg.Pending != nil {
		pending := r.cfg.Pending()
		delayed := min(pending, uint64(r.delays.notDue(r.cfg.Now())))
		r.meter.lag(pending - delayed)
	}
}

// mayStart reports whether the runner may start new attempts.
func (r *runner) mayStart() bool {
	return !r.leaseLost && !r.stop.stopping && !r.letters.blocks() && r.parked.unwritten() < r.letters.maxUnwritten()
}

// unwritten returns the number of batches whose records are queued or being written.
func (r *runner) unwritten() int { return r.letters.unwritten() + r.parked.unwritten() }
