package diagnose

import (
	"cmp"
	"context"
	"slices"
	"strings"
	"time"

	"penstock/client/apitype"
	"penstock/cluster/peer"
	"penstock/emit"
	"penstock/emit/target"
	"penstock/event"
	"penstock/fsm"
	"penstock/internal/calendar"
	"penstock/internal/delivery"
)

const (
	// attemptsShown is the most attempts that are shown for one emitter or one delivery.
	attemptsShown = 20

	// maxAttemptQueries is the most deliveries for which one response includes attempts.
	maxAttemptQueries = 256
)

const attemptsMethod peer.Method[[]attemptQuery, [][]target.Attempt] = "emitter.attempts"

// attemptQuery has the arguments of target.Recent.Latest.
type attemptQuery struct {
	Ref delivery.EmitterRef `json:"ref"`
	Seq uint64              `json:"seq,omitempty"`
	// OnlyFailed selects the failed attempts of the whole emitter, and ignores Seq.
	OnlyFailed bool `json:"only_failed,omitempty"`
}

// attemptsHere returns the attempts that this node remembers for each query.
func (s *Service) attemptsHere(_ context.Context, queries []attemptQuery) ([][]target.Attempt, error) {
	var all [][]target.Attempt
	for _, q := range queries[:min(len(queries), maxAttemptQueries)] {
		if q.OnlyFailed {
			all = append(all, s.deps.Attempts.LatestFailures(q.Ref, attemptsShown))
			continue
		}
		all = append(all, s.deps.Attempts.Latest(q.Ref, q.Seq, attemptsShown))
	}
	return all, nil
}

// attempts returns the latest attempts for each query, oldest first. It asks all nodes, because a former owner still
// has those that it has made.
func (s *Service) attempts(ctx context.Context, queries []attemptQuery) [][]apitype.Attempt {
	cal := s.deps.Machine.Calendar()
	all := make([][]apitype.Attempt, len(queries))
	for node, response := range callAll(ctx, s, attemptsMethod, queries) {
		if node == s.deps.NodeID {
			node = s.deps.Name
		}
		for i := range min(len(response), len(all)) {
			for _, a := range slices.Backward(response[i]) {
				all[i] = append(all[i], attemptOf(a, node, cal))
			}
		}
	}

	for i, list := range all {
		slices.SortStableFunc(list, func(a, b apitype.Attempt) int { return cmp.Or(a.At.Compare(b.At), cmp.Compare(a.Node, b.Node)) })
		all[i] = list[max(0, len(list)-attemptsShown):]

		// The times are converted after sorting, because calendar times can go backwards.
		for j, a := range all[i] {
			all[i][j].At = cal.Convert(a.At).Truncate(time.Millisecond)
		}
	}
	return all
}

// attemptOf describes an attempt, and leaves At in the cluster's time.
func attemptOf(a target.Attempt, node string, cal calendar.Calendar) apitype.Attempt {
	out := apitype.Attempt{
		At:       a.At,
		Took:     apitype.Duration(a.Took.Round(100 * time.Microsecond)),
		Node:     node,
		Position: apitype.Position(a.Position),
		Events:   a.Events,
		Replay:   a.Replay,
		Deferred: DeferralOf(a.Deferred, cal),
		Result:   apitype.AttemptDelivered,
		Status:   a.Status,
		Error:    a.Reason,
	}
	if a.Status != 0 {
		out.Content = &apitype.ResponseContent{MediaType: a.MediaType, Bytes: a.Bytes, AtLeast: a.BytesAtLeast}
	}
	if a.Class != delivery.ClassNone {
		out.Result = a.Class.String()
	}
	return out
}

// DeferralOf converts a deferral for the API. It returns nil for nil.
func DeferralOf(d *emit.Deferral, cal calendar.Calendar) *apitype.Deferral {
	if d == nil {
		return nil
	}

	out := &apitype.Deferral{Copy: apitype.Position(d.Copy)}
	if d.Due != 0 {
		out.DueAt = cal.CurrentTime(d.Due)
	}
	return out
}

// RecentAttempts returns the latest attempts of an emitter that the nodes remember, oldest first.
func (s *Service) RecentAttempts(ctx context.Context, e fsm.EmitterInfo, onlyFailed bool) []apitype.Attempt {
	attempts := s.attempts(ctx, []attemptQuery{{Ref: e.EmitterRef, OnlyFailed: onlyFailed}})[0]
	s.nameEvents(ctx, e.ChannelIndex, attempts)
	return attempts
}

// nameEvents adds the type and id of each attempt's first event. They are read from the log instead of being kept with
// the attempt, so they cost a delivery nothing, and disappear when the event expires or is erased.
func (s *Service) nameEvents(ctx context.Context, channelIndex uint64, attempts []apitype.Attempt) {
	ctx, cancel := context.WithTimeout(ctx, responseTimeout)
	defer cancel()

	applied, _ := s.deps.Machine.Applied()

	for i, a := range slices.Backward(attempts) {
		if ctx.Err() != nil {
			return
		}

		// The emitter's owner may be ahead of this node.
		position := event.Position(a.Position)
		if position.Index > applied {
			continue
		}

		item, err := s.deps.Reader.At(channelIndex, position)
		if err != nil {
			continue // The position still identifies the event.
		}
		if e, err := item.Request.Event(item.I); err == nil {
			attempts[i].EventID = strings.Clone(e.ID)
			attempts[i].EventType = strings.Clone(e.Type)
		}
	}
}

// AddAttempts fills in the destination and the recent attempts of each delivery of the events.
func (s *Service) AddAttempts(ctx context.Context, events ...apitype.ExplainedEvent) {
	var queries []attemptQuery
	var asked []*apitype.Delivery
	for _, e := range events {
		ch, _ := s.deps.Machine.Channel(e.Channel)
		for i := range e.Deliveries {
			d := &e.Deliveries[i]
			em, ok := s.deps.Machine.EmitterNamed(ch.Index, d.Emitter)
			if !ok {
				continue
			}

			d.Kind = em.Spec.Kind
			d.Destination = destination(&em.Spec)
			if e.Seq != 0 && len(queries) < maxAttemptQueries {
				queries = append(queries, attemptQuery{Ref: em.EmitterRef, Seq: e.Seq})
				asked = append(asked, d)
			}
		}
	}

	if len(queries) == 0 {
		return
	}

	for i, list := range s.attempts(ctx, queries) {
		asked[i].RecentAttempts = mergeAttempts(list, asked[i].RecentAttempts)
		if outcome := replayOutcome(list); closedUndelivered(asked[i].State) && outcome != "" {
			asked[i].Next = "nothing: a replay " + outcome + ", although the ledger still counts it as " + asked[i].State
		}
	}
}

// mergeAttempts joins two lists that may describe the same attempts, and returns the latest ones, oldest first. Remembered
// attempts come from the memory of the nodes that made them, so they are detailed but don't survive a restart. Recorded
// attempts come from the log and the dead letters, which are durable but say less.
func mergeAttempts(remembered, recorded []apitype.Attempt) []apitype.Attempt {
	all := slices.Clone(remembered)
	for _, r := range recorded {
		// A lease is a worker's receive from a queue, and not a request to a destination. It has no status, so sameResult
		// would mistake it for any failed attempt without one.
		if r.Result == apitype.AttemptLease {
			all = append(all, r)
			continue
		}

		// A recorded attempt bears the time of its end, so it matches the last remembered one with the same result that
		// began by then.
		match := -1
		for i, a := range remembered {
			if sameResult(a, r) && !a.At.After(r.At) {
				match = i
			}
		}

		if match < 0 {
			all = append(all, r)
			continue
		}
		all[match].Response = cmp.Or(r.Response, all[match].Response)
	}

	slices.SortStableFunc(all, func(a, b apitype.Attempt) int { return a.At.Compare(b.At) })
	return all[max(0, len(all)-attemptsShown):]
}

// sameResult compares a remembered attempt with a recorded one. The log has the status only of a failure.
func sameResult(remembered, recorded apitype.Attempt) bool {
	if recorded.Result == apitype.AttemptDelivered {
		return remembered.Result == apitype.AttemptDelivered
	}
	return remembered.Result != apitype.AttemptDelivered && remembered.Status == recorded.Status
}
