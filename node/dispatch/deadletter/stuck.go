package deadletter

import (
	"context"
	"sync"

	"penstock/emit"
	"penstock/fsm"
)

// Find looks up the id of a dead letter or of a stuck batch. A stuck batch counts as open.
func (s *Service) Find(id string) fsm.LetterLookup {
	f := s.deps.Machine.FindLetter(id)
	if !f.Open && !f.Closed {
		f.Letter, f.Open = s.deps.Machine.FindStuck(id)
	}
	return f
}

// retryStuck handles the ids that the Replayer did not find. If one names a stuck batch, the
// emitter's Run makes the attempt, because the event is still pending.
func (s *Service) retryStuck(ctx context.Context, a *owned, q request, statuses []emit.ReplayStatus) {
	var attempts sync.WaitGroup
	defer attempts.Wait()

	for i, st := range statuses {
		if st.State != emit.ReplayNotFound {
			continue
		}
		switch l, stuck := s.deps.Machine.FindStuck(st.ID); {
		case !stuck || l.EmitterRef != a.cfg.EmitterRef:
		case q.DryRun:
			statuses[i].State = emit.ReplayWould
		default:
			attempts.Go(func() {
				statuses[i] = a.deps.Control.Retry(ctx, l.Seq)
				statuses[i].ID = st.ID
			})
		}
	}
}
