package diagnose

import (
	"context"
	"slices"

	"penstock/client/apitype"
)

// MarkReplayed marks the filtered and discarded events that a replay has delivered since. A replay from the log records no
// outcome for each event, so this relies on the attempts that the nodes remember.
func (s *Service) MarkReplayed(ctx context.Context, channelIndex uint64, events []apitype.FoundEvent) {
	var queries []attemptQuery
	var asked []*apitype.DeliverySummary
	for _, e := range events {
		for i, d := range e.Deliveries {
			if !closedUndelivered(d.State) || e.Seq == 0 || len(queries) == maxAttemptQueries {
				continue
			}
			if em, ok := s.deps.Machine.EmitterNamed(channelIndex, d.Emitter); ok {
				queries = append(queries, attemptQuery{Ref: em.EmitterRef, Seq: e.Seq})
				asked = append(asked, &e.Deliveries[i])
			}
		}
	}
	if len(queries) == 0 {
		return
	}

	for i, attempts := range s.attempts(ctx, queries) {
		asked[i].Replayed = deliveredByReplay(attempts)
	}
}

func closedUndelivered(state string) bool { return state == "filtered" || state == "discarded" }

func deliveredByReplay(attempts []apitype.Attempt) bool {
	return slices.ContainsFunc(attempts, func(a apitype.Attempt) bool {
		return a.Replay && a.Result == apitype.AttemptDelivered && a.Deferred == nil
	})
}

// replayOutcome says what the replays among the attempts have achieved, as in "delivered it". It returns "" if none has succeeded.
func replayOutcome(attempts []apitype.Attempt) string {
	if deliveredByReplay(attempts) {
		return "delivered it"
	}

	for _, a := range slices.Backward(attempts) {
		if a.Deferred != nil {
			return "made a copy that was " + a.Deferred.String()
		}
	}
	return ""
}
