package replay

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"penstock/delivery"
	"penstock/dlq"
	"penstock/fsm"
	"penstock/fsm/command"
)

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
	act := Act{Actor: "node:" + s.deps.NodeID, Action: "dlq.drop", Reason: "dead_letter." + list[0].Cause + " reached, overflow is drop_oldest"}
	var seqs []uint64
	for _, d := range list {
		act.Targets = append(act.Targets, d.ID)
		seqs = append(seqs, d.Seq)
	}
	id, err := s.audit.intend(ctx, act)
	if err != nil {
		return err
	}
	states, err := proposeLetters(ctx, s.deps.Cluster, command.Discard{
		EmitterRef: at, Intent: id, Seqs: slices.Compact(seqs),
	})
	if err != nil {
		s.audit.conclude(ctx, id, fsm.AuditUnknown, err.Error())
		return err
	}
	replayed := 0
	for _, st := range states {
		if st == delivery.LetterInProgress {
			replayed++
		}
	}
	if replayed > 0 { // the others are gone
		s.audit.conclude(ctx, id, fsm.AuditFailure, fmt.Sprintf("%d discarded, %d in a replay", len(states)-replayed, replayed))
		return errors.New("dead letters are being replayed")
	}
	s.audit.conclude(ctx, id, fsm.AuditSuccess, fmt.Sprintf("%d discarded", len(states)))
	return nil
}
