package target

import "time"

// breaker decides whether the destination is down. The throttle times the probes.
//
//	closed ── threshold failures in a row ──> resting ── rest is over, and a probe starts ──> probing
//	probing ── a success ──> closed           probing ── two failures ──> resting
//
// A resting breaker ignores answers, because they belong to attempts from before it opened.
type breaker struct {
	threshold int
	rest      time.Duration

	state    breakerState
	failures int // in a row, in this state
	restEnds time.Time
}

type breakerState uint8

const (
	closed breakerState = iota
	resting
	probing
)

// probeFailures is one failure for each of the two probes.
const probeFailures = 2

func (b *breaker) closed() bool { return b.state == closed }

// open begins a rest, unless one has begun.
func (b *breaker) open(now time.Time) {
	if b.state != resting {
		b.state, b.failures, b.restEnds = resting, 0, now.Add(b.rest)
	}
}

// wake ends the rest, so that the next answers count.
func (b *breaker) wake() {
	if b.state == resting {
		b.state = probing
	}
}

// restLeft returns how long a probe has to wait.
func (b *breaker) restLeft(now time.Time) time.Duration {
	if b.state != resting {
		return 0
	}
	return max(0, b.restEnds.Sub(now))
}

func (b *breaker) succeeded() {
	if b.state != resting {
		b.state, b.failures = closed, 0
	}
}

func (b *breaker) failed(now time.Time) {
	if b.state == resting {
		return
	}
	b.failures++
	if b.state == closed && b.failures >= b.threshold || b.state == probing && b.failures >= probeFailures {
		b.open(now)
	}
}
