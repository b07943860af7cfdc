package replay

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"
	"time"

	"penstock/delivery"
	"penstock/emit"
	"penstock/fsm"
	"penstock/fsm/command"
)

// ReplayOptions are those of a replay.
type ReplayOptions struct {
	Force  bool   // poison too
	DryRun bool   // attempts nothing, and needs no intent
	To     string // another emitter of the same channel
}

// stated is the reason as the audit trail has it: with what makes this replay another act than a plain one.
func (o ReplayOptions) stated(reason string) string {
	if o.Force {
		reason = "forced: " + reason
	}
	if o.To != "" {
		reason = "to emitter " + o.To + ": " + reason
	}
	return reason[:min(len(reason), maxReason)]
}

// Answer is what an act came to, id by id.
type Answer struct {
	Intent   [16]byte
	Statuses []emit.ReplayStatus
	Counts   map[emit.ReplayState]int
}

// discarded is the state of an id that Discard gave up.
const discarded emit.ReplayState = "discarded"

// Replay replays dead letters wherever their owners are, under one committed intent. ErrNoIntent means that nothing was dispatched. When none of
// them is there to be sent, there is no intent either.
func (s *Service) Replay(ctx context.Context, act Act, o ReplayOptions) (a Answer, err error) {
	groups, statuses, err := s.group(ctx, act.Targets)
	if err != nil {
		return a, err
	}
	s.keepPaused(groups, statuses)
	if o.DryRun || len(groups) == 0 {
		return s.replay(ctx, act.Targets, groups, statuses, o, a)
	}
	act.Reason = o.stated(act.Reason)
	none := s.audited(ctx, act, func(intent [16]byte) (result, detail string) {
		a.Intent = intent
		a, err = s.replay(ctx, act.Targets, groups, statuses, o, a)
		return a.result(err)
	})
	return a, errors.Join(none, err)
}

func (s *Service) replay(ctx context.Context, ids []string, groups map[ownedBy][]string, statuses map[string]emit.ReplayStatus, o ReplayOptions, a Answer) (Answer, error) {
	var all sync.WaitGroup
	var mu sync.Mutex
	for owner, g := range groups {
		q := request{
			ChannelIndex: owner.place.ChannelIndex, EmitterIndex: owner.place.EmitterIndex, Intent: a.Intent[:], IDs: g, Force: o.Force,
			DryRun: o.DryRun, To: o.To, Within: within(ctx),
		}
		all.Go(func() {
			got := s.askOwner(ctx, owner.node, q)
			mu.Lock()
			defer mu.Unlock()
			for _, st := range got {
				statuses[st.ID] = st
			}
		})
	}
	all.Wait()
	if err := a.fill(ids, statuses); err != nil {
		return a, fmt.Errorf("replay: %w", err)
	}
	return a, nil
}

// within is the time an owner may take so that its answer still reaches us.
func within(ctx context.Context) time.Duration {
	at, ok := ctx.Deadline()
	if !ok {
		return maxWithin
	}
	return max(time.Until(at)*9/10, time.Millisecond)
}

type ownedBy struct {
	node  string
	place delivery.EmitterRef
}

// group sorts the ids by the owner of their emitter, and answers those that are no open dead letters: as of a linearizable read, since what the
// operator saw on another node must be known here, too.
func (s *Service) group(ctx context.Context, ids []string) (groups map[ownedBy][]string, statuses map[string]emit.ReplayStatus, err error) {
	if err := s.catchUp(ctx); err != nil {
		return nil, nil, err
	}
	groups, statuses = map[ownedBy][]string{}, map[string]emit.ReplayStatus{}
	for _, id := range ids {
		if _, seen := statuses[id]; seen {
			continue
		}
		switch f := s.deps.Machine.FindLetter(id); {
		case f.Closed:
			statuses[id] = emit.ReplayStatus{ID: id, State: emit.ReplayResolved, Detail: f.Result.String()}
		case !f.Open:
			statuses[id] = emit.ReplayStatus{ID: id, State: emit.ReplayNotFound}
		default:
			statuses[id] = emit.ReplayStatus{ID: id, State: emit.ReplayUnknown, Detail: "no result in time; look the id up"}
			at := f.Letter.EmitterRef
			e, _ := s.deps.Machine.Emitter(at)
			key := ownedBy{e.Owner, at}
			groups[key] = append(groups[key], id)
		}
	}
	return groups, statuses, nil
}

// keepPaused answers for the letters of paused emitters: a pause stops every attempt, and an operator who asks for a replay
// meanwhile is told so. A discard is no attempt.
func (s *Service) keepPaused(groups map[ownedBy][]string, statuses map[string]emit.ReplayStatus) {
	for at, ids := range groups {
		paused := s.pausedOf(fsm.EmitterInfo{EmitterRef: at.place})
		if paused == "" {
			continue
		}
		for _, id := range ids {
			statuses[id] = emit.ReplayStatus{ID: id, State: emit.ReplayForbidden, Detail: emit.PausedDetail(paused)}
		}
		delete(groups, at)
	}
}

// fill makes the statuses in the order of the ids, and checks that they add up (K20).
func (a *Answer) fill(ids []string, statuses map[string]emit.ReplayStatus) error {
	for _, id := range ids {
		a.Statuses = append(a.Statuses, statuses[id])
	}
	a.Counts = map[emit.ReplayState]int{}
	for i, st := range a.Statuses {
		if st.ID != ids[i] || st.State == "" {
			return errors.New("an id has no status")
		}
		a.Counts[st.State]++
	}
	return nil
}

// result is the outcome for the audit trail. What was resolved before is no failure: nothing is left to be done.
func (a *Answer) result(err error) (result, detail string) {
	switch {
	case err != nil:
		return fsm.AuditUnknown, err.Error()
	case a.Counts[emit.ReplayUnknown] > 0:
		return fsm.AuditUnknown, a.text()
	case a.Counts[emit.ReplayDelivered]+a.Counts[discarded]+a.Counts[emit.ReplayResolved] == len(a.Statuses):
		return fsm.AuditSuccess, a.text()
	}
	return fsm.AuditFailure, a.text()
}

func (a *Answer) text() string {
	var parts []string
	for state, n := range a.Counts {
		parts = append(parts, fmt.Sprintf("%d %s", n, state))
	}
	slices.Sort(parts)
	return strings.Join(parts, ", ")
}

// Discard gives up dead letters and poison, under one committed intent. ErrNoIntent means that nothing was discarded. When none of them is there,
// there is no intent either.
func (s *Service) Discard(ctx context.Context, act Act) (a Answer, err error) {
	groups, statuses, err := s.group(ctx, act.Targets)
	if err != nil {
		return a, err
	}
	if len(groups) == 0 {
		return a, a.fill(act.Targets, statuses)
	}
	none := s.audited(ctx, act, func(intent [16]byte) (result, detail string) {
		a.Intent = intent
		for owner, ids := range groups {
			for id, st := range s.discard(ctx, intent, owner.place, ids) {
				statuses[id] = st
			}
		}
		if err = a.fill(act.Targets, statuses); err != nil {
			err = fmt.Errorf("discard: %w", err)
		}
		return a.result(err)
	})
	return a, errors.Join(none, err)
}

func (s *Service) discard(ctx context.Context, intent [16]byte, at delivery.EmitterRef, ids []string) map[string]emit.ReplayStatus {
	out := map[string]emit.ReplayStatus{}
	bySeq := map[uint64]string{}
	var seqs []uint64
	for _, id := range ids {
		if f := s.deps.Machine.FindLetter(id); f.Open {
			bySeq[f.Letter.Seq] = id
			seqs = append(seqs, f.Letter.Seq)
		} else {
			out[id] = emit.ReplayStatus{ID: id, State: emit.ReplayResolved}
		}
	}
	slices.Sort(seqs)
	seqs = slices.Compact(seqs)
	states, err := proposeLetters(ctx, s.deps.Cluster, command.Discard{
		EmitterRef: at, Intent: intent, Seqs: seqs,
	})
	for i, seq := range seqs {
		st := emit.ReplayStatus{ID: bySeq[seq], State: emit.ReplayUnknown}
		switch {
		case err != nil:
			st.Detail = err.Error()
		case states[i] == delivery.LetterOpen:
			st.State = discarded
		case states[i] == delivery.LetterInProgress:
			st.State = emit.ReplayInProgress
		case states[i] == delivery.LetterResolved:
			st.State = emit.ReplayResolved
		default:
			st.State = emit.ReplayNotFound
		}
		out[st.ID] = st
	}
	return out
}
