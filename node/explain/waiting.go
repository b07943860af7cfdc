package explain

import (
	"context"
	"fmt"
	"time"

	"penstock/client/apitype"
	"penstock/emit"
	"penstock/fsm"
	"penstock/internal/limit/cores"
	"penstock/internal/untrusted"
	"penstock/node/dispatch/deadletter"
	"penstock/node/storage/logread"
)

// askOwnersTimeout limits the wait for all owners of one event's deliveries.
const askOwnersTimeout = 2 * time.Second

// askOwners adds the owner's view of each dead letter and parked event, and of each pending delivery whose emitter should be running.
func (s *Service) askOwners(ctx context.Context, q Query, f found, deliveries []apitype.Delivery) {
	ctx, cancel := context.WithTimeout(ctx, askOwnersTimeout)
	defer cancel()

	for i := range deliveries {
		d := &deliveries[i]
		switch em, ok := s.machine.EmitterNamed(f.channel.Index, d.Emitter); {
		case !ok || em.Owner == "":
		case d.State == fsm.StateDead || d.State == fsm.StatePoison:
			if letter, ok := s.machine.DeadLetterOf(em.EmitterRef, f.seq); ok {
				s.explainRecord(ctx, q, letter, em, d)
			}
		case d.State == "pending" && d.DelayedID == "":
			if !em.Paused {
				s.explainWaiting(ctx, q, f, em, d)
			}
			if batch, ok := s.machine.StuckAt(em.EmitterRef, f.seq); ok && d.Parked {
				s.explainRecord(ctx, q, batch, em, d)
			}
		}
	}
}

// explainRecord adds the failures in the owner's record of a dead letter or a parked batch.
func (s *Service) explainRecord(ctx context.Context, q Query, letter fsm.FailedDelivery, em fsm.EmitterInfo, d *apitype.Delivery) {
	if ctx.Err() != nil {
		return
	}

	consumer := q.MayConsume(em.Channel)
	var recorded []apitype.Attempt
	for _, a := range s.letters.Attempts(ctx, letter) {
		if !a.FirstFailed.IsZero() {
			d.FirstFailure = em.Calendar.Timestamp(a.FirstFailed.UnixNano())
		}
		d.Rebuilt = d.Rebuilt || a.Rebuilt
		recorded = append(recorded, ownersAttempt(&em, a, consumer))
	}

	// A batch that was parked without a record has its attempts only in the owner's memory.
	if !d.Parked || len(recorded) >= len(d.RecentAttempts) {
		preferOwners(d, recorded)
	}
}

// explainWaiting adds the owner's view of a pending delivery. Without a response from the owner, d keeps the
// explanation from the replicated state.
func (s *Service) explainWaiting(ctx context.Context, q Query, f found, em fsm.EmitterInfo, d *apitype.Delivery) {
	var orderKey uint64
	if it, err := s.reader.At(f.channel.Index, f.pos); err == nil {
		orderKey = s.machine.OrderKeyFor(&em, f.seq, it.Request.Envelope(it.I).OrderKey)
	}

	w, err := s.pending.Inspect(ctx, em.Owner, em.EmitterRef, f.seq, orderKey)
	if err != nil || cores.Step(ctx) != nil {
		return
	}

	consumer := q.MayConsume(em.Channel)
	var remembered []apitype.Attempt
	for _, a := range w.Failures {
		remembered = append(remembered, ownersAttempt(&em, deadletter.AttemptOf(a), consumer))
	}
	preferOwners(d, remembered)

	if b := s.blocker(ctx, em, w.Behind); b != nil {
		b.LastResponse = s.responseToBlocker(ctx, em, w).For(consumer)
		d.WaitsFor = b
		d.Next = fmt.Sprintf("it waits for event %q (%s), because the channel has order: %s", b.EventID, b.Position, em.Order)
	}
	if w.KeyThrottled > 0 {
		d.Next += fmt.Sprintf("; the destination has rate-limited its key for another %s", w.KeyThrottled.Round(100*time.Millisecond))
	}

	switch {
	case w.Blocked != "":
		d.Next += "; but the emitter is blocked, because it cannot write dead letters: " + w.Blocked
	case w.FullOfDelayed:
		d.Next += "; the emitter holds as many delayed events as it can, so it reads no later ones; " +
			"to make room, add --type, --since or --until to this command, which otherwise selects all of them: " +
			"penstock delayed cancel " + em.Channel + "/" + em.Emitter + " --dry-run --reason REASON"
	case w.OutOfCapacity:
		d.Next += "; too many events are waiting for a retry, so the emitter has stopped reading new ones"
	case w.BreakerOpen:
		d.Next += "; the circuit breaker is open, so only probes are sent, and scheduled retries are on hold until one succeeds"
		if w.LastFailure != "" {
			d.Next += "; the emitter's last failure: " + w.LastFailure
		}
	case w.Pace > 0:
		d.Next += fmt.Sprintf("; 429 responses have slowed the emitter to %.0f requests a second", w.Pace)
	}
}

// responseToBlocker returns the last response to the batch that an event waits for. The Run has it unless an earlier one has
// parked the batch.
func (s *Service) responseToBlocker(ctx context.Context, em fsm.EmitterInfo, w emit.Waiting) untrusted.Text {
	batch, _ := s.machine.StuckAt(em.EmitterRef, w.Behind)
	if w.Response.Len() > 0 || batch.State != fsm.StateParked {
		return w.Response
	}

	attempts := s.letters.Attempts(ctx, batch)
	if len(attempts) == 0 {
		return w.Response
	}
	return attempts[len(attempts)-1].Response
}

// blocker describes the batch that starts at first. It returns nil if first is 0, or if the log no longer has the batch.
func (s *Service) blocker(ctx context.Context, em fsm.EmitterInfo, first uint64) *apitype.Blocker {
	if first == 0 {
		return nil
	}

	r, _ := s.machine.Retry(em.EmitterRef, first)
	b := &apitype.Blocker{Attempts: r.Attempts, LastStatus: int(r.Status), LastReason: r.Reason}
	if l, stuck := s.machine.StuckAt(em.EmitterRef, first); stuck {
		first = l.Seq
		b.State = l.State
		b.DeadLetterID = l.ID
		b.StuckEvents = l.StuckEvents
	}

	// Skip the filtered events at the start of the batch, because they block nothing.
	run, _ := s.machine.BatchOf(em.EmitterRef, first)
	for first < run.Last && s.machine.Resolved(em.EmitterRef, first) {
		first++
	}

	applied, _ := s.machine.Applied()
	err := s.reader.Numbered(ctx, em.ChannelIndex, first, applied, nil, func(n logread.Numbered) bool {
		if e, err := n.Request.Event(n.I); err == nil {
			b.EventID, b.Position = e.ID, apitype.Position(n.Position())
		}
		return false
	})
	if err != nil || b.Position.IsZero() {
		return nil
	}
	return b
}
