package deadletter

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"penstock/client/apitype"
	"penstock/fsm"
	"penstock/fsm/command"
	"penstock/internal/delivery"
	"penstock/node/audit"
)

// discardBatch limits the number of dead letters in one discard command.
const discardBatch = 500

// maxDiscarded limits one request, so that a client can show progress.
const maxDiscarded = 20_000

// DiscardPlan lists the dead letters of one emitter that a single request discards.
type DiscardPlan struct {
	// Counts has Selected, LeftParked and Until. Its Remaining counts the events that don't fit into this request.
	Counts apitype.Discarded
	// Unselected counts the events that are not selected, but share a batch with one that is. A plan with any must not be applied.
	Unselected uint64

	emitter delivery.EmitterRef
	letters []plannedLetter // ascending
}

type plannedLetter struct{ seq, events uint64 }

// PlanDiscard finds the newest of the selected letters. s must name one emitter. The newest go first, because the state
// machine moves all later letters for each one that it removes.
func (c *Catalog) PlanDiscard(ctx context.Context, s Selector) (d DiscardPlan, err error) {
	var until int64
	err = c.Select(ctx, s, fsm.LetterCursor{}, func(l *Match) bool {
		// Discarding a parked event sends the later events of its key, so the operator has to name that state.
		if l.State == fsm.StateParked && s.State == "" {
			d.Counts.LeftParked += l.Events()
			return true
		}

		d.emitter = l.EmitterRef
		until = max(until, l.FailedAt())
		d.Counts.Selected += l.Events()
		d.Unselected += max(uint64(l.StuckEvents), l.Events()) - l.Events()
		if l.Claimed {
			d.Counts.InReplay++
		} else {
			d.letters = append(d.letters, plannedLetter{l.Seq, l.Events()})
		}
		return true
	})

	d.Counts.Until = c.deps.Machine.Calendar().Cursor(until)
	later := max(0, len(d.letters)-maxDiscarded)
	d.Counts.Remaining = eventsIn(d.letters[:later])
	d.letters = d.letters[later:]
	return d, err
}

// Heads returns the planned letters and batches, with only their sequence numbers.
func (d *DiscardPlan) Heads() (heads []fsm.FailedDelivery) {
	for _, l := range d.letters {
		heads = append(heads, fsm.FailedDelivery{Seq: l.seq})
	}
	return heads
}

func eventsIn(letters []plannedLetter) (n uint64) {
	for _, l := range letters {
		n += l.events
	}
	return n
}

// ApplyDiscard gives up the letters under one audit intent. It stops early, without an error, when half of ctx's time
// has passed. After an error, the counts still have the parts that were committed. The part that failed counts as remaining,
// although it may have been discarded too if its outcome is unknown.
func (s *Service) ApplyDiscard(ctx context.Context, action audit.Action, selection string, plan DiscardPlan) (out apitype.Discarded, err error) {
	out = plan.Counts
	if len(plan.letters) == 0 {
		return out, nil
	}

	deadline, _ := ctx.Deadline()
	stopAt := time.Now().Add(time.Until(deadline) / 2)
	auditErr := s.deps.Audit.Do(ctx, action, func(intent [16]byte) (result, detail string) {
		rest := plan.letters
		for {
			from := max(0, len(rest)-discardBatch)
			err = s.discardPart(ctx, command.Discard{EmitterRef: plan.emitter, Intent: intent}, rest[from:], &out)
			if err != nil {
				break
			}

			rest = rest[:from]
			if len(rest) == 0 || !time.Now().Before(stopAt) {
				break
			}
		}

		out.Remaining += eventsIn(rest)
		detail = fmt.Sprintf("%d of %d discarded (%s)", out.Discarded, out.Selected, selection)
		if err != nil {
			return fsm.AuditUnknown, detail + ", then: " + err.Error()
		}
		if out.InReplay > 0 {
			return fsm.AuditFailure, fmt.Sprintf("%s, and %d left because they were being replayed", detail, out.InReplay)
		}
		return fsm.AuditSuccess, detail
	})
	return out, errors.Join(auditErr, err)
}

func (s *Service) discardPart(ctx context.Context, c command.Discard, letters []plannedLetter, out *apitype.Discarded) error {
	c.Seqs = slices.Grow(c.Seqs, len(letters))
	for _, l := range letters {
		c.Seqs = append(c.Seqs, l.seq)
	}

	states, err := proposeLetters(ctx, s.deps.Cluster, c)
	for i, state := range states {
		switch state {
		case delivery.LetterOpen:
			out.Discarded += letters[i].events
		case delivery.LetterInProgress:
			out.InReplay += letters[i].events
		}
	}
	return err
}
