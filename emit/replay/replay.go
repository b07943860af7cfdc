package replay

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"sync"
	"time"

	"golang.org/x/time/rate"

	"penstock/emit"
	"penstock/emit/target"
	"penstock/internal/loop"
)

const (
	// pollInterval is how often a waiting replay checks whether it can proceed.
	pollInterval = 250 * time.Millisecond

	// admitPoll is the shortest wait for the throttle, which cannot always say when it will admit an attempt.
	admitPoll = 20 * time.Millisecond

	// yieldDelay is how long a job pauses to let new events go first. It is longer than the interval at which an emitter polls
	// its throttle.
	yieldDelay = 100 * time.Millisecond
)

// Replay sends the batches of one manual request, one scheduled scan, or one run of a job. The caller only supplies batches
// and records the results. The Replay keeps them in order, makes the attempts and decides which failures count, following
// the entry for its kind in rules. It is safe for concurrent use.
type Replay struct {
	kind     target.Kind
	rule     kindRule
	cfg      emit.Config
	deps     emit.Deps
	attempts context.Context // cancelling it aborts the running attempts
	order    *laneOrder      // shared by Replays that may use the same lanes
	slots    *slotPool
	shortage shortage
	rate     *rate.Limiter // events per second; nil if unlimited

	mu      sync.Mutex
	blocked map[uint64]string // for each blocked lane, a description of its undelivered batch
	lastOK  time.Time         // the latest start of a successful attempt
}

// Supplier knows where one batch of a Replay comes from, and where its results go. Each method may remove deliveries
// from the batch. The Replay calls one at a time.
type Supplier interface {
	// Ready returns an error if the batch cannot have an attempt now.
	Ready() error
	// Reserve is called just before an attempt. Afterwards the batch must have its payload.
	Reserve() error
	// Settle records the response to an attempt. It leaves the deliveries to retry in the batch.
	Settle(AttemptResult)
}

// These errors prevent or interrupt an attempt. Their texts are shown to operators.
var (
	errNoLease = errors.New("this node does not hold the lease, or the emitter is paused or has moved")
	errCutOff  = errors.New("interrupted") // the batch may have arrived, and the attempt does not count
)

// keyThrottled and noPermit are errors that say when to try again.
type (
	keyThrottled time.Duration
	noPermit     struct{ again time.Time } // zero means when an attempt ends
)

// notMade is the reason why the sink could not make an attempt.
type notMade string

func (n notMade) Error() string    { return string(n) }
func (keyThrottled) Error() string { return "the destination has rate-limited its key" }
func (noPermit) Error() string     { return "the throttle does not admit it" }

func newReplay(attempts context.Context, kind target.Kind, cfg emit.Config, deps emit.Deps) *Replay {
	rule := rules[kind]
	return &Replay{
		kind:     kind,
		rule:     rule,
		cfg:      cfg,
		deps:     deps,
		attempts: attempts,
		blocked:  map[uint64]string{},
		order:    new(laneOrder),
		slots:    &slotPool{size: cmp.Or(rule.parallel, cfg.Emitter.Concurrency/2, 1)},
	}
}

// ForJob returns the Replay for one run of a job. cfg and deps are those of the receiving emitter's Run. The end
// of attempts cuts off the running attempts. events limits the events per second, and may be nil.
func ForJob(attempts context.Context, cfg emit.Config, deps emit.Deps, events *rate.Limiter) *Replay {
	p := newReplay(attempts, target.Job, cfg, deps)
	p.rate = events
	return p
}

// Send waits for the earlier turns, and then makes attempts until the batch is empty or has no attempts left. It returns an
// error if something prevents an attempt. A job waits for temporary problems to pass, so it fails only with ErrBehind or
// when ctx ends.
func (t *Turn) Send(ctx context.Context, s Supplier) error {
	return t.send(ctx, s, func() (emit.Result, error) { return t.replay.attempt(ctx, t.batch, s) })
}

func (t *Turn) send(ctx context.Context, s Supplier, attempt func() (emit.Result, error)) error {
	if err := t.wait(ctx); err != nil {
		return err
	}

	budget := retryBudget{Replay: t.replay, seed: emit.Seed(t.replay.cfg.EmitterRef, t.batch.First)}
	for len(t.batch.Deliveries) > 0 {
		res, err := attempt()
		if err != nil && (!t.replay.rule.waits || ctx.Err() != nil) {
			return err
		}
		if err != nil {
			wait, _ := errors.AsType[keyThrottled](err)
			loop.Sleep(ctx, max(time.Duration(wait), pollInterval))
			continue
		}

		charged, next := budget.charge(res)
		s.Settle(charged)
		if charged.Last || len(t.batch.Deliveries) == 0 {
			break
		}
		loop.Sleep(ctx, time.Until(next))
	}
	return nil
}

// attempt sends the batch once. It returns the destination's response, or the error that prevented one. A batch that has
// become empty counts as accepted.
func (p *Replay) attempt(ctx context.Context, b *emit.Batch, s Supplier) (emit.Result, error) {
	p.slots.acquire(b.First)
	defer p.slots.release()
	defer p.shortage.leave(b.First)

	// A job's batch keeps its slot while the sink lacks a resource, so that the oldest batches stay first.
	for {
		p.shortage.awaitOlder(ctx, b.First)
		res, err := p.try(ctx, b, s)
		if _, lacks := errors.AsType[notMade](err); !lacks || !p.rule.waits {
			return res, err
		}

		p.shortage.join(b.First)
		if !loop.Sleep(ctx, pollInterval) {
			return res, err
		}
	}
}

// try is attempt for a batch that has its slot. It returns a notMade error instead of waiting for the sink.
func (p *Replay) try(ctx context.Context, b *emit.Batch, s Supplier) (emit.Result, error) {
	permit, err := p.awaitPermit(ctx, b, s)
	if !permit.Granted() {
		return emit.Result{OK: err == nil}, err
	}

	// Reserve may wait for a commit, during which the lease can lapse. permit.Send checks it again.
	if err := s.Reserve(); err != nil {
		permit.End(time.Now(), target.Sent{})
		return emit.Result{}, err
	}

	began := time.Now()
	sent := permit.Send(p.attempts, b)
	permit.End(time.Now(), sent)

	switch sent.Fate {
	case target.Withheld:
		if p.attempts.Err() == nil {
			return emit.Result{}, errNoLease
		}
		return emit.Result{}, emit.ErrStopping
	case target.NotMade:
		return emit.Result{}, notMade(sent.Reason)
	case target.CutOff:
		return emit.Result{}, errCutOff
	}

	if sent.OK {
		p.noteSuccess(began)
	}
	return sent.Result, nil
}

func (p *Replay) noteSuccess(began time.Time) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if began.After(p.lastOK) {
		p.lastOK = began
	}
}

// awaitPermit asks the throttle for a permit, and waits for one if the replay's rule says so. The caller keeps its slot
// meanwhile, so that the oldest batches stay first. If the batch's key is throttled, it returns at once so that other keys
// can use the slot.
func (p *Replay) awaitPermit(ctx context.Context, b *emit.Batch, s Supplier) (target.Permit, error) {
	if err := p.pace(ctx, len(b.Deliveries)); err != nil {
		return target.Permit{}, err
	}

	for ctx.Err() == nil {
		permit, err := p.admit(ctx, b, s)
		_, throttled := errors.AsType[keyThrottled](err)
		if err == nil || throttled || !p.rule.waits {
			return permit, err
		}

		wait := pollInterval
		if t, ok := errors.AsType[noPermit](err); ok {
			wait = min(max(time.Until(t.again), admitPoll), pollInterval)
		}
		loop.Sleep(ctx, wait)
	}
	return target.Permit{}, emit.ErrStopping
}

// admit returns a permit, or an error that says why there is none. It returns neither if the batch has become empty.
func (p *Replay) admit(ctx context.Context, b *emit.Batch, s Supplier) (target.Permit, error) {
	if !p.deps.Lease.Valid() {
		return target.Permit{}, errNoLease
	}
	if err := s.Ready(); err != nil || len(b.Deliveries) == 0 {
		return target.Permit{}, err
	}

	if !p.rule.ignoresThrottledKeys {
		if wait := p.deps.Control.ThrottledFor(ctx, b.Deliveries); wait > 0 {
			return target.Permit{}, keyThrottled(wait)
		}
	}

	permit, again := p.deps.Target.Admit(time.Now(), target.Request{Kind: p.kind})
	if !permit.Granted() {
		return target.Permit{}, noPermit{again}
	}
	return permit, nil
}

// pace waits for the job's rate. If the job could take all slots of the throttle, it also lets new events go first,
// unless they are all delayed.
func (p *Replay) pace(ctx context.Context, events int) error {
	for ; p.rate != nil && events > 0; events -= p.rate.Burst() {
		if err := p.rate.WaitN(ctx, min(events, p.rate.Burst())); err != nil {
			return fmt.Errorf("wait for the rate: %w", err)
		}
	}

	if p.rule.waits && p.deps.Target.Status().Limit <= p.slots.size && p.cfg.Pending() > p.deps.Control.DelayedEvents() {
		loop.Sleep(ctx, yieldDelay)
	}
	return nil
}

// succeededSince reports whether the destination has accepted an attempt of this Replay that began after then.
func (p *Replay) succeededSince(then time.Time) bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.lastOK.After(then)
}
