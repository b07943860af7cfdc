// Package routing applies the filters of the emitters that this node owns, and commits the verdicts.
//
// It runs apart from delivery, so it also decides for an emitter that is paused or whose destination is down. The
// state machine offers a batch for delivery only after all its events have a verdict. So a batch has the same events
// at every owner (I6).
//
// One worker decides in rounds, and a second one takes over the slow filters. The emitters of a channel share the
// parsed events, and all verdicts of a round share one commit. The package has no durable state.
package routing

import (
	"context"
	"fmt"
	"log/slog"
	"slices"
	"sync"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"penstock/fsm"
	"penstock/fsm/command"
	"penstock/internal/delivery"
	"penstock/internal/loop"
	"penstock/node/storage/logread"
)

const (
	// roundPause separates rounds that have caught up, because each commit costs every node an fsync.
	roundPause = 5 * time.Millisecond
	// idlePause is the wait after a failure, and while no emitter of this node has a filter.
	idlePause     = 100 * time.Millisecond
	commitTimeout = 10 * time.Second
	// rangesPerCommand keeps a command below 1 MiB, because a range takes at most two bytes per event.
	rangesPerCommand = 128
)

// Cluster commits commands.
type Cluster interface {
	Propose(ctx context.Context, command []byte) ([]byte, error)
}

// Deps holds the dependencies of a Router. All are required.
type Deps struct {
	NodeID  string
	Machine *fsm.Machine
	Reader  *logread.Reader
	Cluster Cluster
	Metrics prometheus.Registerer
	Logger  *slog.Logger
}

// Router decides the events of this node's emitters.
type Router struct{ fast, slow worker }

// worker evaluates either the slow filters or all others. The goroutine of run owns filters.
type worker struct {
	deps      Deps
	failures  prometheus.Counter
	slow      *slowFilters
	takesSlow bool
	turn      time.Duration // slowTurn, except in tests
	filters   map[delivery.EmitterRef]*emitterFilter
}

// New returns a Router that does nothing until Run is called.
func New(deps Deps) *Router {
	failures := prometheus.NewCounter(prometheus.CounterOpts{
		Name: "penstock_emit_filter_errors_total",
		Help: "Evaluations of a filter without a result, for example because a field is missing. The event is filtered.",
	})
	deps.Metrics.MustRegister(failures)
	w := worker{deps: deps, failures: failures, slow: &slowFilters{until: map[delivery.EmitterRef]time.Time{}}, turn: slowTurn}
	r := &Router{fast: w, slow: w}
	r.slow.takesSlow = true
	return r
}

// Run decides events until ctx ends.
func (r *Router) Run(ctx context.Context) {
	var slow sync.WaitGroup
	defer slow.Wait()
	slow.Go(func() { r.slow.run(ctx) })
	r.fast.run(ctx)
}

func (w *worker) run(ctx context.Context) {
	failures := loop.Failures{Log: w.deps.Logger, Action: "commit the verdicts of filters"}
	for ctx.Err() == nil {
		changed := w.deps.Machine.Changed()
		more, err := w.round(ctx)
		failures.Note(ctx, err)
		switch {
		case err != nil || len(w.filters) == 0:
			loop.Sleep(ctx, idlePause)
		case !more:
			loop.Sleep(ctx, roundPause)
			loop.SleepOrWake(ctx, idlePause, changed)
		}
	}
}

// round decides one chunk of events for each emitter. more reports that an emitter advanced but is still behind.
func (w *worker) round(ctx context.Context) (more bool, err error) {
	var verdicts []command.VerdictRange
	for _, group := range w.groups() {
		events, err := readChunk(ctx, w.deps, group)
		for _, f := range group {
			if ctx.Err() != nil {
				return false, ctx.Err()
			}
			f.noteRead(err)
			if len(events) == 0 {
				continue
			}
			v := w.takeTurn(f, events)
			verdicts, more = append(verdicts, v), more || v.Last < f.Last
		}
	}
	for part := range slices.Chunk(verdicts, rangesPerCommand) {
		if err := w.commit(ctx, part); err != nil {
			return false, err
		}
	}
	return more, nil
}

// takeTurn lets one filter decide, and marks it if it is slow.
func (w *worker) takeTurn(f *emitterFilter, events []candidate) command.VerdictRange {
	end := time.Now().Add(w.turn)
	v, failures := f.decide(events, end)
	w.failures.Add(float64(failures))
	if f.Selection.Filter != "" && time.Until(end) <= 0 {
		w.slow.add(f.EmitterRef)
		if !w.takesSlow {
			f.log.Warn("the filter is slow; it now runs apart from the others")
		}
	}
	return v
}

// start identifies an event.
type start struct{ channelIndex, seq uint64 }

// groups updates w.filters, and groups those with work by their first undecided event.
func (w *worker) groups() map[start][]*emitterFilter {
	known, groups := w.filters, map[start][]*emitterFilter{}
	w.filters = make(map[delivery.EmitterRef]*emitterFilter, len(known))
	slow := w.slow.current()
	for _, u := range w.deps.Machine.Undecided(w.deps.NodeID) {
		if _, isSlow := slow[u.EmitterRef]; isSlow != w.takesSlow {
			continue
		}
		f := known[u.EmitterRef]
		if f == nil || !f.Selection.Equal(u.Selection) {
			f = newEmitterFilter(u, w.deps.Logger)
		}
		f.Undecided, w.filters[u.EmitterRef] = u, f
		if at := (start{u.ChannelIndex, u.First}); u.First <= u.Last {
			groups[at] = append(groups[at], f)
		}
	}
	return groups
}

// commit returns once this node has applied the verdicts, so that the next round does not repeat them.
func (w *worker) commit(ctx context.Context, verdicts []command.VerdictRange) error {
	ctx, cancel := context.WithTimeout(ctx, commitTimeout)
	defer cancel()
	result, err := command.Commit[command.PlainResult](ctx, w.deps.Cluster, command.Verdicts{Node: w.deps.NodeID, Items: verdicts})
	if err != nil {
		return err
	}
	if result.Status == command.Malformed { // any other refusal means that this node's state is behind
		return fmt.Errorf("verdicts refused: %v", result.Status)
	}
	for ctx.Err() == nil {
		changed := w.deps.Machine.Changed()
		if !slices.ContainsFunc(verdicts, w.unapplied) {
			return nil
		}
		loop.SleepOrWake(ctx, commitTimeout, changed)
	}
	return ctx.Err()
}

func (w *worker) unapplied(v command.VerdictRange) bool {
	e, ok := w.deps.Machine.Emitter(v.EmitterRef)
	return ok && e.Epoch == v.Epoch && e.DecidedSeq < v.First
}
