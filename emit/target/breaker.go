package target

import "time"

// breaker stops one sort of attempts while they keep failing, and lets single probes through. The throttle decides
// when it opens, and how long it pauses. The zero value is closed.
//
//	closed ── open ──> pausing ── the pause ends, and an attempt starts ──> probing
//	                   pausing <──────────── the probe fails ────────────── probing
type breaker struct {
	failures int // in a row

	since   time.Time // when it opened; zero while it is closed
	pauses  int       // since then
	probeAt time.Time
	probing bool
}

func (b *breaker) isOpen() bool { return !b.since.IsZero() }

// pause opens the breaker, unless it is open, and lets no probe start before the given time.
func (b *breaker) pause(now, until time.Time) {
	if !b.isOpen() {
		b.since = now
	}
	b.pauses++
	b.probeAt = until
}
