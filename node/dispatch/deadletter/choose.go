package deadletter

import (
	"cmp"
	"context"
	"fmt"
	"sync/atomic"

	"penstock/emit/replay"
	"penstock/internal/delivery"
	"penstock/node/dispatch/routing"
	"penstock/node/ingest/intake"
)

// chooser returns replay.Deps.Choose for the dead letters of one emitter.
func (s *Service) chooser(ref delivery.EmitterRef) func(context.Context, []replay.OpenLetter) ([]replay.Choice, error) {
	var idle atomic.Pointer[routing.Gate] // keeps its compiled filter between batches
	var checker intake.Checker
	return func(ctx context.Context, letters []replay.OpenLetter) ([]replay.Choice, error) {
		gate := cmp.Or(idle.Swap(nil), s.deps.Filters.Gate(s.deps.Machine, ref))
		defer idle.Store(gate)

		choices := make([]replay.Choice, len(letters))
		for i, l := range letters {
			d, ok := s.deps.Machine.DeadLetterOf(ref, l.Seq)
			if !ok {
				return nil, fmt.Errorf("dead letter %s was resolved meanwhile", l.ID)
			}

			e, err := LoadForReplay(ctx, s.deps.Reader, &checker, s.deps.Machine, &d)
			if err != nil {
				return nil, fmt.Errorf("dead letter %s: %w", l.ID, err)
			}

			choices[i], err = gate.Letter(ctx, &d, e.Event, e.Invalid)
			if err != nil {
				return nil, fmt.Errorf("dead letter %s: %w", l.ID, err)
			}
		}
		return choices, nil
	}
}
