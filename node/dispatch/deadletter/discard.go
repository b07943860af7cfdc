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

// These are the states of an id that Discard has given up, or would give up in place of a dry run.
const (
	discarded    emit.ReplayState = "discarded"
	wouldDiscard emit.ReplayState = "would_discard"
)

// Discard gives up the dead letters with these ids. The notes on Replay apply here too.
func (s *Service) Discard(ctx context.Context, action audit.Action, ids []string, dryRun bool) (res Result, err error) {
	groups, statuses := s.group(ids)
	res.Batches = s.stuckBatches(ids)
	if dryRun {
		s.planDiscard(groups, statuses)
	}
	if dryRun || len(groups) == 0 {
		err = res.fill(ids, statuses)
		return res, err
	}

	auditErr := s.deps.Audit.Do(ctx, action, func(intent [16]byte) (result, detail string) {
		res.Intent = intent
		for owner, group := range groups {
			for id, st := range s.discard(ctx, intent, owner.place, group) {
				statuses[id] = st
			}
		}

		if err = res.fill(ids, statuses); err != nil {
			err = fmt.Errorf("discard: %w", err)
		}
		return res.outcome(err)
	})
	return res, errors.Join(auditErr, err)
}

// planDiscard gives the ids of the groups the statuses of a dry run.
func (s *Service) planDiscard(groups map[ownedBy][]string, statuses map[string]emit.ReplayStatus) {
	for _, group := range groups {
		for _, id := range group {
			st := emit.ReplayStatus{ID: id, State: wouldDiscard}
			if s.Find(id).Letter.Claimed {
				st.State = emit.ReplayInProgress
			}
			statuses[id] = st
		}
	}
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
