package routing

import (
	"context"
	"fmt"

	"penstock/event"
	"penstock/internal/expr"
	"penstock/internal/limit/cores"
	"penstock/internal/spec"
)

// searches takes the place of a channel's name for all searches of a node, and no channel can have it. So searches
// hold at most one worker together, and never the turn of the channel that they read.
const searches = "(searches)"

// SearchFilter is the expression of one search. It is not safe for concurrent use.
type SearchFilter struct {
	workers  *Workers
	selector selector
	turn     heldTurn
}

// SearchFilter compiles an expression on the worker of the searches. The error is semaphore.ErrNoSlot if ctx ends first.
// Any other error is that of expr.Compile.
func (w *Workers) SearchFilter(ctx context.Context, expression string) (*SearchFilter, error) {
	// Release the core, because we may have to wait for the worker.
	cores.Leave(ctx)
	if err := w.slots.Acquire(ctx, searches); err != nil {
		return nil, fmt.Errorf("wait for a filter worker: %w", err)
	}
	defer w.slots.Release(searches)
	defer w.watch(searches)()

	selection := spec.Selection{Filter: expression}
	compiled, err := expr.Compile(selection)
	if err != nil {
		return nil, err
	}
	return &SearchFilter{workers: w, selector: selector{Selection: selection, compiled: compiled}}, nil
}

// Match decides one event. It releases the request's core, because it may wait for the worker. It fails only if ctx
// ends. A search drops nothing, so it takes an event of another shape for one that doesn't match.
func (f *SearchFilter) Match(ctx context.Context, e event.Event) (expr.Result, error) {
	cores.Leave(ctx)
	return f.turn.evaluate(ctx, f.workers, searches, &f.selector, expr.NewInput(e).Lenient(true))
}
