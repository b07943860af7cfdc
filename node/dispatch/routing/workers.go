package routing

import (
	"fmt"
	"math"
	"sync"
	"time"

	"penstock/event"
	"penstock/fsm"
	"penstock/internal/expr"
	"penstock/internal/limit/semaphore"
	"penstock/internal/spec"
)

const (
	// workerCount is the number of channels whose filters run at one time.
	workerCount = 2
	// turnTime is how long a channel keeps its worker. Time never affects a verdict.
	turnTime = 25 * time.Millisecond
	// stuckAfter is far above the time of any evaluation, also on an overloaded machine.
	stuckAfter = 5 * time.Minute
)

// Workers share the CPU for filters among the channels. A channel holds at most one worker, for one turn, and
// waiting channels take turns. Every verdict on a node needs a worker. It is safe for concurrent use.
type Workers struct {
	slots      *semaphore.Fair
	transforms *semaphore.Fair
	match      func(*expr.Filter, *expr.Input) expr.Result // Filter.Match; tests make it take virtual time

	mu    sync.Mutex
	since map[string]time.Time // the start of each running evaluation, by channel
}

// NewWorkers returns the workers of one node.
func NewWorkers() *Workers {
	return &Workers{
		slots:      semaphore.NewFair(workerCount, 1),
		transforms: semaphore.NewFair(math.MaxInt, 1),
		match:      (*expr.Filter).Match,
		since:      map[string]time.Time{},
	}
}

// TransformTurns returns the turns in which attempts and receives transform their events. A channel has one at a time, and
// never waits for another channel. They are not the workers, because each attempt would then wait for whole turns.
func (w *Workers) TransformTurns() *semaphore.Fair { return w.transforms }

// Check returns an error if an evaluation does not end. Only a restart frees its worker.
func (w *Workers) Check() error {
	w.mu.Lock()
	defer w.mu.Unlock()
	for channel, since := range w.since {
		if took := time.Since(since); took > stuckAfter {
			return fmt.Errorf("a filter of channel %s has been stuck for %s", channel, took.Round(time.Second))
		}
	}
	return nil
}

// InputAt returns the event at a position as filters see it. The rules are those of the feature level at which it was accepted,
// so that its verdict is the same for every owner, replay and explanation.
func InputAt(m *fsm.Machine, e event.Event, at event.Position) *expr.Input {
	return expr.NewInput(e).Lenient(m.PredatesLevel2(at.Index))
}

// selector is a selection that is compiled on first use, so that compiling takes its channel's worker too.
type selector struct {
	spec.Selection
	compiled *expr.Filter
	err      error // this version rejects an expression that another one accepted

	transform *expr.Transform // nil if there is none
}

func (s *selector) use(selection spec.Selection) {
	if !s.Equal(selection) {
		*s = selector{Selection: selection, transform: s.transform}
	}
}

func (s *selector) useTransform(t spec.Transform) {
	if !s.transform.Is(t) {
		s.transform = expr.NewTransform(t)
	}
}

func (s *selector) hasExpression() bool { return s.Filter != "" || s.transform != nil }

// evaluate decides one event. If the selector has an expression, the caller must hold the channel's worker. It fails
// only with expr.ErrUnsupported, and the event must then stay undecided.
func (w *Workers) evaluate(channel string, s *selector, in *expr.Input) (expr.Result, error) {
	if s.hasExpression() {
		defer w.watch(channel)()
	}

	if s.compiled == nil && s.err == nil {
		s.compiled, s.err = expr.Compile(s.Selection)
	}
	if s.err != nil {
		return expr.Result{}, expr.Unsupported("filter", s.err)
	}
	if err := s.transform.Compile(); err != nil {
		return expr.Result{}, fmt.Errorf("the transform %w: %w", expr.ErrUnsupported, err)
	}
	return s.transform.Check(in, w.match(s.compiled, in)), nil
}

// watch records the start of an evaluation, so that Check can detect one that is stuck.
func (w *Workers) watch(channel string) (end func()) {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.since[channel] = time.Now()
	return func() {
		w.mu.Lock()
		defer w.mu.Unlock()
		delete(w.since, channel)
	}
}
