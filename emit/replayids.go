package emit

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"time"

	"penstock/emit/target"
	"penstock/internal/delivery"
	"penstock/internal/spec"
)

// MaxReplayIDs is the maximum number of ids in one manual replay.
const MaxReplayIDs = 50

// Replay makes one attempt per distinct id and returns a status for each element of ids, in order. If ctx
// ends first, running attempts continue in the background and are reported as unknown. The caller must have
// committed the audit intent named by the claim.
func (r *Replayer) Replay(ctx context.Context, claim Claim, ids []string, dryRun bool) ([]ReplayStatus, error) {
	return r.replayIDs(ctx, r.open, r.ownGroup(target.Manual, claim), ids, dryRun, new(sync.WaitGroup))
}

// ReplayTo is like Replay, but sends to another emitter. If ctx ends first, the running attempts get only the grace
// period. None runs when it returns, so the caller may close the receiver's sink.
func (r *Replayer) ReplayTo(ctx context.Context, to Receiver, claim Claim, ids []string, dryRun bool) ([]ReplayStatus, error) {
	open, stop := context.WithCancel(r.open)
	attempts, cutOff := context.WithCancel(r.attempts)
	defer cutOff()
	deps := r.deps.Deps
	deps.Target = to.Target
	request := replayGroup{Replayer: r, replay: newReplay(attempts, target.Manual, r.cfg.Config, deps), to: to, claim: claim}
	var running sync.WaitGroup
	all, err := r.replayIDs(ctx, open, request, ids, dryRun, &running)
	stop()
	defer time.AfterFunc(r.cfg.graceOf(r.emits), cutOff).Stop()
	running.Wait()
	return all, err
}

// replayIDs gives each batch a copy of request. It waits for their statuses until ctx ends. Attempts start until open
// ends, in goroutines of running.
func (r *Replayer) replayIDs(ctx, open context.Context, request replayGroup, ids []string, dryRun bool, running *sync.WaitGroup) ([]ReplayStatus, error) {
	if len(ids) == 0 || len(ids) > MaxReplayIDs {
		return nil, fmt.Errorf("replay: %d ids, want 1 to %d", len(ids), MaxReplayIDs)
	}
	a := newReplies(ids)
	request.report = a.put
	for _, g := range r.findGroups(ctx, request, ids) {
		switch {
		case dryRun && g.filtered:
			g.all(ReplayWouldFilter, detailFiltered)
		case dryRun:
			g.all(ReplayWould, "")
		default:
			turn := g.replay.Queue(&g.batch)
			running.Go(func() { _ = g.send(open, turn) }) // its statuses have the error
		}
	}
	select {
	case <-a.all:
	case <-ctx.Done():
	}
	return a.inOrder(ids), nil
}

// findGroups returns the groups to replay, in log order. It reports the ids that cannot be replayed.
func (r *Replayer) findGroups(ctx context.Context, request replayGroup, ids []string) (groups []replayGroup) {
	taken := map[string]bool{} // handled already, possibly as siblings
	unread := ""
	var running []replayGroup
	for _, id := range ids {
		if taken[id] {
			continue
		}
		letters, inProgress, err := r.lettersOf(ctx, request, id)
		var found []replayGroup
		if inProgress {
			g := request
			g.letters = letters
			err = g.outline(ctx)
			running = append(running, g)
		} else if len(letters) > 0 {
			found, err = request.choose(ctx, letters)
		}
		for _, l := range append(letters, OpenLetter{ID: id}) {
			taken[l.ID] = true
			if err != nil {
				request.report(ReplayStatus{ID: l.ID, State: ReplayNotDelivered, Detail: "not sent: " + oneLine(err.Error())})
				unread = id
			}
		}
		groups = append(groups, found...)
	}
	if unread != "" && r.cfg.Order != spec.OrderNone {
		for _, g := range groups {
			g.all(ReplayNotDelivered, "not sent: it might overtake dead letter "+unread+", which cannot be read")
		}
		return nil
	}
	slices.SortFunc(groups, func(a, b replayGroup) int { return cmp.Compare(a.letters[0].Seq, b.letters[0].Seq) })
	return r.leaveOutBehindRunning(groups, running)
}

// leaveOutBehindRunning reports and removes the groups that would overtake a requested letter which another replay is sending.
func (r *Replayer) leaveOutBehindRunning(groups, running []replayGroup) []replayGroup {
	return slices.DeleteFunc(groups, func(g replayGroup) bool {
		lanes := LaneKeys(r.cfg.Order, g.batch.Deliveries)
		for _, before := range running {
			shared := slices.ContainsFunc(LaneKeys(r.cfg.Order, before.batch.Deliveries), func(lane uint64) bool { return slices.Contains(lanes, lane) })
			if shared && before.batch.First < g.batch.First {
				g.all(ReplayNotDelivered, fmt.Sprintf("not sent: %v dead letter %s, which is not delivered yet", ErrBehind, before.letters[0].ID))
				running = append(running, g)
				return true
			}
		}
		return false
	})
}

// lettersOf returns the letters to replay for an id. It reports an id that may not be replayed. The state machine checks
// the same for a claim, but a dry run makes no claim.
func (r *Replayer) lettersOf(ctx context.Context, request replayGroup, id string) (_ []OpenLetter, inProgress bool, err error) {
	l, state, err := r.deps.Letters.Find(ctx, id)
	rejection := ReplayStatus{ID: id, State: ReplayForbidden}
	switch {
	case err != nil:
		return nil, false, err
	case state == delivery.LetterInProgress:
		request.report(ReplayStatus{ID: id, State: ReplayInProgress})
		return []OpenLetter{l}, true, nil
	case state != delivery.LetterOpen:
		rejection.State = stateOf(state)
	case r.cfg.Semantics == spec.AtMostOnce:
		rejection.Detail = "an at-most-once channel does not allow replays"
	case l.Poison && !request.claim.Force:
		rejection.Detail = "poison is replayed only with force"
	default:
		all, err := r.together(ctx, l)
		if !errors.Is(err, errResolved) {
			return all, false, err
		}
		rejection.State = ReplayResolved
	}
	request.report(rejection)
	return nil, false, nil
}

var errResolved = errors.New("the dead letter is already resolved")

// together returns the letters to replay with l. A destination that deduplicates by batch id would
// mistake a part for the whole. One that uses webhook-id would treat single events as new.
func (r *Replayer) together(ctx context.Context, l OpenLetter) ([]OpenLetter, error) {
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
