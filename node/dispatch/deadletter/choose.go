package deadletter

import (
	"cmp"
	"context"
	"fmt"
	"sync/atomic"

	"penstock/emit"
	"penstock/internal/delivery"
	"penstock/node/dispatch/routing"
)

// chooser returns emit.ReplayDeps.Choose for the dead letters of one emitter, on their way to the same or another.
func (s *Service) chooser(from, to delivery.EmitterRef) func(context.Context, []emit.OpenLetter) ([]emit.Choice, error) {
	var idle atomic.Pointer[routing.Gate] // keeps its compiled filter between batches
	return func(ctx context.Context, letters []emit.OpenLetter) ([]emit.Choice, error) {
		gate, choices := cmp.Or(idle.Swap(nil), s.deps.Filters.Gate(s.deps.Machine, to)), make([]emit.Choice, len(letters))
		defer idle.Store(gate)
		for i, l := range letters {
			d, ok := s.deps.Machine.DeadLetterOf(from, l.Seq)
			if !ok {
				return nil, fmt.Errorf("dead letter %s was resolved meanwhile", l.ID)
			}
			e, err := Load(s.deps.Reader, &d)
			if err == nil {
				choices[i], err = gate.Letter(ctx, &d, e.Event, e.Invalid)
			}
			if err != nil {
				return nil, fmt.Errorf("dead letter %s: %w", l.ID, err)
			}
		}
		return choices, nil
	}
}
