package emit

import (
	"sync"
	"time"

	"github.com/failsafe-go/failsafe-go/circuitbreaker"

	"penstock/delivery"
	"penstock/internal/spec"
)

// Throttle limits the load on one destination. A Run shares it with the emitter's Replayer, and the next Run
// gets a new one. It is safe for concurrent use.
//
//   - The circuit breaker opens after breakerFailures consecutive failures: network errors, timeouts, 5xx,
//     408, 425 or rejected credentials. While it is open, only probes pass, at growing intervals of up to
//     probeMax. Retries and first attempts have one probe each, so a new event quickly reveals if only old
//     events fail. One success closes the breaker. So does the rejection of a single event (other 4xx).
//   - After the breaker closes, concurrency starts at one and doubles as attempts succeed, so that the
//     backlog does not overload the destination again. A failure during this ramp halves it.
//   - A 429 or any Retry-After pauses the whole emitter for that time plus jitter, up to backoff.max. It also
//     halves the concurrency.
type Throttle struct {
	mu      sync.Mutex
	breaker circuitbreaker.CircuitBreaker[any]
	retry   spec.Retry
	seed    uint64
	slots   int

	limit     int // current concurrency limit
	inFlight  int
	gained    int // successes since the limit rose
	holds     int // consecutive pauses requested by the destination
	heldUntil time.Time
	wasOpen   bool
	openSince time.Time
	probes    [2]probe // see probeIndex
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
		retry: e.Retry, seed: seed, slots: slots, limit: slots,
		// The library counts failures. Throttle times the probes, because the library's delay cannot grow.
		breaker: circuitbreaker.NewBuilder[any]().WithFailureThreshold(failures).WithSuccessThresholdRatio(1, 2).
			WithDelay(min(lo, probeMax)).Build(),
	}
}

// Enter requests permission for a first attempt or a retry. If ok, the caller must call Leave once. Otherwise
// it should try again at the returned time or, if that is zero, when an attempt ends.
func (t *Throttle) Enter(now time.Time, retry bool) (ok bool, again time.Time) {
	t.mu.Lock()
	defer t.mu.Unlock()
	p := &t.probes[probeIndex(retry)]
	switch {
	case now.Before(t.heldUntil):
		return false, t.heldUntil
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
	return true, time.Time{}
}

// throttlePoll is the polling interval when it is unknown when the throttle will admit an attempt.
const throttlePoll = 50 * time.Millisecond

// Leave ends an attempt. Pass made = false if it was never sent or was cancelled; res is then ignored.
func (t *Throttle) Leave(now time.Time, res Result, made, retry bool) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.inFlight--
	p := &t.probes[probeIndex(retry)]
	probing := p.busy
	p.busy = false
	switch {
	case made:
		t.record(now, res, p)
	case probing: // the probe was wasted
		t.breaker.Open()
		p.at = now
	}
}

// Note records an attempt that bypassed Enter, such as a manual replay.
func (t *Throttle) Note(now time.Time, res Result) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if res.OK && t.breaker.IsOpen() {
		t.breaker.HalfOpen() // treat it as a probe: the library ignores results while open
	}
	t.record(now, res, &t.probes[0])
}

func (t *Throttle) record(now time.Time, res Result, p *probe) {
	throttled := !res.OK && (res.Status == 429 || res.RetryAfter > 0)
	failed := !res.OK && !throttled && res.Class != delivery.ClassPermanent && res.Class != delivery.ClassPoison
	switch {
	case throttled:
		if !now.Before(t.heldUntil) { // count concurrent rejections once
			t.holds++
			t.limit, t.gained = max(1, t.limit/2), 0
		}
		if until := now.Add(retryDelay(t.retry, t.seed, t.holds, res.RetryAfter)); until.After(t.heldUntil) {
			t.heldUntil = until
		}
		t.breaker.RecordSuccess() // the destination is responding
	case failed:
		t.holds = 0
		if t.limit < t.slots {
			t.limit, t.gained = max(1, t.limit/2), 0
		}
		t.breaker.RecordFailure()
	default:
		t.breaker.RecordSuccess()
		if res.OK {
			t.holds = 0
			t.ramp()
		}
	}
	open := !t.breaker.IsClosed()
	switch {
	case open && !t.wasOpen:
		t.openSince = now
		wait := now.Add(min(Backoff(t.retry, t.seed, 1), probeMax))
		t.probes = [2]probe{{failures: 1, at: wait}, {failures: 1, at: wait}}
	case open && failed:
		p.failures++
		p.at = now.Add(min(Backoff(t.retry, t.seed, p.failures), probeMax))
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

// Healthy reports whether the destination runs at full concurrency, and can thus take replays too.
func (t *Throttle) Healthy(now time.Time) bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.breaker.IsClosed() && !now.Before(t.heldUntil) && t.limit >= t.slots
}

// Limit returns the current concurrency limit and whether the breaker is open.
func (t *Throttle) Limit() (limit int, open bool) {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.limit, !t.breaker.IsClosed()
}
