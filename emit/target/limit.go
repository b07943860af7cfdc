package target

import (
	"cmp"
	"net/http"
	"time"

	"penstock/internal/delivery"
)

// adaptiveLimit is the number of attempts that may run at once. It follows additive increase and multiplicative decrease,
// like TCP's congestion window (RFC 5681), with timeouts in the place of lost packets.
//
// It is more careful than TCP near the limit that last failed. A receiver goes on working through the requests that
// Penstock has abandoned, so a single request too many makes all later ones time out too.
//
// A round is as many responses as the current limit.
type adaptiveLimit struct {
	ceiling int // the emitter's concurrency
	current int

	strikes   int // rise with each timeout, and fall with each response
	responses int // since the limit last changed

	// baseline is the shortest response time since the limit last fell, or 0. It leaves out quick responses, because a slow
	// handler has some too, for example to duplicates.
	baseline time.Duration

	// These fields describe the latest overload, until the ceiling has worked again.
	failedLimit int           // the limit under which it began
	timeout     time.Duration // how long its attempts took, which a gateway may decide instead of the spec
	patience    int           // the rounds between two increases near failedLimit
	falling     bool          // the limit has not risen since
}

const (
	// It takes strikesPerTimeout responses to make up for a timeout, so the limit falls only if more than a third of the
	// attempts time out. Fewer are blamed on their events.
	strikesPerTimeout = 2
	// fewestTimeouts keeps one or two hanging events from lowering the limit of a quiet emitter.
	fewestTimeouts = 3

	// queueingRounds is the wait between two increases while the receiver seems to queue requests. The limit must still
	// rise, because the receiver may only have become slower.
	queueingRounds = 8

	// Patience grows by patienceFactor with each overload, up to maxPatience.
	patienceFactor = 8
	maxPatience    = 64

	// After provenRounds at the ceiling, earlier overloads are forgotten.
	provenRounds = 4
)

func newAdaptiveLimit(ceiling int) adaptiveLimit {
	return adaptiveLimit{ceiling: ceiling, current: ceiling}
}

// timedOut notes an attempt that began under the given limit and timed out. It halves the limit once that has happened to
// about half of the running attempts.
func (l *adaptiveLimit) timedOut(took time.Duration, limitAtStart, running int) {
	l.strikes += strikesPerTimeout
	if l.strikes < strikesPerTimeout*max(fewestTimeouts, min(running, l.current)/2) {
		return
	}

	// Only the first decrease says which limit was too high. The later ones are due to the queue that it has left behind.
	if !l.falling {
		l.patience = min(max(1, patienceFactor*l.patience), maxPatience)
		l.failedLimit = limitAtStart
		l.falling = true
	}

	l.timeout = took
	l.strikes = 0
	l.lowerTo(l.current / 2)
}

// lowerTo makes the limit at most n, and at least 1.
func (l *adaptiveLimit) lowerTo(n int) {
	l.current = max(1, min(l.current, n))
	l.baseline = 0
	l.responses = 0
}

// responded notes that the destination has accepted or rejected a batch, and raises the limit if that is due.
func (l *adaptiveLimit) responded(took time.Duration) {
	l.strikes = max(0, l.strikes-1)
	l.responses++
	if !l.isQuick(took) {
		l.baseline = min(cmp.Or(l.baseline, took), took)
	}

	switch {
	case l.current < l.ceiling && l.responses >= l.responsesPerIncrease(took):
		l.current++
		l.falling = false
		l.responses = 0
	case l.current == l.ceiling && l.responses >= provenRounds*l.ceiling && l.strikes == 0:
		*l = newAdaptiveLimit(l.ceiling)
	}
}

// responsesPerIncrease returns how many responses it takes to raise the limit by one, given the latest response time. A
// result of 1 is a slow start, which doubles the limit in each round.
func (l *adaptiveLimit) responsesPerIncrease(took time.Duration) int {
	queueing := took > l.baseline*3/2
	if l.isQuick(took) || (!queueing && l.current < l.failedLimit/2) {
		return 1
	}

	// A high ceiling takes larger steps, so that it is regained in about as many rounds as the default one.
	round := min(l.current, defaultConcurrency)

	if queueing {
		return round * max(queueingRounds, l.patience)
	}

	// The receiver's real limit may be well below the one that failed, because timeouts take time to show.
	nearFailedLimit := l.current >= l.failedLimit*4/5 && l.current < l.failedLimit
	if nearFailedLimit {
		return round * l.patience
	}
	return round
}

// isQuick reports whether a response leaves enough time to handle twice the load.
func (l *adaptiveLimit) isQuick(took time.Duration) bool { return l.timeout == 0 || took < l.timeout/3 }

// lowered reports whether timeouts keep the limit below its ceiling.
func (l *adaptiveLimit) lowered() bool { return l.current < l.ceiling && l.timeout > 0 }

// statusOriginTimeout is Cloudflare's form of 504.
const statusOriginTimeout = 524

// mayBeTimeout reports whether a failure is of the kind that a timeout causes, here or at a gateway.
func mayBeTimeout(class delivery.Class, status int) bool {
	switch status {
	case 0, http.StatusRequestTimeout, http.StatusBadGateway, http.StatusServiceUnavailable, http.StatusGatewayTimeout, statusOriginTimeout:
		return class == delivery.ClassTransient
	}
	return false
}
