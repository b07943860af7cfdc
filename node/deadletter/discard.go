package deadletter

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"penstock/delivery"
	"penstock/dlq"
	"penstock/emit"
	"penstock/fsm"
	"penstock/fsm/command"
	"penstock/node/audit"
)

// discarded is the state of an id that Discard gave up.
const discarded emit.ReplayState = "discarded"

// Discard gives up dead letters and poison, under one committed intent. ErrNoIntent means that nothing was discarded. When none of them is there,
// there is no intent either.
func (s *Service) Discard(ctx context.Context, act audit.Act) (a Result, err error) {
	groups, statuses := s.group(act.Targets)
	if len(groups) == 0 {
		return a, a.fill(act.Targets, statuses)
	}
	noIntent := s.deps.Audit.Do(ctx, act, func(intent [16]byte) (result, detail string) {
		a.Intent = intent
		for owner, ids := range groups {
			for id, st := range s.discard(ctx, intent, owner.place, ids) {
				statuses[id] = st
			}
		}
		if err = a.fill(act.Targets, statuses); err != nil {
			err = fmt.Errorf("discard: %w", err)
		}
		return a.outcome(err)
	})
	return a, errors.Join(noIntent, err)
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

// dropBatch bounds the dead letters of one intent.
const dropBatch = 500

// draftAge is how long the outcome of a record may take to be committed, so that the record is more than a leftover: long enough for
// each that is on its way now, short enough for an emitter that is held meanwhile.
const draftAge = time.Minute

// Drop discards what the volume has to give up at its bound (overflow: drop_oldest), each under an audit intent of the node
// itself. What is no longer open, or belongs to another owner, needs no discard. nil means that all of it may go.
//
// Neither does a record whose delivery is still pending, and that nobody is about to make a dead letter of: its process was killed
// between the two. The delivery is in the log and gets its record when it fails again, for which there may be no room before this one
// has gone. Should its outcome be committed after all, the dead letter is open without a record here: it is listed and replayed as any
// other, and has one again with the next owner.
func (s *Service) Drop(ctx context.Context, drops []dlq.Drop) error {
	mine := map[delivery.EmitterRef][]dlq.Drop{}
	for _, d := range drops {
		e, ok := s.deps.Machine.Emitter(d.EmitterRef)
		if !ok || e.Owner != s.deps.NodeID {
			continue
		}
		if s.deps.Machine.FindLetter(d.ID).Open {
			at := d.EmitterRef
			mine[at] = append(mine[at], d)
		} else if !s.deps.Machine.Resolved(d.EmitterRef, d.Seq) && d.Epoch >= e.Epoch && s.deps.Cluster.Now().Sub(d.At) < draftAge {
			return fmt.Errorf("dead letter %s is not committed yet", d.ID)
		}
	}
	for at, list := range mine {
		slices.SortFunc(list, func(a, b dlq.Drop) int { return int(int64(a.Seq) - int64(b.Seq)) })
		for batch := range slices.Chunk(list, dropBatch) {
			if err := s.dropSome(ctx, at, batch); err != nil {
				return err
			}
		}
	}
	return nil
}

func (s *Service) dropSome(ctx context.Context, at delivery.EmitterRef, list []dlq.Drop) error {
	act := audit.Act{Actor: "node:" + s.deps.NodeID, Action: "dlq.drop", Reason: "dead_letter." + list[0].Cause + " reached, overflow is drop_oldest"}
	var seqs []uint64
	for _, d := range list {
		act.Targets = append(act.Targets, d.ID)
		seqs = append(seqs, d.Seq)
	}
	var failed error
	noIntent := s.deps.Audit.Do(ctx, act, func(intent [16]byte) (result, detail string) {
		states, err := proposeLetters(ctx, s.deps.Cluster, command.Discard{
			EmitterRef: at, Intent: intent, Seqs: slices.Compact(seqs),
		})
		if failed = err; err != nil {
			return fsm.AuditUnknown, err.Error()
		}
		replaying := 0
		for _, st := range states {
			if st == delivery.LetterInProgress {
				replaying++
			}
		}
		if replaying > 0 {
			failed = errors.New("dead letters are being replayed")
			return fsm.AuditFailure, fmt.Sprintf("%d discarded, %d in a replay", len(states)-replaying, replaying)
		}
		return fsm.AuditSuccess, fmt.Sprintf("%d discarded", len(states))
	})
	return errors.Join(noIntent, failed)
}
