package emit

import (
	"log/slog"
	"time"

	"penstock/emit/target"
	"penstock/internal/delivery"
	"penstock/internal/untrusted"
)

// failureLog remembers why a destination fails, and logs the changes of its state. The loop goroutine owns it.
type failureLog struct {
	log    *slog.Logger
	reason string // of the latest failed attempt

	// rejection is what a plugin or a token server said about the credentials. It is safe to log because it concerns no
	// event.
	rejection untrusted.Text

	failing  bool
	loggedAt time.Time
	down     bool
}

// downAfter is how long the breaker must stay open before an outage is logged. It hides a breaker that opens only briefly.
const downAfter = 10 * time.Second

// failed logs at most once a minute, because a destination may fail only some events.
func (l *failureLog) failed(res *Result) {
	l.reason = res.Reason
	l.rejection = untrusted.Text{}
	if res.Class == delivery.ClassAuth && res.Status == 0 {
		l.rejection = res.Body
	}

	if !l.failing && time.Since(l.loggedAt) >= time.Minute {
		l.warn()
	}
}

func (l *failureLog) warn(attrs ...any) {
	l.failing = true
	l.loggedAt = time.Now()
	if l.rejection.Len() > 0 {
		attrs = append(attrs, "rejection", l.rejection.For(true))
	}
	l.log.Warn("destination is failing", append([]any{"reason", l.reason}, attrs...)...)
}

func (l *failureLog) succeeded() {
	if l.failing {
		l.failing = false
		l.down = false
		l.loggedAt = time.Now()
		l.log.Info("destination recovered")
	}
}

// watch logs every lasting outage, so that the last line is never "recovered" during one.
func (l *failureLog) watch(now time.Time, s target.Status) {
	if l.watches(s) && now.Sub(s.OpenSince) >= downAfter {
		l.down = true
		l.warn("breaker", "open")
	}
}

// watches reports whether there is an outage that is not logged yet.
func (l *failureLog) watches(s target.Status) bool { return s.Open && !l.down && l.reason != "" }
