package emit

import (
	"time"

	"penstock/delivery"
)

// unwrittenLetter is a compaction that was given up and whose records are not on disk yet.
type unwrittenLetter struct {
	cs      *compactionState
	kind    delivery.Kind
	outcome Outcome
	cause   string
}

// giveUp queues cs for the volume. Its outcome is proposed only after the records are on disk (I8).
func (r *runner) giveUp(cs *compactionState, kind delivery.Kind, class delivery.Class, cause string, out Outcome) {
	out.Class = class
	if out.Reason == "" {
		out.Reason = cause
	}
	r.letters = append(r.letters, unwrittenLetter{cs: cs, kind: kind, outcome: out, cause: cause})
}

// lettersFull reports whether the queue for the volume is too long to start more attempts.
func (r *runner) lettersFull() bool { return len(r.letters)+len(r.writing) >= max(64, 2*r.sched.slots) }

// flushLetters writes all queued dead letters, unless a write is already running.
func (r *runner) flushLetters(now time.Time) {
	if r.writing != nil || len(r.letters) == 0 || now.Before(r.lettersAt) {
		return
	}
	r.writing, r.letters = r.letters, nil
	var records []DeadLetter
	for i := range r.writing {
		records = r.appendRecords(records, &r.writing[i])
	}
	r.helpers.Go(func() { r.written <- r.deps.DeadLetters.Write(r.writeCtx, records) })
}

func (r *runner) onWritten(err error) {
	letters := r.writing
	r.writing = nil
	if err != nil {
		// Neither delivered nor durably queued: the deliveries stay pending and the emitter is held (K8).
		r.letters = append(letters, r.letters...)
		r.writeErrs++
		r.lettersAt = time.Now().Add(pause(250*time.Millisecond, 5*time.Second, r.writeErrs))
		if !r.held {
			r.held = true
			r.lagAt = time.Time{}
			r.log.Error("dead letters cannot be written, emitter is held", "error", err)
		}
		return
	}
	if r.held {
		r.held = false
		r.lagAt = time.Time{}
		r.log.Info("dead letters can be written again, emitter goes on")
	}
	r.writeErrs, r.lettersAt = 0, time.Time{}
	for _, l := range letters {
		r.resolve(l.cs, l.kind, l.outcome)
	}
}

func (r *runner) appendRecords(records []DeadLetter, l *unwrittenLetter) []DeadLetter {
	for _, d := range l.cs.deliveries {
		records = append(records, DeadLetter{
			Channel: r.cfg.Channel, Emitter: r.cfg.Emitter.Name,
			EmitterRef: r.cfg.EmitterRef,
			Node:       r.cfg.Node, Epoch: r.cfg.Epoch,
			CompactionID: l.cs.id, Seq: d.Seq, Position: d.Position, Event: d.Event,
			Poison: l.kind == delivery.Poison, Class: l.outcome.Class, Status: l.outcome.Status,
			Cause: l.cause, Reason: l.outcome.Reason,
			Attempts: l.cs.attempts, History: l.cs.history,
			FirstFailed: l.cs.firstFailed, LastFailed: l.cs.lastFailed, At: l.outcome.At,
			Limits: delivery.Limits{
				TTL:         time.Duration(r.cfg.Emitter.Retry.TTL),
				MaxAttempts: r.cfg.Emitter.Retry.MaxAttempts,
				MaxRetries:  r.cfg.Emitter.DeadLetter.MaxRetries,
			},
		})
	}
	return records
}
