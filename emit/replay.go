package emit

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"sync"
	"time"

	"golang.org/x/time/rate"

	"penstock/emit/target"
	"penstock/internal/loop"
)

const (
	// replayPoll is the interval at which a waiting replay looks for the end of an obstacle.
	replayPoll = 250 * time.Millisecond
	// admitPoll is the least wait for the throttle, which cannot always say when it will admit an attempt.
	admitPoll = 20 * time.Millisecond
	// giveWay is longer than an emitter's wait between two looks at its throttle.
	giveWay = 100 * time.Millisecond
)

// Replay sends the batches of one request by id, one scan, or one run of a job. These three only supply batches and
// record the results. The Replay keeps the order, waits, makes the attempts and judges them, by its row of replayRules.
// It is safe for concurrent use.
type Replay struct {
	kind     target.Kind
	rule     replayRule
	cfg      Config
	deps     Deps
	attempts context.Context // its end cuts off the running attempts
	order    *replayOrder    // Replays that may meet at a lane share it
	slots    *replaySlots
	rate     *rate.Limiter // of events; nil without a limit
	scan     time.Duration // the interval of scheduled replays

	mu      sync.Mutex
	blocked map[uint64]string // the lanes in which it sends nothing more, each with its undelivered batch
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
	Settle(Verdict)
}

// The obstacles to an attempt. Operators read their texts.
var (
	errStopping = errors.New("the emitter is stopping on this node")
	errNoLease  = errors.New("this node does not hold the lease, or the emitter has moved")
	errCutOff   = errors.New("interrupted") // the batch may have arrived, and the attempt does not count
)

// keyThrottled and noPermit are obstacles that say when to ask again.
type (
	keyThrottled time.Duration
	noPermit     struct{ again time.Time } // zero means when an attempt ends
)

func (keyThrottled) Error() string { return "the destination has rate-limited its key" }
func (noPermit) Error() string     { return "the throttle does not admit it" }

func newReplay(attempts context.Context, kind target.Kind, cfg Config, deps Deps) *Replay {
	rule := replayRules[kind]
	return &Replay{
		kind: kind, rule: rule, cfg: cfg, deps: deps, attempts: attempts, blocked: map[uint64]string{},
		order: new(replayOrder), slots: &replaySlots{size: cmp.Or(rule.parallel, cfg.Emitter.Concurrency/2, 1)},
	}
}

// NewJobReplay returns the Replay for one run of a job. cfg and deps are those of the receiving emitter's Run. The end
// of attempts cuts off the running attempts. events limits the events per second, and may be nil.
func NewJobReplay(attempts context.Context, cfg Config, deps Deps, events *rate.Limiter) *Replay {
	p := newReplay(attempts, target.Job, cfg, deps)
	p.rate = events
	return p
}

// Send waits for the earlier turns, and makes attempts until the batch is empty or has had its last one. Otherwise it
// returns the obstacle. For a job that is ErrBehind, or the end of ctx.
func (t *Turn) Send(ctx context.Context, s Supplier) error {
	if err := t.wait(ctx); err != nil {
		return err
	}
	budget := replayBudget{Replay: t.replay, seed: Seed(t.replay.cfg.EmitterRef, t.batch.First)}
	for len(t.batch.Deliveries) > 0 {
		res, err := t.replay.attempt(ctx, t.batch, s)
		if err != nil && (!t.replay.rule.waits || ctx.Err() != nil) {
			return err
		}
		if err != nil {
			wait, _ := errors.AsType[keyThrottled](err)
			loop.Sleep(ctx, max(time.Duration(wait), replayPoll))
			continue
		}
		verdict, next := budget.charge(res)
		s.Settle(verdict)
		if verdict.Last || len(t.batch.Deliveries) == 0 {
			break
		}
		loop.Sleep(ctx, time.Until(next))
	}
	return nil
}

// attempt returns the destination's response, or the obstacle. A batch that has become empty counts as accepted.
func (p *Replay) attempt(ctx context.Context, b *Batch, s Supplier) (Result, error) {
	p.slots.acquire(b.First)
	defer p.slots.release()
	permit, err := p.awaitPermit(ctx, b, s)
	if !permit.Granted() {
		return Result{OK: err == nil}, err
	}
	if err := s.Reserve(); err != nil {
		permit.End(time.Now(), target.Sent{})
		return Result{}, err
	}
	began := time.Now()
	sent := permit.Send(p.attempts, b)
	permit.End(time.Now(), sent)
	switch sent.Fate {
	case target.Withheld:
		if p.attempts.Err() == nil {
			return Result{}, errNoLease
		}
		return Result{}, errStopping
	case target.NotMade:
		return Result{}, errors.New(sent.Reason)
	case target.CutOff:
		return Result{}, errCutOff
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	if sent.OK && began.After(p.lastOK) {
		p.lastOK = began
	}
	return sent.Result, nil
}

// awaitPermit keeps the slot while it waits, so that the oldest batches stay first. A throttled key is the exception, because
// other keys can use the slot.
func (p *Replay) awaitPermit(ctx context.Context, b *Batch, s Supplier) (target.Permit, error) {
	if err := p.pace(ctx, len(b.Deliveries)); err != nil {
		return target.Permit{}, err
	}
	for ctx.Err() == nil {
		permit, err := p.admit(ctx, b, s)
		if _, throttled := errors.AsType[keyThrottled](err); err == nil || throttled || !p.rule.waits {
			return permit, err
		}
		wait := replayPoll
		if t, ok := errors.AsType[noPermit](err); ok {
			wait = min(max(time.Until(t.again), admitPoll), replayPoll)
		}
		loop.Sleep(ctx, wait)
	}
	return target.Permit{}, errStopping
}

// admit returns a permit or the obstacle, and neither if the batch has become empty.
func (p *Replay) admit(ctx context.Context, b *Batch, s Supplier) (none target.Permit, err error) {
	if !p.deps.Lease.Valid() {
		return none, errNoLease
	}
	if err := s.Ready(); err != nil || len(b.Deliveries) == 0 {
		return none, err
	}
	if !p.rule.ignoresThrottledKeys {
		if wait := p.deps.Control.ThrottledFor(ctx, b.Deliveries); wait > 0 {
			return none, keyThrottled(wait)
		}
	}
	permit, again := p.deps.Target.Admit(time.Now(), target.Request{Kind: p.kind})
	if !permit.Granted() {
		return none, noPermit{again}
	}
	return permit, nil
}

// pace waits for the job's rate. If the job could take all slots of the throttle, it also lets new events go first.
func (p *Replay) pace(ctx context.Context, events int) error {
	for ; p.rate != nil && events > 0; events -= p.rate.Burst() {
		if err := p.rate.WaitN(ctx, min(events, p.rate.Burst())); err != nil {
			return fmt.Errorf("wait for the rate: %w", err)
		}
	}
	if p.rule.waits && p.deps.Target.Status().Limit <= p.slots.size && p.cfg.Pending() > 0 {
		loop.Sleep(ctx, giveWay)
	}
	return nil
}

// succeededSince reports whether the destination has accepted an attempt of this Replay that began after then.
func (p *Replay) succeededSince(then time.Time) bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.lastOK.After(then)
}
