package deadletter

import (
	"context"
	"errors"
	"fmt"
	"slices"

	"penstock/emit"
	"penstock/fsm"
	"penstock/fsm/command"
	"penstock/internal/delivery"
	"penstock/node/audit"
)

// discarded is the state of an id that Discard gave up.
const discarded emit.ReplayState = "discarded"

// Discard gives up the dead letters in action.Targets. The notes on Replay apply here too.
func (s *Service) Discard(ctx context.Context, action audit.Action) (res Result, err error) {
	groups, statuses := s.group(action.Targets)
	if len(groups) == 0 {
		return res, res.fill(action.Targets, statuses)
	}

	auditErr := s.deps.Audit.Do(ctx, action, func(intent [16]byte) (result, detail string) {
		res.Intent = intent
		for owner, ids := range groups {
			for id, st := range s.discard(ctx, intent, owner.place, ids) {
				statuses[id] = st
			}
		}

		if err = res.fill(action.Targets, statuses); err != nil {
			err = fmt.Errorf("discard: %w", err)
		}
		return res.outcome(err)
	})
	return res, errors.Join(auditErr, err)
}

// discard proposes to discard the given dead letters of one emitter, and returns the status of each by id.
func (s *Service) discard(ctx context.Context, intent [16]byte, ref delivery.EmitterRef, ids []string) map[string]emit.ReplayStatus {
	out := map[string]emit.ReplayStatus{}
	bySeq := map[uint64]fsm.FailedDelivery{}
	var seqs []uint64
	for _, id := range ids {
		f := s.Find(id)
		if !f.Open {
			out[id] = emit.ReplayStatus{ID: id, State: emit.ReplayResolved}
			continue
		}
		bySeq[f.Letter.Seq] = f.Letter
		seqs = append(seqs, f.Letter.Seq)
	}

	slices.Sort(seqs)
	seqs = slices.Compact(seqs)
	states, err := proposeLetters(ctx, s.deps.Cluster, command.Discard{
		EmitterRef: ref,
		Intent:     intent,
		Seqs:       seqs,
	})

	for i, seq := range seqs {
		st := emit.ReplayStatus{ID: bySeq[seq].ID, State: emit.ReplayUnknown}
		switch {
		case err != nil:
			st.Detail = err.Error()
		case states[i] == delivery.LetterOpen:
			st.State = discarded
			if n := bySeq[seq].StuckEvents; n > 1 {
				st.Detail = fmt.Sprintf("a batch of %d events", n)
			}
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
