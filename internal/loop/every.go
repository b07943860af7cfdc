package loop

import (
	"context"
	"errors"
	"iter"
	"log/slog"
	"time"
)

// Every calls step after each interval until ctx ends. It reports step's errors as [Failures] does.
func Every(ctx context.Context, interval time.Duration, log *slog.Logger, action string, step func(context.Context) error) {
	failures := Failures{Log: log, Action: action}
	for range Ticks(ctx, interval) {
		failures.Note(ctx, step(ctx))
	}
}

// Ticks yields the time after each interval until ctx ends. It drops the ticks that a slow loop misses.
func Ticks(ctx context.Context, interval time.Duration) iter.Seq[time.Time] {
	return func(yield func(time.Time) bool) {
		tick := time.NewTicker(interval)
		defer tick.Stop()

		for {
			select {
			case now := <-tick.C:
				if !yield(now) {
					return
				}
			case <-ctx.Done():
				return
			}
		}
	}
}

// Changes yields immediately, and then after each change until ctx ends. Two yields are at least minInterval apart, and
// without a change it yields after maxInterval.
//
// changed must return a channel that the next change closes. It is called before each yield, so the loop misses no change.
func Changes(ctx context.Context, minInterval, maxInterval time.Duration, changed func() <-chan struct{}) func(yield func() bool) {
	return func(yield func() bool) {
		for ctx.Err() == nil {
			next, began := changed(), time.Now()
			if !yield() || !SleepOrWake(ctx, maxInterval, next) {
				return
			}
			if rest := minInterval - time.Since(began); rest > 0 {
				Sleep(ctx, rest)
			}
		}
	}
}

// ErrIdle is the result of a step that had nothing to do. It neither begins nor ends a series of failures.
var ErrIdle = errors.New("nothing to do")

// Failures logs when a repeated action begins to fail, and when the failures end. One goroutine owns it.
type Failures struct {
	Log    *slog.Logger
	Action string // completes the message "cannot ...", such as "commit tick"

	failing bool
}

// Note records the result of one attempt. It ignores the result once ctx has ended, because stopping is not a failure.
func (f *Failures) Note(ctx context.Context, err error) {
	failed := err != nil
	if ctx.Err() != nil || errors.Is(err, ErrIdle) || failed == f.failing {
		return
	}

	f.failing = failed
	if failed {
		f.Log.Warn("cannot "+f.Action, "error", err)
	} else {
		f.Log.Info("no longer failing to " + f.Action)
	}
}
