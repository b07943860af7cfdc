package factory

import (
	"context"
	"fmt"
	"log/slog"
	"runtime"
	"strings"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"golang.org/x/time/rate"

	"penstock/emit/sink"
	"penstock/internal/spec"
)

const (
	// After a burst of stackBurst, a node logs one stack per stackInterval, because every retry may panic again.
	stackBurst    = 3
	stackInterval = time.Minute

	maxStackFrames = 64
)

// Panics counts and logs the panics that a node's sinks recover from. It is safe for concurrent use.
type Panics struct {
	count  prometheus.Counter
	log    *slog.Logger
	stacks *rate.Limiter
}

// NewPanics returns a Panics that adds every panic to count, and logs some of them.
func NewPanics(count prometheus.Counter, log *slog.Logger) *Panics {
	return &Panics{count: count, log: log, stacks: rate.NewLimiter(rate.Every(stackInterval), stackBurst)}
}

// handlerFor returns the handler for an emitter's sink, or nil if a panic there must end the process. That is so for a
// queue, whose sink appends to the log.
func (p *Panics) handlerFor(e spec.Emitter) sink.OnPanic {
	if p == nil || e.Kind == spec.KindQueue {
		return nil
	}

	return func(value any) {
		p.count.Inc()
		if p.stacks.Allow() {
			p.log.Error("an attempt panicked: this is a bug",
				"emitter", e.Name, "kind", e.Kind, "panic", describePanic(value), "stack", stackWithoutArguments())
		}
	}
}

// describePanic quotes only the runtime's own errors, because any other value may contain an event's data or a secret.
func describePanic(value any) string {
	if err, ok := value.(runtime.Error); ok {
		return err.Error()
	}
	return fmt.Sprintf("a value of type %T", value)
}

// stackWithoutArguments is like debug.Stack, but leaves out the functions' arguments, which may be parts of a key.
func stackWithoutArguments() string {
	callers := make([]uintptr, maxStackFrames)
	frames := runtime.CallersFrames(callers[:runtime.Callers(2, callers)])

	var stack strings.Builder
	for {
		frame, more := frames.Next()
		fmt.Fprintf(&stack, "%s\n\t%s:%d\n", frame.Function, frame.File, frame.Line)
		if !more {
			return stack.String()
		}
	}
}

// recoveringSink turns a panic into a failed attempt. Otherwise one event would end each node that takes its emitter over
// (docs/internals/design/delivery.md#panics).
type recoveringSink struct {
	sink.Sink
	onPanic sink.OnPanic
}

// withRecovery returns s itself if onPanic is nil.
func withRecovery(s sink.Sink, onPanic sink.OnPanic) sink.Sink {
	if onPanic == nil {
		return s
	}
	return &recoveringSink{Sink: s, onPanic: onPanic}
}

// JoinsBatches implements sink.Joiner.
func (s *recoveringSink) JoinsBatches() bool {
	joiner, ok := s.Sink.(sink.Joiner)
	return ok && joiner.JoinsBatches()
}

// Deliver implements sink.Sink.
func (s *recoveringSink) Deliver(ctx context.Context, b *sink.Batch) (result sink.Result) {
	// A panic skips the return statement, and so leaves this result in place.
	result = sink.Panicked
	defer s.onPanic.Recover(new(error))

	return s.Sink.Deliver(ctx, b)
}
