package emit

import (
	"sync"
	"time"

	"github.com/failsafe-go/failsafe-go/circuitbreaker"

	"penstock/delivery"
	"penstock/internal/spec"
)

// Throttle decides how hard one destination may be pressed. One Run and the replays of the same emitter beside it share one; the next
// Run gets a new one.
//
//   - The breaker opens after breakerFailures failures in a row, whatever the events were: network errors, timeouts, 5xx, 408,
//     425, refused credentials. While it is open it is probed, further and further apart up to probeMax: by one retry at a time
//     and, beside it, by one first attempt at a time, so that a new event finds out at once that only the old ones fail. One
//     success closes it. A refusal of one event (other 4xx) is an answer: it closes it too.
//   - After it closes, attempts in flight ramp up from one, doubling as they succeed, so that what has gathered does not knock
//     the destination over again. A failure on the way halves them.
//   - A 429, or any Retry-After, holds the whole emitter until then (bounded by backoff.max, a little jitter on top), and halves
//     the attempts in flight: it is about the destination, not about the event.
type Throttle struct {
	mu      sync.Mutex
	breaker circuitbreaker.CircuitBreaker[any]
	retry   spec.Retry
	seed    uint64
	slots   int

	limit     int // attempts in flight that are allowed now
	inFlight  int
	gained    int // successes since the limit rose
	holds     int // holds in a row
	heldUntil time.Time
	wasOpen   bool
	openSince time.Time
	probes    [2]probe // of first attempts, of retries
}

// probe is one of the two ways in while the breaker is open.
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

// NewThrottle makes the gate of an emitter; seed spreads emitters that fail together.
func NewThrottle(e spec.Emitter, seed uint64) *Throttle { return newThrottle(e, seed, breakerFailures) }

func newThrottle(e spec.Emitter, seed uint64, failures uint) *Throttle {
	slots := e.Concurrency
	if slots < 1 {
		slots = 16
	}
	lo, _ := backoffBounds(e.Retry)
	return &Throttle{
		retry: e.Retry, seed: seed, slots: slots, limit: slots,
		// The library counts and gives out the probe; how long to wait for it is ours, since its delay cannot grow.
		breaker: circuitbreaker.NewBuilder[any]().WithFailureThreshold(failures).WithSuccessThresholdRatio(1, 2).
			WithDelay(min(lo, probeMax)).Build(),
	}
}

// Enter asks to begin a first attempt or a retry. When it says no, ask again at the time given; zero means when an attempt has
// ended. Each yes is followed by one Leave.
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

// throttlePoll is how often a gate is asked again when nothing tells when it opens.
const throttlePoll = 50 * time.Millisecond

// Leave ends an attempt. made is false when it was not made, or cut off by us: it then says nothing of the destination.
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
	case probing: // used up for nothing
		t.breaker.Open()
		p.at = now
	}
}

// Note tells of an attempt that did not ask, such as a replay by hand.
func (t *Throttle) Note(now time.Time, res Result) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if res.OK && t.breaker.IsOpen() {
		t.breaker.HalfOpen() // the library does not count what comes while it is open, and this one was a probe that succeeded
	}
	t.record(now, res, &t.probes[0])
}

func (t *Throttle) record(now time.Time, res Result, p *probe) {
	throttled := !res.OK && (res.Status == 429 || res.RetryAfter > 0)
	failed := !res.OK && !throttled && res.Class != delivery.ClassPermanent && res.Class != delivery.ClassPoison
	switch {
	case throttled:
		if !now.Before(t.heldUntil) { // those in flight together are refused together
			t.holds++
			t.limit, t.gained = max(1, t.limit/2), 0
		}
		if until := now.Add(retryDelay(t.retry, t.seed, t.holds, res.RetryAfter)); until.After(t.heldUntil) {
			t.heldUntil = until
		}
		t.breaker.RecordSuccess() // it answers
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

// ramp doubles the limit when as many attempts succeeded as it allows.
func (t *Throttle) ramp() {
	if t.limit >= t.slots {
		return
	}
	if t.gained++; t.gained >= t.limit {
		t.limit, t.gained = min(2*t.limit, t.slots), 0
	}
}

// Open tells whether attempts are only probes.
func (t *Throttle) Open() bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	return !t.breaker.IsClosed()
}

// OpenSince tells since when attempts are only probes; false when they are not.
func (t *Throttle) OpenSince() (time.Time, bool) {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.openSince, !t.breaker.IsClosed()
}

// Healthy tells whether the destination works at full pace, so that replays may be added to its load.
func (t *Throttle) Healthy(now time.Time) bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.breaker.IsClosed() && !now.Before(t.heldUntil) && t.limit >= t.slots
}

// Limit is how many attempts may be in flight now, and whether the breaker is open.
func (t *Throttle) Limit() (limit int, open bool) {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.limit, !t.breaker.IsClosed()
}
