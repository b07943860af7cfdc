package emit

import (
	"sync"
	"time"

	"github.com/failsafe-go/failsafe-go/circuitbreaker"

	"penstock/internal/delivery"
	"penstock/internal/spec"
)

// Throttle limits the load on one destination. A Run shares it with the emitter's Replayer, and the next Run
// gets a new one. It is safe for concurrent use.
//
//   - The circuit breaker opens after breakerFailures consecutive failures: network errors, timeouts, 5xx,
//     408, 425 or rejected credentials. While it is open, only probes pass, at growing intervals (see
//     probeWait). Retries and first attempts have one probe each, so a new event quickly reveals if only old
//     events fail. One success closes the breaker. So does the rejection of a single event (other 4xx).
//   - After the breaker closes, concurrency starts at one and doubles as attempts succeed, so that the
//     backlog does not overload the destination again. A failure during this ramp halves it.
//   - Requests are spaced evenly, at the emitter's rate or at the lower one that the pacer has found. If the
//     destination rate-limits every request, the breaker opens.
type Throttle struct {
	mu      sync.Mutex
	breaker circuitbreaker.CircuitBreaker[any]
	retry   spec.Retry
	seed    uint64
	slots   int

	limit     int // current concurrency limit
	inFlight  int
	gained    int // successes since the limit rose
	wasOpen   bool
	openSince time.Time
	probes    [2]probe // see probeIndex

	interval time.Duration // from the spec's rate
	pace     pacer
	nextAt   time.Time // of any request
	replayAt time.Time // of the next replay, after one was rate-limited
	runsTurn time.Time // the end of the Run's headStart
	refusing bool      // the breaker is open because of rate limits
	lastOK   time.Time
}

// request describes an attempt to the Throttle.
type request struct {
	retry bool
	key   uint64
	// known means that a refusal is no news about the destination as a whole.
	known bool
}

func (cs *batchState) request() request {
	return request{retry: cs.retry, key: cs.key, known: cs.limited}
}

// probe tracks the test attempts of one kind while the breaker is open.
type probe struct {
	busy     bool
	failures int // in a row
	at       time.Time
}

func probeIndex(retry bool) int {
	if retry {
		return 1
	}
	return 0
}

const (
	breakerFailures = 8
	probeMax        = 10 * time.Second
	longProbeMax    = time.Minute
	// rateSlack is how much lateness the next requests may make up for.
	rateSlack = 15 * time.Millisecond
	// headStart reserves the turn after a replay for the Run, which would otherwise race all senders of a job for it.
	// It is below rateSlack, so an idle Run does not slow the replays.
	headStart = 5 * time.Millisecond
)

// NewThrottle returns a Throttle for e. The seed staggers emitters that fail at the same time.
func NewThrottle(e spec.Emitter, seed uint64) *Throttle { return newThrottle(e, seed, breakerFailures) }

func newThrottle(e spec.Emitter, seed uint64, failures uint) *Throttle {
	slots := e.Concurrency
	if slots < 1 {
		slots = 16
	}
	lo, _ := backoffBounds(e.Retry)
	return &Throttle{
		retry: e.Retry, seed: seed, slots: slots, limit: slots, interval: e.Rate.Interval(),
		// The library counts failures. Throttle times the probes, because the library's delay cannot grow.
		breaker: circuitbreaker.NewBuilder[any]().WithFailureThreshold(failures).WithSuccessThresholdRatio(1, 2).
			WithDelay(min(lo, probeMax)).Build(),
	}
}

// Enter requests permission for an attempt of a replay. If ok, the caller must call Leave once. Otherwise
// it should try again at the returned time or, if that is zero, when an attempt ends.
func (t *Throttle) Enter(now time.Time, retry bool) (ok bool, again time.Time) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if again = later(t.replayAt, t.runsTurn); now.Before(again) {
		return false, again
	}
	if ok, again = t.enterLocked(now, retry); ok && t.nextAt.After(now) {
		t.runsTurn = t.nextAt.Add(headStart)
	}
	return ok, again
}

// enter is Enter for the Run, which holds rate-limited batches itself.
func (t *Throttle) enter(now time.Time, retry bool) (ok bool, again time.Time) {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.enterLocked(now, retry)
}

func (t *Throttle) enterLocked(now time.Time, retry bool) (ok bool, again time.Time) {
	p := &t.probes[probeIndex(retry)]
	switch {
	case now.Before(t.nextAt):
		return false, t.nextAt
	case t.breaker.IsClosed():
		if t.inFlight >= t.limit {
			return false, time.Time{}
		}
	case p.busy:
		return false, time.Time{}
	case now.Before(p.at):
		return false, p.at
	case !t.breaker.TryAcquirePermit():
		return false, now.Add(max(t.breaker.RemainingDelay(), throttlePoll))
	default:
		p.busy = true
	}
	t.inFlight++
	if interval := max(t.interval, t.pace.interval()); interval > 0 {
		t.nextAt = later(t.nextAt, now.Add(-rateSlack)).Add(interval)
	}
	return true, time.Time{}
}

func later(a, b time.Time) time.Time {
	if a.After(b) {
		return a
	}
	return b
}

// throttlePoll is the polling interval when it is unknown when the throttle will admit an attempt.
const throttlePoll = 50 * time.Millisecond

// Leave ends an attempt. Pass made = false if it was never sent or was cancelled; res is then ignored.
// A rate-limited replay delays all replays, but not the Run.
func (t *Throttle) Leave(now time.Time, res Result, made, retry bool) {
	if made && !res.OK && rateLimited(res.Status, res.RetryAfter) {
		t.mu.Lock()
		t.replayAt = later(t.replayAt, now.Add(retryDelay(t.retry, t.seed, 1, res.RetryAfter)))
		t.mu.Unlock()
	}
	t.leave(now, res, made, request{retry: retry, known: true})
}

// leave is Leave for the Run. It reports whether the destination rate-limits every request.
func (t *Throttle) leave(now time.Time, res Result, made bool, q request) (refusing bool) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.inFlight--
	p := &t.probes[probeIndex(q.retry)]
	probing := p.busy
	p.busy = false
	switch {
	case made:
		t.record(now, res, q)
	case probing: // the probe was wasted
		t.breaker.Open()
		p.at = now
	}
	return t.refusing
}

// Note records an attempt that bypassed Enter, such as a manual replay.
func (t *Throttle) Note(now time.Time, res Result) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if res.OK && t.breaker.IsOpen() {
		t.breaker.HalfOpen() // treat it as a probe: the library ignores results while open
	}
	t.record(now, res, request{known: true})
}

func (t *Throttle) record(now time.Time, res Result, q request) {
	limited := !res.OK && rateLimited(res.Status, res.RetryAfter)
	failed := limited || !res.OK && !rejected(res)
	switch {
	case limited && !t.wasOpen:
		if !q.known && t.pace.refused(now, q.key) {
			t.refusing = true
			t.breaker.Open()
		}
	case failed:
		if t.limit < t.slots {
			t.limit, t.gained = max(1, t.limit/2), 0
		}
		t.refusing = limited
		t.breaker.RecordFailure()
	default:
		t.refusing = false
		t.breaker.RecordSuccess()
		t.pace.accepted(now)
		if res.OK {
			t.lastOK = now
			t.ramp()
		}
	}
	t.nextAt = later(t.nextAt, t.pace.pauseTo)
	t.planProbes(now, failed, &t.probes[probeIndex(q.retry)])
}

// rejected reports whether a failed attempt is the destination's verdict on these events.
func rejected(res Result) bool {
	return res.Class == delivery.ClassPermanent || res.Class == delivery.ClassPoison
}

// probeWait returns the pause after a failed probe. Its limit grows from probeMax, ten minutes into an
// outage, to longProbeMax after an hour. A destination that rate-limits is not down, so probeMax stays.
func (t *Throttle) probeWait(now time.Time, failures int) time.Duration {
	most := probeMax
	if !t.refusing {
		most = min(max(probeMax, now.Sub(t.openSince)/60), longProbeMax)
	}
	return min(Backoff(t.retry, t.seed, failures), most)
}

// planProbes follows the breaker's state after an attempt of p's kind.
func (t *Throttle) planProbes(now time.Time, failed bool, p *probe) {
	open := !t.breaker.IsClosed()
	switch {
	case open && !t.wasOpen:
		t.openSince = now
		wait := now.Add(t.probeWait(now, 1))
		t.probes = [2]probe{{failures: 1, at: wait}, {failures: 1, at: wait}}
	case open && failed && !now.Before(p.at): // an earlier answer is not from a probe
		p.failures++
		p.at = now.Add(t.probeWait(now, p.failures))
	case !open && t.wasOpen:
		t.probes, t.limit, t.gained = [2]probe{}, 1, 0
	}
	t.wasOpen = open
}

// ramp doubles the limit after that many successes.
func (t *Throttle) ramp() {
	if t.limit >= t.slots {
		return
	}
	if t.gained++; t.gained >= t.limit {
		t.limit, t.gained = min(2*t.limit, t.slots), 0
	}
}

// Open reports whether the breaker is open.
func (t *Throttle) Open() bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	return !t.breaker.IsClosed()
}

// OpenSince returns the time at which the breaker opened, and whether it is still open.
func (t *Throttle) OpenSince() (time.Time, bool) {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.openSince, !t.breaker.IsClosed()
}

// Healthy reports whether the destination runs at full speed, and can thus take replays too.
func (t *Throttle) Healthy(now time.Time) bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.breaker.IsClosed() && !now.Before(t.replayAt) && t.pace.rate == 0 && t.limit >= t.slots
}

func (t *Throttle) nextReplay() time.Time {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.replayAt
}

// Limit returns the current concurrency limit and whether the breaker is open.
func (t *Throttle) Limit() (limit int, open bool) {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.limit, !t.breaker.IsClosed()
}

// Pace returns the requests per second to which the destination's refusals have slowed the emitter, or 0.
func (t *Throttle) Pace() float64 {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.pace.rate
}

// WorkedSince reports whether the destination has accepted a request since then, and the breaker is closed.
func (t *Throttle) WorkedSince(then time.Time) bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.lastOK.After(then) && t.breaker.IsClosed()
}
