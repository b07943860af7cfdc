package replay

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"

	"penstock/emit"
	"penstock/emit/target"
	"penstock/internal/delivery"
	"penstock/internal/spec"
)

// MaxIDs is the maximum number of ids in one manual replay.
const MaxIDs = 50

// Replay makes one attempt per distinct id and returns a status for each element of ids, in order. If ctx
// ends first, running attempts continue in the background and are reported as unknown. The caller must have
// committed the audit intent named by the claim.
func (r *Replayer) Replay(ctx context.Context, claim Claim, ids []string, dryRun bool) ([]emit.ReplayStatus, error) {
	if len(ids) == 0 || len(ids) > MaxIDs {
		return nil, fmt.Errorf("replay: %d ids, want 1 to %d", len(ids), MaxIDs)
	}

	statuses := newReplies(ids)
	request := r.newGroup(target.Manual, claim)
	request.report = statuses.put
	for _, g := range r.findGroups(ctx, request, ids) {
		switch {
		case dryRun && g.filtered:
			g.all(emit.ReplayWouldFilter, detailFiltered)
		case dryRun:
			g.all(emit.ReplayWould, "")
		default:
			// Take the turn before starting the goroutine, so that the turns are in log order. The send uses the Replayer's
			// context and not the request's, so that a caller who times out cannot interrupt it.
			turn := g.replay.Queue(&g.batch)
			go func() { _ = g.send(r.open, turn) }() // its statuses have the error
		}
	}

	select {
	case <-statuses.all:
	case <-ctx.Done():
	}
	return statuses.inOrder(ids), nil
}

// findGroups returns the groups to replay, in log order. It reports the ids that cannot be replayed.
func (r *Replayer) findGroups(ctx context.Context, request letterGroup, ids []string) (groups []letterGroup) {
	seen := map[string]bool{} // handled already, possibly as siblings
	unreadableID := ""
	var running []letterGroup

	for _, id := range ids {
		if seen[id] {
			continue
		}

		letters, inProgress, err := r.lettersOf(ctx, request, id)
		var found []letterGroup
		if inProgress {
			g := request
			g.letters = letters
			err = g.buildBatch(ctx)
			running = append(running, g)
		} else if len(letters) > 0 {
			found, err = request.choose(ctx, letters)
		}

		for _, l := range append(letters, OpenLetter{ID: id}) {
			seen[l.ID] = true
			if err != nil {
				request.report(emit.ReplayStatus{ID: l.ID, State: emit.ReplayNotSent, Detail: emit.OneLine(err.Error())})
				unreadableID = id
			}
		}
		groups = append(groups, found...)
	}

	// An unreadable letter could be in any lane, so an ordered channel must not send any of the others.
	if unreadableID != "" && r.cfg.Order != spec.OrderNone {
		for _, g := range groups {
			g.all(emit.ReplayNotSent, "it might overtake dead letter "+unreadableID+", which cannot be read")
		}
		return nil
	}

	slices.SortFunc(groups, func(a, b letterGroup) int { return cmp.Compare(a.letters[0].Seq, b.letters[0].Seq) })
	return r.leaveOutBehindRunning(groups, running)
}

// leaveOutBehindRunning reports and removes the groups that would overtake a requested letter which another replay is sending.
func (r *Replayer) leaveOutBehindRunning(groups, running []letterGroup) []letterGroup {
	return slices.DeleteFunc(groups, func(g letterGroup) bool {
		lanes := emit.LaneKeys(r.cfg.Order, g.batch.Deliveries)
		for _, before := range running {
			beforeLanes := emit.LaneKeys(r.cfg.Order, before.batch.Deliveries)
			shared := slices.ContainsFunc(beforeLanes, func(lane uint64) bool { return slices.Contains(lanes, lane) })
			if shared && before.batch.First < g.batch.First {
				g.all(emit.ReplayNotSent, fmt.Sprintf("%v dead letter %s, which is not delivered yet", ErrBehind, before.letters[0].ID))
				running = append(running, g)
				return true
			}
		}
		return false
	})
}

// lettersOf returns the letters to replay for an id, and whether another replay is already sending it. If the id may not be
// replayed, lettersOf reports its status. The state machine makes the same checks for a claim, but a dry run makes no
// claim.
func (r *Replayer) lettersOf(ctx context.Context, request letterGroup, id string) (_ []OpenLetter, inProgress bool, err error) {
	l, state, err := r.deps.Letters.Find(ctx, id)
	if err != nil {
		return nil, false, err
	}

	rejection := emit.ReplayStatus{ID: id, State: emit.ReplayForbidden}
	switch {
	case state == delivery.LetterInProgress:
		request.report(emit.ReplayStatus{ID: id, State: emit.ReplayInProgress})
		return []OpenLetter{l}, true, nil
	case state != delivery.LetterOpen:
		rejection.State = stateOf(state)
	case r.cfg.Semantics == spec.AtMostOnce:
		rejection.Detail = "an at-most-once channel does not allow replays"
	case l.Poison && !request.claim.Force:
		rejection.Detail = "poison is replayed only with force"
	default:
		all, err := r.withSiblings(ctx, l)
		if !errors.Is(err, errResolved) {
			return all, false, err
		}
		rejection.State = emit.ReplayResolved
	}

	request.report(rejection)
	return nil, false, nil
}

var errResolved = errors.New("the dead letter is already resolved")

// withSiblings returns l and the other open letters of its batch, which must be replayed together. If they were sent in
// parts, a destination that deduplicates by batch id would accept the first part and drop the rest. If they were sent as
// single events, each would have a new webhook-id, and the destination could not recognize a duplicate.
//
// A scheduled replay still leaves out the letters that the destination has rejected (letterGroup.next).
func (r *Replayer) withSiblings(ctx context.Context, l OpenLetter) ([]OpenLetter, error) {
	if !l.Shared {
		return []OpenLetter{l}, nil
	}

	all, err := r.deps.Letters.Siblings(ctx, l)
	if err != nil {
		return nil, fmt.Errorf("its batch cannot be read: %w", err)
	}
	if !slices.ContainsFunc(all, func(x OpenLetter) bool { return x.ID == l.ID }) {
		return nil, errResolved
	}
	return all, nil
}

// replies collects the statuses for one request. The first status for an id wins, and put never blocks.
type replies struct {
	mu      sync.Mutex
	of      map[string]emit.ReplayStatus
	waiting int
	all     chan struct{} // closed when each id has its status
}

func newReplies(ids []string) *replies {
	a := &replies{of: map[string]emit.ReplayStatus{}, all: make(chan struct{})}
	for _, id := range ids {
		a.of[id] = emit.ReplayStatus{}
	}
	a.waiting = len(a.of)
	return a
}

// put records a status. It ignores siblings that were not requested.
func (a *replies) put(s emit.ReplayStatus) {
	a.mu.Lock()
	defer a.mu.Unlock()
	if have, asked := a.of[s.ID]; !asked || have.ID != "" {
		return
	}

	a.of[s.ID] = s
	a.waiting--
	if a.waiting == 0 {
		close(a.all)
	}
}

func (a *replies) inOrder(ids []string) []emit.ReplayStatus {
	a.mu.Lock()
	defer a.mu.Unlock()

	out := make([]emit.ReplayStatus, len(ids))
	for i, id := range ids {
		out[i] = a.of[id]
		if out[i].ID == "" {
			out[i] = emit.ReplayStatus{ID: id, State: emit.ReplayUnknown, Detail: "timed out; look up the id for the result"}
		}
	}
	return out
}

func stateOf(s delivery.LetterState) emit.ReplayState {
	switch s {
	case delivery.LetterResolved:
		return emit.ReplayResolved
	case delivery.LetterInProgress:
		return emit.ReplayInProgress
	case delivery.LetterForbidden, delivery.LetterExhausted:
		return emit.ReplayForbidden
	}
	return emit.ReplayNotFound
}
