package emit

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"sync"
	"time"

	"penstock/emit/target"
	"penstock/internal/delivery"
)

// Run delivers for one emitter until ctx ends or the emitter has a new epoch. It pauses while the lease is
// lost. It may be called again for the same emitter and epoch.
//
// After ctx ends, Run returns nil if it committed all its outcomes, and ErrNotDrained otherwise. It returns
// ErrStaleEpoch if the state machine rejects an outcome because the epoch has changed.
func Run(ctx context.Context, cfg Config, deps Deps) error {
	if err := errors.Join(cfg.withDefaults().validate(), deps.validate()); err != nil {
		return fmt.Errorf("run emitter %s/%s: %w", cfg.Channel, cfg.Emitter.Name, err)
	}
	r := newRunner(ctx, cfg.withDefaults(), deps)
	defer r.meter.stop()
	r.log.Debug("emitter loop started")
	err := r.loop(ctx)
	close(r.deps.Control.ended)
	r.cutOff()
	r.stopReading()
	r.stopWrites()
	r.helpers.Wait()
	r.waitAttempts()
	if err != nil {
		return fmt.Errorf("run emitter %s/%s: %w", cfg.Channel, cfg.Emitter.Name, err)
	}
	r.log.Debug("emitter loop ended")
	return nil
}

// runner is the state of one Run. The loop goroutine owns all fields except channels, contexts and
// interfaces. Short-lived goroutines do the blocking work: the attempts, and at most two reads, one proposal
// and one dead-letter write. They report through buffered channels, so their sends never block.
type runner struct {
	cfg   Config
	deps  Deps
	meter *meter
	log   *slog.Logger

	readCtx     context.Context
	stopReading context.CancelFunc
	attemptCtx  context.Context
	cutOff      context.CancelFunc
	writeCtx    context.Context
	stopWrites  context.CancelFunc
	helpers     sync.WaitGroup // reads, proposals, letters
	attempts    sync.WaitGroup

	reads    chan *readDone
	results  chan attemptDone
	proposed chan error
	written  chan error

	// reading
	admitted   fifo[*batchState] // in log order, starting with the oldest unresolved
	waiting    int               // admitted and not done
	spill      spill
	after      uint64
	window     uint64 // the last result of Config.Window
	ahead      uint64 // the window must reach this sequence number before reading resumes
	reading    bool
	next       readDone  // the reader owns it while reading is set; copies would outgrow its initial stack
	readAt     time.Time // not before
	readErrs   int
	loaded     int // bytes of payload in memory
	remembered int // bytes of attempt histories

	lanes *lanes
	sched schedule
	// throttleAt is when to try the throttle again; zero if no timer is needed.
	throttleAt  time.Time
	newestUntil time.Time // see schedule.newestFirst
	holds       keyHolds
	limited     int                  // batches with limited set
	stuck       map[*batchState]bool // have failed, and are in a lane
	requested   fifo[*batchState]    // by operators, waiting for a slot

	// outcomes
	outbox      []report
	outboxSince time.Time
	awaited     int // reports in the outbox that the emitter is waiting for
	proposing   []report
	proposedAt  time.Time // when the last proposal began
	busy        bool      // the last proposal covered many deliveries

	// dead letters
	letters    []unwrittenLetter
	writing    []unwrittenLetter
	lettersAt  time.Time // not before
	backlogAt  time.Time // no backlog is given up before
	writeErrs  int
	writeLimit int // batches per write after a failed one; 0 for no limit
	held       bool

	leaseLost bool
	failing   bool
	anyFailed bool // an attempt of this Run failed
	givingUp  int  // batches with backlog set
	loggedAt  time.Time
	lagAt     time.Time
	outage    outage
	reloading int // bytes that are being read again
	stop      stopState
}

func newRunner(ctx context.Context, cfg Config, deps Deps) *runner {
	logger := deps.Logger
	if logger == nil {
		logger = slog.New(slog.DiscardHandler)
	}
	r := &runner{
		cfg: cfg, deps: deps,
		meter:    newMeter(deps.Metrics, cfg.Channel, cfg.Emitter.Name),
		log:      logger.With("channel", cfg.Channel, "emitter", cfg.Emitter.Name, "epoch", cfg.Epoch),
		reads:    make(chan *readDone, 2),
		results:  make(chan attemptDone, cfg.Emitter.Concurrency),
		proposed: make(chan error, 1),
		written:  make(chan error, 1),
		lanes:    newLanes(cfg.Order),
		sched:    schedule{slots: cfg.Emitter.Concurrency},
		spill:    spill{byKey: map[uint64]*fifo[uint64]{}},
		holds:    keyHolds{},
		stuck:    map[*batchState]bool{},
	}
	if deps.Control == nil {
		r.deps.Control = NewControl()
	}
	detached := context.WithoutCancel(ctx)
	r.readCtx, r.stopReading = context.WithCancel(ctx)
	r.attemptCtx, r.cutOff = context.WithCancel(detached)
	r.writeCtx, r.stopWrites = context.WithCancel(detached)
	return r
}

// loop starts all work that is due, waits for one result or timer, and repeats.
func (r *runner) loop(ctx context.Context) error {
	timer := time.NewTimer(0)
	defer timer.Stop()
	ended, hurry := ctx.Done(), r.cfg.Hurry
	lost := r.deps.Lease.Lost()
	for {
		now := time.Now()
		r.checkLease(&lost)
		r.everySecond(now)
		r.startReads(now)
		r.sched.promoteDue(now)
		r.giveUpBacklog(now)
		r.startAttempts(now)
		if len(r.holds) > 0 { // deferHeld may have emptied the queue, and no result would wake the loop
			r.startReads(now)
		}
		r.flushLetters(now)
		r.flushOutcomes(now)
		if r.stop.stopping {
			if end, err := r.drained(now); end {
				return err
			}
		}
		timer.Reset(r.untilNext(now))
		select {
		case <-ended:
			ended = nil
			r.beginStop(time.Now(), r.cfg.graceOf(ctx))
		case <-hurry:
			hurry = nil
			if r.stop.stopping {
				r.stop.within(time.Now(), r.cfg.Grace, r.cfg.Drain)
			}
		case <-lost:
		case d := <-r.reads:
			if d.spillKey != 0 {
				r.onRefill(d)
			} else {
				r.onRead(d)
			}
		case call := <-r.deps.Control.calls:
			call(r)
		case d := <-r.results:
			r.onAttempt(d)
		case err := <-r.proposed:
			if errors.Is(err, ErrStaleEpoch) {
				return ErrStaleEpoch
			}
			r.onProposed(err)
		case err := <-r.written:
			r.onWritten(err)
		case <-timer.C:
		}
	}
}

// leasePoll is how often an expired lease is checked, because nothing signals its renewal.
const leasePoll = 50 * time.Millisecond

func (r *runner) checkLease(lost *<-chan struct{}) {
	valid := r.deps.Lease.Valid()
	if valid == !r.leaseLost {
		if valid {
			*lost = r.deps.Lease.Lost()
		}
		return
	}
	r.leaseLost = !valid
	if valid {
		*lost = r.deps.Lease.Lost()
		r.log.Info("lease renewed; emitter resumed")
		return
	}
	*lost = nil
	r.log.Warn("lease lost; emitter paused")
}

// untilNext returns how long the loop may sleep when nothing comes in.
func (r *runner) untilNext(now time.Time) time.Duration {
	next := r.lagAt
	sooner := func(t time.Time) {
		if t.Before(next) {
			next = t
		}
	}
	if r.leaseLost {
		sooner(now.Add(leasePoll))
	}
	if len(r.sched.waiting) > 0 {
		sooner(r.sched.waiting[0].due)
	}
	if len(r.outbox) > 0 && r.proposing == nil {
		sooner(r.outboxDue())
	}
	if len(r.letters) > 0 && r.writing == nil {
		sooner(r.lettersAt)
	}
	if r.readAt.After(now) {
		sooner(r.readAt)
	}
	if !r.throttleAt.IsZero() {
		sooner(r.throttleAt)
	}
	if r.stop.stopping {
		sooner(r.stop.next(now))
	}
	return max(0, next.Sub(now))
}

// everySecond does the work that nothing signals, and refreshes the gauges.
func (r *runner) everySecond(now time.Time) {
	if now.Before(r.lagAt) {
		return
	}
	r.lagAt = now.Add(time.Second)
	r.holds.expire(now)
	r.dropDiscarded()
	parked, stuckFor := r.stuckTotals()
	status := r.deps.Target.Status()
	r.meter.waits(r.limited, status.Pace, stuckFor)
	r.meter.gauges(r.sched.inFlight, len(r.sched.waiting), parked, r.held, status.Open)
	if r.cfg.Pending != nil {
		r.meter.lag(r.cfg.Pending())
	}
}

// pause returns an exponential backoff from lo to hi for internal operations. Deliveries use target.Backoff.
func pause(lo, hi time.Duration, failures int) time.Duration {
	for i := 1; i < failures && lo < hi; i++ {
		lo *= 2
	}
	return min(lo, hi)
}

// stopState tracks the shutdown of a Run. Attempts may finish until cutAt, and are then cancelled. At leaveAt
// the Run stops waiting for them. Outcomes may be committed until drainAt.
type stopState struct {
	stopping                bool
	cutAt, leaveAt, drainAt time.Time
	cut                     bool
	lastErr                 error
}

// stuckWait is how long a sink may take to notice cancellation. After that its result is ignored.
const stuckWait = 2 * time.Second

func (s *stopState) next(now time.Time) time.Time {
	for _, t := range []time.Time{s.cutAt, s.leaveAt} {
		if now.Before(t) {
			return t
		}
	}
	return s.drainAt
}

// graceOf returns how long attempts in flight may continue after ctx is cancelled.
func (c Config) graceOf(ctx context.Context) time.Duration {
	select {
	case <-c.Hurry:
		return c.Grace
	default:
	}
	if errors.Is(context.Cause(ctx), ErrHandover) {
		return c.HandoverGrace
	}
	return c.Grace
}

// within sets the shutdown deadlines relative to now. It never extends them.
func (s *stopState) within(now time.Time, grace, drain time.Duration) {
	if cut := now.Add(grace); s.cutAt.IsZero() || cut.Before(s.cutAt) {
		s.cutAt, s.leaveAt, s.drainAt = cut, cut.Add(stuckWait), cut.Add(stuckWait+drain)
	}
}

// beginStop stops new reads and attempts, and drops at-most-once announcements not yet proposed.
func (r *runner) beginStop(now time.Time, grace time.Duration) {
	r.stop.stopping = true
	r.stop.within(now, grace, r.cfg.Drain)
	kept := r.outbox[:0]
	for _, rep := range r.outbox {
		if rep.kind == delivery.Attempted {
			rep.cs.permit.End(now, target.Sent{})
			r.sched.release(rep.cs)
			r.awaited--
			continue
		}
		kept = append(kept, rep)
	}
	r.outbox = kept
}

// drained reports whether the loop may exit, and with which error.
func (r *runner) drained(now time.Time) (bool, error) {
	if !r.stop.cut && !now.Before(r.stop.cutAt) {
		r.stop.cut = true
		r.cutOff()
	}
	if r.held {
		r.reportUnwritten()
	}
	busy := r.sched.inFlight > 0 && now.Before(r.stop.leaveAt)
	if !busy && len(r.letters) == 0 && r.writing == nil && len(r.outbox) == 0 && r.proposing == nil {
		return true, nil
	}
	if now.Before(r.stop.drainAt) {
		return false, nil
	}
	r.stopWrites()
	return true, r.notDrained()
}

// reportUnwritten reports dead letters that could not be written as ordinary failed attempts. The deliveries
// stay pending and keep their attempt counts.
func (r *runner) reportUnwritten() {
	for _, l := range r.letters {
		if l.outcome.Attempts > 0 {
			out := l.outcome
			out.First, out.Last = l.cs.first, l.cs.last
			r.report(l.cs, delivery.Failed, []Outcome{out})
		}
	}
	r.letters = nil
}

func (r *runner) notDrained() error {
	n := len(r.letters) + len(r.writing)
	for _, reports := range [][]report{r.outbox, r.proposing} {
		for _, rep := range reports {
			n += len(rep.outcomes)
		}
	}
	return errors.Join(fmt.Errorf("%w: %d left", ErrNotDrained, n), r.stop.lastErr)
}

// waitAttempts waits up to stuckWait for cancelled attempts, so that the sink can be closed.
func (r *runner) waitAttempts() {
	ended := make(chan struct{})
	go func() {
		r.attempts.Wait()
		close(ended)
	}()
	timer := time.NewTimer(stuckWait)
	defer timer.Stop()
	select {
	case <-ended:
	case <-timer.C:
		r.log.Error("abandoning an attempt that ignored cancellation")
	}
}
