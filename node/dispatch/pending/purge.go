package pending

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"time"

	"penstock/cluster/peer"
	"penstock/emit"
	"penstock/fsm"
	"penstock/fsm/command"
	"penstock/internal/loop"
)

// A purge with a selection differs from a cancellation in that its events may be due. So nothing must be sent while they are
// chosen, which takes a pause, and a batch that may have been sent is discarded whole or not at all (I6).

const purgeMethod peer.Method[purgeRequest, PurgeResult] = "emitter.purge"

type purgeRequest struct {
	Bulk
	// Settle asks only for Service.Settle. An owner of 0.3.0 rejects it, and the purge then does without.
	Settle bool `json:"settle,omitempty"`
}

// stopPoll is how often a purge checks whether a paused emitter has stopped.
const stopPoll = 20 * time.Millisecond

// PurgeResult is the result of one step of a purge. In a dry run, it counts what the step would do.
type PurgeResult struct {
	command.PurgeCounts
	// Next is the First of the next step. It is above Last after the final step.
	Next uint64 `json:"next"`
	// InFlight is the result of Service.Settle.
	InFlight uint64 `json:"in_flight,omitempty"`
	// NoVerdicts stands for ErrNoVerdicts between nodes.
	NoVerdicts bool `json:"no_verdicts,omitempty"`
}

// PurgeSelected takes one step of about two seconds in discarding an emitter's selected events. Only a dry run works without
// a pause. It fails while a paused emitter still waits for its attempts. After an error the step can be repeated.
func (s *Service) PurgeSelected(ctx context.Context, e *fsm.EmitterInfo, step Bulk) (PurgeResult, error) {
	step.Ref = e.EmitterRef
	result, err := askOwner(ctx, s, e, purgeMethod, purgeRequest{Bulk: step})
	if result.NoVerdicts {
		return PurgeResult{}, ErrNoVerdicts
	}
	return result, err
}

func (s *Service) purgeHere(ctx context.Context, q purgeRequest) (PurgeResult, error) {
	if q.Settle {
		return s.settleHere(ctx, q.Bulk)
	}

	stopAt := time.Now().Add(min(cancelStepTime, peer.TimeLeft(ctx)/2))
	p, err := s.preparePurge(ctx, q.Bulk, stopAt)
	if errors.Is(err, ErrNoVerdicts) {
		return PurgeResult{NoVerdicts: true}, nil
	}
	if err != nil {
		return PurgeResult{}, err
	}

	// An error would hide what was discarded before it. If its cause lasts, the next step reports it.
	out, err := p.run(ctx)
	if out.Next > q.First {
		return out, nil
	}
	return out, err
}

// run discards events until the step's time is up. After an error, it returns the progress so far.
func (p *purgeStep) run(ctx context.Context) (PurgeResult, error) {
	out := PurgeResult{Next: p.First}
	for {
		chosen, err := p.choose(ctx, out.Next)
		if err != nil {
			return out, err
		}

		discarded := uint64(len(chosen.seqs))
		if !p.DryRun && discarded > 0 {
			if discarded, err = p.commit(ctx, chosen.seqs); err != nil {
				return out, err
			}
		}
		out.Discarded += discarded
		out.Kept += chosen.kept
		out.Next = chosen.next

		if out.Next > p.Last || !time.Now().Before(p.stopAt) {
			return out, nil
		}
	}
}

// purgeStep is one step of a purge on the emitter's owner.
type purgeStep struct {
	*Service
	Bulk
	emitter  *fsm.EmitterInfo
	sentUpTo uint64
	stopAt   time.Time
}

// preparePurge waits until the emitter has stopped, and the contents of its batches are settled.
func (s *Service) preparePurge(ctx context.Context, q Bulk, stopAt time.Time) (*purgeStep, error) {
	e, err := s.owned(ctx, q.Ref)
	if err != nil {
		return nil, err
	}

	// A paused queue keeps running for its workers, so the command fences it instead.
	sentUpTo, running := s.deps.SentUpTo(e)
	for running && e.Paused && e.Spec.Queue == nil {
		if !time.Now().Before(stopAt) || !loop.Sleep(ctx, stopPoll) {
			return nil, errors.New("the paused emitter is still waiting for its last attempts")
		}
		sentUpTo, running = s.deps.SentUpTo(e)
	}
	p := &purgeStep{Service: s, Bulk: q, emitter: e, sentUpTo: sentUpTo, stopAt: stopAt}

	// Only closed batches get verdicts and outcomes.
	if q.Last > e.CutSeq && !q.DryRun {
		if _, err := p.commit(ctx, nil); err != nil {
			return nil, err
		}
	}

	// The last outcomes of the emitter, and the command above, may not be applied here yet.
	if _, err := s.deps.Cluster.ReadIndex(ctx); err != nil {
		return nil, fmt.Errorf("catch up with the log: %w", err)
	}
	return p, s.awaitVerdicts(ctx, q.Ref, p.batchAt(q.Last).Last)
}

// purgeChoice is the result of examining some whole batches.
type purgeChoice struct {
	seqs []uint64 // to discard
	kept uint64
	next uint64 // the first sequence number that was not examined
}

// examinedBatch is what a purge has seen of one batch's pending events.
type examinedBatch struct {
	fsm.Batch
	selected     []uint64
	hasOthers    bool
	lastAccepted int64
}

// choose examines batches, beginning with the one that contains first, until it has enough for one command or its time is up.
func (p *purgeStep) choose(ctx context.Context, first uint64) (purgeChoice, error) {
	chosen := purgeChoice{next: p.Last + 1}

	var batch examinedBatch
	endBatch := func() {
		if len(batch.selected) > 0 && batch.hasOthers && p.mayHaveBeenSent(&batch) {
			chosen.kept += uint64(len(batch.selected))
		} else {
			chosen.seqs = append(chosen.seqs, batch.selected...)
		}
	}

	// Read the batches at both ends in full, because their other events decide too.
	_, err := p.visitPending(ctx, p.emitter, p.batchAt(first).First, p.batchAt(p.Last).Last, func(d *emit.Delivery) bool {
		if d.Seq > batch.Last {
			enough := len(chosen.seqs)+len(batch.selected) >= cancelChunk || !time.Now().Before(p.stopAt)
			if enough && batch.Last != 0 {
				chosen.next = d.Seq
				return false
			}
			endBatch()
			batch = examinedBatch{Batch: p.batchAt(d.Seq), selected: batch.selected[:0]}
		}

		batch.lastAccepted = d.Accepted
		if first <= d.Seq && d.Seq <= p.Last && p.Selection.selects(d) {
			batch.selected = append(batch.selected, d.Seq)
		} else {
			batch.hasOthers = true
		}
		return true
	})
	endBatch()
	return chosen, cmp.Or(err, ctx.Err())
}

// batchAt returns the closed batch that contains seq. An event of the open batch stands alone.
func (p *purgeStep) batchAt(seq uint64) fsm.Batch {
	if batch, closed := p.deps.Machine.BatchOf(p.Ref, seq); closed {
		return batch
	}
	return fsm.Batch{First: seq, Last: seq}
}

func (p *purgeStep) mayHaveBeenSent(batch *examinedBatch) bool {
	if _, tried := p.deps.Machine.Retry(p.Ref, batch.First); tried {
		return true
	}

	// Every owner applies the pause before such a batch exists, and begins no attempt at it after that.
	closedDuringPause := p.emitter.PausedAt != 0 && batch.lastAccepted > p.emitter.PausedAt
	return batch.First <= p.sentUpTo && !closedDuringPause
}

// commit discards the events, and returns how many of them were still pending. It also closes the batch of the step's last event.
func (p *purgeStep) commit(ctx context.Context, seqs []uint64) (uint64, error) {
	result, err := command.Commit[command.PlainResult](ctx, p.deps.Cluster, command.Purge{
		EmitterRef: p.Ref,
		Last:       p.Last,
		Selected:   &command.PurgeSelection{PausedAt: p.emitter.PausedAt, Seqs: seqs},
	})

	switch {
	case err != nil:
		return 0, fmt.Errorf("commit the purge: %w", err)
	case result.Status == command.Malformed:
		return 0, fmt.Errorf("a purge with a selection reaches only %d events beyond the oldest pending one", fsm.Window)
	case result.Status != command.OK:
		return 0, errors.New("the emitter was resumed or removed during the purge")
	}
	return command.PurgeCountsOf(result).Discarded, nil
}
