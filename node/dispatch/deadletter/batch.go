package deadletter

import (
	"context"
	"slices"

	"penstock/emit/replay"
	"penstock/fsm"
	"penstock/node/storage/logread"
)

// BatchOf returns the dead letters that a replay must send together with d, including d, in ascending order. The
// result may be empty if d has been resolved.
func BatchOf(ctx context.Context, m *fsm.Machine, r *logread.Reader, d *fsm.FailedDelivery) ([]replay.OpenLetter, error) {
	source := replaySource{info: fsm.EmitterInfo{EmitterRef: d.EmitterRef}, machine: m, reader: r}
	l, err := source.letterOf(d)
	if err != nil || !l.Shared {
		return []replay.OpenLetter{l}, err
	}
	return source.Siblings(ctx, l)
}

// Batch stands for the events that an action on one id takes together.
type Batch struct {
	FirstID string // of its first dead letter
	Events  int
}

// stuckBatches returns the batches of the ids that stand for several pending events. Those are replayed and discarded whole.
func (s *Service) stuckBatches(ids []string) map[string]Batch {
	batches := map[string]Batch{}
	for _, id := range ids {
		if f := s.Find(id); f.Open && f.Letter.StuckEvents > 1 {
			batches[id] = Batch{id, f.Letter.StuckEvents}
		}
	}
	return batches
}

// replayBatches returns the batches of the ids that a replay doesn't send alone.
func (s *Service) replayBatches(ctx context.Context, ids []string) map[string]Batch {
	batches := s.stuckBatches(ids)
	for _, id := range ids {
		if _, known := batches[id]; known {
			continue
		}
		f := s.deps.Machine.FindLetter(id)
		if !f.Open {
			continue
		}

		// The owner reports a batch that can't be read, and doesn't send it.
		letters, err := BatchOf(ctx, s.deps.Machine, s.deps.Reader, &f.Letter)
		if err != nil || len(letters) < 2 {
			continue
		}
		for _, l := range letters {
			if slices.Contains(ids, l.ID) {
				batches[l.ID] = Batch{letters[0].ID, len(letters)}
			}
		}
	}
	return batches
}
