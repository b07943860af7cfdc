package routing

import (
	"context"
	"fmt"

	"penstock/event"
	"penstock/internal/cores"
	"penstock/internal/filter"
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
// Any other error is that of filter.Compile.
func (w *Workers) SearchFilter(ctx context.Context, expression string) (*SearchFilter, error) {
	cores.Leave(ctx) // the worker may be busy
	if err := w.slots.Acquire(ctx, searches); err != nil {
		return nil, fmt.Errorf("wait for a filter worker: %w", err)
	}
	defer w.slots.Release(searches)
	defer w.watch(searches)()
	selection := spec.Selection{Filter: expression}
	compiled, err := filter.Compile(selection)
	if err != nil {
		return nil, err
	}
	return &SearchFilter{workers: w, selector: selector{Selection: selection, compiled: compiled}}, nil
}

// Match decides one event. It releases the request's core, because it may wait for the worker. It fails only if ctx
// ends.
func (f *SearchFilter) Match(ctx context.Context, e event.Event) (filter.Result, error) {
	cores.Leave(ctx)
	return f.turn.evaluate(ctx, f.workers, searches, &f.selector, filter.NewInput(e))
}
