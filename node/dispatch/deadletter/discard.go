package deadletter

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"penstock/dlq"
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

// dropBatch limits the number of dead letters in one discard command.
const dropBatch = 500

// draftAge is how long a record may wait for its outcome to be committed. An older one is a leftover of a crash.
// The time is short because the emitter is blocked meanwhile.
const draftAge = time.Minute

// Drop discards the dead letters that the volume must remove (overflow: drop_oldest). If it returns nil, the
// volume may remove all these records. One audit record covers the call, because producers can cause drops and
// must not be able to flood the trail.
//
// A record needs no discard if it is resolved, belongs to another owner, or is a leftover. The delivery of a
// leftover is still pending, and gets a new record when it fails again. If its outcome is committed after all,
// the dead letter can be listed and replayed as usual, and the next owner rebuilds its record.
func (s *Service) Drop(ctx context.Context, drops []dlq.Drop) error {
	var ids []string
	open := map[delivery.EmitterRef][]uint64{}
	for _, d := range drops {
		switch e, ok := s.deps.Machine.Emitter(d.EmitterRef); {
		case !ok || e.Owner != s.deps.NodeID:
		case s.deps.Machine.FindLetter(d.ID).Open:
			open[d.EmitterRef] = append(open[d.EmitterRef], d.Seq)
			ids = append(ids, d.ID)
		case !s.deps.Machine.Resolved(d.EmitterRef, d.Seq) && d.Epoch >= e.Epoch && s.deps.Cluster.Now().Sub(d.At) < draftAge:
			return fmt.Errorf("dead letter %s is not committed yet", d.ID)
		}
	}

	if len(ids) == 0 {
		return nil
	}
	return s.auditedDrop(ctx, "dead_letter."+drops[0].Cause+" reached", ids, open)
}

// DropLetters discards dead letters that fill the log or the memory (overflow: drop_oldest), under one audit record.
func (s *Service) DropLetters(ctx context.Context, cause string, letters []fsm.FailedDelivery) error {
	var ids []string
	open := map[delivery.EmitterRef][]uint64{}
	for _, l := range letters {
		ids = append(ids, l.ID)
		open[l.EmitterRef] = append(open[l.EmitterRef], l.Seq)
	}
	return s.auditedDrop(ctx, cause, ids, open)
}

func (s *Service) auditedDrop(ctx context.Context, cause string, ids []string, open map[delivery.EmitterRef][]uint64) error {
	action := audit.Action{
		Actor:   "node:" + s.deps.NodeID,
		Name:    audit.ActionDrop,
		Reason:  cause + ", overflow is drop_oldest",
		Targets: ids[:min(len(ids), audit.MaxTargets)],
	}

	var err error
	auditErr := s.deps.Audit.Do(ctx, action, func(intent [16]byte) (result, detail string) {
		result, detail, err = s.dropOpen(ctx, intent, open)
		return result, detail
	})
	return errors.Join(auditErr, err)
}

func (s *Service) dropOpen(ctx context.Context, intent [16]byte, open map[delivery.EmitterRef][]uint64) (result, detail string, err error) {
	dropped, replaying := 0, 0
	for ref, seqs := range open {
		slices.Sort(seqs)
		for batch := range slices.Chunk(slices.Compact(seqs), dropBatch) {
			states, err := proposeLetters(ctx, s.deps.Cluster, command.Discard{EmitterRef: ref, Intent: intent, Seqs: batch})
			if err != nil {
				return fsm.AuditUnknown, fmt.Sprintf("%d discarded, then: %v", dropped, err), err
			}
			for _, st := range states {
				if st == delivery.LetterInProgress {
					replaying++
				} else {
					dropped++
				}
			}
		}
	}

	if replaying > 0 {
		return fsm.AuditFailure, fmt.Sprintf("%d discarded, %d in a replay", dropped, replaying), errors.New("dead letters are being replayed")
	}
	return fsm.AuditSuccess, fmt.Sprintf("%d discarded", dropped), nil
}
