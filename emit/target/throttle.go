package target

import (
	"cmp"
	"net/http"
	"time"

	"penstock/emit/sink"
	"penstock/internal/delivery"
	"penstock/internal/spec"
)

// throttle limits the load on one destination. enter has the rule for admitting an attempt, and learn the rule for
// its answer. The Target's mutex guards it.
//
//   - The circuit breaker opens after breakerFailures consecutive failures: network errors, timeouts, 5xx,
//     408, 425 or rejected credentials. While it is open, only probes pass, at growing intervals (see
//     probeWait). Retries and first attempts have one probe each, so a new event quickly reveals if only old
//     events fail. One success closes the breaker. So does the rejection of a single event (other 4xx).
//   - After the breaker closes, concurrency starts at one and doubles as attempts succeed, so that the
//     backlog does not overload the destination again. A failure during this ramp halves it.
//   - Requests are spaced evenly, at the emitter's rate or at the lower one that the pacer has found. If the
//     destination rate-limits every request, the breaker opens.
type throttle struct {
	retry spec.Retry
	seed  uint64

	breaker   breaker
	openSince time.Time
	probes    [2]probe // see probeOf
	refusing  bool     // the breaker is open because of rate limits
	lastOK    time.Time

	slots    int // from the spec's concurrency
	limit    int // slots that may be used now
	inFlight int
	gained   int // successes since the limit rose

	interval    time.Duration // from the spec's rate
	pace        pacer
	nextAt      time.Time // of any request
	replayAt    time.Time // of the next replay, after one was rate-limited
	pendingTurn time.Time // the end of the headStart
}

// probe tracks the test attempts of one kind while the breaker is open.
type probe struct {
	busy     bool
	failures int // in a row
	at       time.Time
}

// ProbeMax is the longest pause between two probes, except in a long outage.
const ProbeMax = 10 * time.Second

const (
	breakerFailures = 8
	longProbeMax    = time.Minute
	// leastRest is the shortest wait that enter asks for while the breaker rests.
	leastRest = 50 * time.Millisecond
	// rateSlack is how much lateness the next requests may make up for.
	rateSlack = 15 * time.Millisecond
	// headStart reserves the turn after a replay for pending deliveries, which would otherwise race all senders of a
	// job for it. It is below rateSlack, so an idle emitter does not slow the replays.
	headStart = 5 * time.Millisecond
)

func newThrottle(cfg Config) throttle {
	e := cfg.Emitter
	slots := e.Concurrency
	if slots < 1 {
		slots = 16
	}
	lo, _ := BackoffBounds(e.Retry)
	return throttle{
		retry: e.Retry, seed: cfg.Seed, slots: slots, limit: slots, interval: e.Rate.Interval(),
		breaker: breaker{threshold: cmp.Or(cfg.BreakerFailures, breakerFailures), rest: min(lo, ProbeMax)},
	}
}

func (t *throttle) probeOf(kind rules) *probe {
	if kind.repeat {
		return &t.probes[1]
	}
	return &t.probes[0]
}

// enter takes a slot and a turn of the rate, or returns when to ask again. Zero means when an attempt ends.
func (t *throttle) enter(now time.Time, kind rules) (ok bool, again time.Time) {
	p, replayAt := t.probeOf(kind), later(t.replayAt, t.pendingTurn)
	switch {
	case kind.forced:
		return true, time.Time{}
	case kind.replay && now.Before(replayAt):
		return false, replayAt
	case now.Before(t.nextAt):
		return false, t.nextAt
	case t.breaker.closed():
		if t.inFlight >= t.limit {
			return false, time.Time{}
		}
	case p.busy:
		return false, time.Time{}
	case now.Before(p.at):
		return false, p.at
	case t.breaker.restLeft(now) > 0:
		return false, now.Add(max(t.breaker.restLeft(now), leastRest))
	default:
		t.breaker.wake()
		p.busy = true
	}
	t.inFlight++
	t.takeTurn(now, kind)
	return true, time.Time{}
}

// takeTurn sets the time of the next request.
func (t *throttle) takeTurn(now time.Time, kind rules) {
	if interval := max(t.interval, t.pace.interval()); interval > 0 {
		t.nextAt = later(t.nextAt, now.Add(-rateSlack)).Add(interval)
	}
	if kind.replay && t.nextAt.After(now) {
		t.pendingTurn = t.nextAt.Add(headStart)
	}
}

// leave ends an attempt that enter has admitted.
func (t *throttle) leave(now time.Time, q Request, sent *Sent) {
	kind, wasProbe := kinds[q.Kind], false
	p := t.probeOf(kind)
	if !kind.forced {
		t.inFlight--
		wasProbe, p.busy = p.busy, false
	}
	switch {
	case sent.Fate == Answered:
		t.learn(now, q, &sent.Result)
	case wasProbe: // the probe was wasted
		t.breaker.open(now)
		p.at = now
	}
}

// learn draws the conclusions from an answer.
func (t *throttle) learn(now time.Time, q Request, res *sink.Result) {
	kind, wasOpen := kinds[q.Kind], !t.breaker.closed()
	limited := !res.OK && RateLimited(res.Status, res.RetryAfter)
	failed := limited || !res.OK && !Rejected(res.Class)
	if limited && kind.replay && !kind.forced {
		t.replayAt = later(t.replayAt, now.Add(RetryDelay(t.retry, t.seed, 1, res.RetryAfter)))
	}
	if res.OK && kind.forced { // it serves as a probe
		t.breaker.wake()
	}
	switch {
	case limited && !wasOpen:
		if q.setsPace() && t.pace.refused(now, q.Key) {
			t.refusing = true
			t.breaker.open(now)
		}
	case failed:
		t.refusing = limited
		t.breaker.failed(now)
		t.rampDown()
	default:
		t.refusing = false
		t.breaker.succeeded()
		t.pace.accepted(now)
		if res.OK {
			t.lastOK = now
			t.rampUp()
		}
	}
	t.nextAt = later(t.nextAt, t.pace.pauseTo)
	t.planProbes(now, wasOpen, failed, t.probeOf(kind))
}

// planProbes follows the breaker's state after an attempt of p's kind.
func (t *throttle) planProbes(now time.Time, wasOpen, failed bool, p *probe) {
	switch open := !t.breaker.closed(); {
	case open && !wasOpen:
		t.openSince = now
		wait := now.Add(t.probeWait(now, 1))
		t.probes = [2]probe{{failures: 1, at: wait}, {failures: 1, at: wait}}
	case open && failed && !now.Before(p.at): // an earlier answer is not from a probe
		p.failures++
		p.at = now.Add(t.probeWait(now, p.failures))
	case !open && wasOpen:
		t.probes, t.limit, t.gained = [2]probe{}, 1, 0
	}
}

// probeWait returns the pause after a failed probe. Its limit grows from ProbeMax, ten minutes into an
// outage, to longProbeMax after an hour. A destination that rate-limits is not down, so ProbeMax stays.
func (t *throttle) probeWait(now time.Time, failures int) time.Duration {
	most := ProbeMax
	if !t.refusing {
		most = min(max(ProbeMax, now.Sub(t.openSince)/60), longProbeMax)
	}
	return min(Backoff(t.retry, t.seed, failures), most)
}

// rampUp doubles the limit after that many successes.
func (t *throttle) rampUp() {
	if t.limit >= t.slots {
		return
	}
	if t.gained++; t.gained >= t.limit {
		t.limit, t.gained = min(2*t.limit, t.slots), 0
	}
}

// rampDown halves the limit, unless the ramp is over.
func (t *throttle) rampDown() {
	if t.limit < t.slots {
		t.limit, t.gained = max(1, t.limit/2), 0
	}
}

// RateLimited reports whether a failed attempt asks the sender to slow down.
func RateLimited(status int, retryAfter time.Duration) bool {
	return status == http.StatusTooManyRequests || retryAfter > 0
}

// Rejected reports whether a failure of this class is the destination's verdict on the events.
func Rejected(class delivery.Class) bool {
	return class == delivery.ClassPermanent || class == delivery.ClassPoison
}

func later(a, b time.Time) time.Time {
	if a.After(b) {
		return a
	}
	return b
}
