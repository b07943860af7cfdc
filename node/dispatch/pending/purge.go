package pending

import (
	"context"
	"errors"
	"fmt"
	"time"

	"penstock/cluster/peer"
	"penstock/fsm"
	"penstock/fsm/command"
	"penstock/internal/loop"
	"penstock/internal/spec"
)

// A purge with a selection differs from a cancellation in that its events may be due. So nothing must be sent while they are
// chosen, which takes a pause. A batch that may be on its way is discarded whole or not at all, but a parked one may lose events (I6).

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

	// LeftParked counts the events that stay in the parked batches which have lost others.
	LeftParked uint64 `json:"left_parked,omitempty"`
	// Named has the first discarded events, if the selection names events.
	Named []NamedEvent `json:"named,omitempty"`
}

// NamedEvent is an event that a purge discards.
type NamedEvent struct {
	Seq uint64 `json:"seq"`
	ID  string `json:"id"`
}

// maxNamed limits PurgeResult.Named.
const maxNamed = 500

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

		counts := command.PurgeCounts{Discarded: uint64(len(chosen.seqs))}
		if !p.DryRun && counts.Discarded > 0 {
			if counts, err = p.commit(ctx, chosen); err != nil {
				return out, err
			}
		}
		out.Discarded += counts.Discarded
		out.Kept += counts.Kept + chosen.kept
		out.LeftParked += chosen.leftParked
		out.Named = append(out.Named, chosen.named[:min(len(chosen.named), maxNamed-len(out.Named))]...)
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
	channel  spec.Channel
	sentUpTo uint64
	held     *lanes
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
	ch, _ := s.deps.Machine.ChannelByIndex(e.ChannelIndex)
	p := &purgeStep{Service: s, Bulk: q, emitter: e, channel: ch.Spec, sentUpTo: sentUpTo, held: s.held.of(e), stopAt: stopAt}

	// Only closed batches get verdicts and outcomes.
	if q.Last > e.CutSeq && !q.DryRun {
		if _, err := p.commit(ctx, purgeChoice{}); err != nil {
			return nil, err
		}
	}

	// The last outcomes of the emitter, and the command above, may not be applied here yet.
	if _, err := s.deps.Cluster.ReadIndex(ctx); err != nil {
		return nil, fmt.Errorf("catch up with the log: %w", err)
	}
	return p, s.awaitVerdicts(ctx, q.Ref, p.batchAt(q.Last).Last)
}

// commit discards the chosen events, and counts those that were still unfinished. It also closes the batch of the step's last event.
func (p *purgeStep) commit(ctx context.Context, chosen purgeChoice) (none command.PurgeCounts, _ error) {
	purge := command.PurgeEvents{
		EmitterRef:     p.Ref,
		Last:           p.Last,
		PurgeSelection: command.PurgeSelection{PausedAt: p.emitter.PausedAt, Seqs: chosen.seqs},
		Letters:        p.Selection.NamesEvents(),
		Heads:          chosen.heads,
		LeftOut:        chosen.leftOut,
	}

	var proposal command.Command = purge
	if !p.deps.Machine.PurgesEvents() {
		proposal = purge.Purge()
	}
	result, err := command.Commit[command.PlainResult](ctx, p.deps.Cluster, proposal)

	switch {
	case err != nil:
		return none, fmt.Errorf("commit the purge: %w", err)
	case result.Status == command.Malformed:
		return none, fmt.Errorf("a purge with a selection reaches only %d events beyond the oldest pending one", fsm.Window)
	case result.Status != command.OK:
		return none, errors.New("the emitter was resumed or removed during the purge")
	}
	return command.PurgeCountsOf(result), nil
}
