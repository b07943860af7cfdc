package owner

import (
	"context"
	"maps"
	"sync"
	"time"

	"penstock/emit"
	"penstock/emit/target"
	"penstock/fsm"
	"penstock/internal/delivery"
	"penstock/internal/expr"
)

// controls holds the control of each emitter that this node runs, or tries to run. It is safe for concurrent use.
type controls struct {
	mu sync.Mutex
	of map[delivery.EmitterRef]control
}

// control has one of run, failed and catchingUp set.
type control struct {
	run        *emit.Control
	target     *target.Target   // of run
	started    *fsm.EmitterInfo // the emitter as the current or failed run knows it
	stopped    <-chan struct{}  // closed once the runner of started has been told to stop
	failed     error            // why the last run ended early, or could not start
	catchingUp time.Time        // since when it waits for its first run
}

func (c *controls) set(ref delivery.EmitterRef, to control) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.of == nil {
		c.of = map[delivery.EmitterRef]control{}
	}
	c.of[ref] = to
	if to.run == nil && to.failed == nil && to.catchingUp.IsZero() {
		delete(c.of, ref)
	}
}

func (c *controls) get(ref delivery.EmitterRef) control {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.of[ref]
}

func (c *controls) has(ref delivery.EmitterRef) bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	_, ok := c.of[ref]
	return ok
}

func (c *controls) all() map[delivery.EmitterRef]control {
	c.mu.Lock()
	defer c.mu.Unlock()
	return maps.Clone(c.of)
}

// slowStart is far above the time that a healthy node needs to catch up.
const slowStart = 30 * time.Second

// statusTimeout keeps an emitter that hangs from using up the time that its node has for the whole report.
const statusTimeout = 500 * time.Millisecond

// Statuses describes the emitters that this node runs, or cannot start. It is safe for concurrent use.
func (r *Runners) Statuses(ctx context.Context) map[delivery.EmitterRef]emit.Status {
	var (
		mu    sync.Mutex
		calls sync.WaitGroup
		all   = map[delivery.EmitterRef]emit.Status{}
	)

	// Ask all emitters at once, so that the timeouts of those that hang don't add up.
	for ref, c := range r.controls.all() {
		calls.Go(func() {
			ctx, cancel := context.WithTimeout(ctx, statusTimeout)
			defer cancel()
			if s, ok := r.status(ctx, c); ok {
				mu.Lock()
				defer mu.Unlock()
				all[ref] = s
			}
		})
	}

	calls.Wait()
	return all
}

// Status is Statuses for one emitter.
func (r *Runners) Status(ctx context.Context, ref delivery.EmitterRef) (emit.Status, bool) {
	return r.status(ctx, r.controls.get(ref))
}

func (r *Runners) status(ctx context.Context, c control) (emit.Status, bool) {
	switch {
	case c.failed != nil:
		return emit.Status{Blocked: "it cannot run: " + c.failed.Error()}, true
	case c.run != nil:
		s, err := c.run.Status(ctx)
		if err != nil {
			return s, false
		}
		if err := r.checkEarlierFilter(c.started); err != nil {
			s.Blocked = err.Error()
		}
		return s, true
	case !c.catchingUp.IsZero() && time.Since(c.catchingUp) > slowStart:
		return emit.Status{Blocked: "it cannot start, because its node does not catch up with the log"}, true
	}
	return emit.Status{}, false
}

// checkEarlierFilter fails if an emitter's next events were accepted under a filter that has since been replaced, and that
// this version cannot compile. The emitter runs, but those events get no verdict.
func (r *Runners) checkEarlierFilter(e *fsm.EmitterInfo) error {
	next := r.deps.Machine.UndecidedOf(e.EmitterRef)
	if next.First > next.Last || next.Selection.Filter == e.Spec.Filter {
		return nil
	}

	if _, err := expr.Compile(next.Selection); err != nil {
		return expr.Unsupported("the earlier filter of its waiting events", err)
	}
	return nil
}

// Control returns an emitter's control, or nil if it does not run on this node in its present epoch. A Run of an earlier
// epoch would respond as if there had been no purge or move task. It is safe for concurrent use.
func (r *Runners) Control(ref delivery.EmitterRef) *emit.Control {
	c := r.controls.get(ref)
	if c.run == nil || moved(r.deps.Machine, ref, c.started.Epoch) {
		return nil
	}
	return c.run
}

// Outdated reports whether an emitter still runs on this node with other settings than those in e. Such a run is about
// to stop, but may have attempts in flight. It is safe for concurrent use.
func (r *Runners) Outdated(e *fsm.EmitterInfo) bool {
	c := r.controls.get(e.EmitterRef)
	return c.run != nil && !sameSettings(*c.started, *e)
}
