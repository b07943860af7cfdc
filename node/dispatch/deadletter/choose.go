package deadletter

import (
	"context"
	"fmt"

	"penstock/emit"
	"penstock/event"
	"penstock/internal/delivery"
)

// chooser returns emit.ReplayDeps.Choose for the dead letters of one emitter, on their way to the same or another.
func (s *Service) chooser(from, to delivery.EmitterRef) func(context.Context, []emit.OpenLetter) ([]emit.Choice, error) {
	return func(ctx context.Context, letters []emit.OpenLetter) ([]emit.Choice, error) {
		gate, choices := s.deps.Filters.Gate(s.deps.Machine, to), make([]emit.Choice, len(letters))
		for i, l := range letters {
			d, ok := s.deps.Machine.DeadLetterOf(from, l.Seq)
			if !ok {
				return nil, fmt.Errorf("dead letter %s was resolved meanwhile", l.ID)
			}
			e, envelope, err := eventAt(s.deps.Reader, d.ChannelIndex, d.Position)
			if err == nil {
				choices[i], err = gate.Letter(ctx, &d, e, envelope.Flags&event.FlagPoison != 0)
			}
			if err != nil {
				return nil, fmt.Errorf("dead letter %s: %w", l.ID, err)
			}
		}
		return choices, nil
	}
}
