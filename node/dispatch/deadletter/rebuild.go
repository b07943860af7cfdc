package deadletter

import (
	"cmp"
	"context"
	"errors"
	"iter"
	"time"

	"penstock/dlq"
	"penstock/fsm"
	"penstock/internal/delivery"
	"penstock/internal/spec"
	"penstock/node/storage/logread"
)

// records yields the records that the volume lacks for the emitter's open dead letters and parked events.
func (k *VolumeKeeper) records(ctx context.Context, e fsm.EmitterInfo) iter.Seq2[dlq.Record, error] {
	return func(yield func(dlq.Record, error) bool) {
		for d, err := range k.failuresOf(ctx, e) {
			if err != nil {
				yield(dlq.Record{}, err)
				return
			}
			if k.Volume.StateOf(d.ID) == dlq.State(d.State) || k.lost[d.ID] {
				continue
			}

			r, err := rebuiltRecord(k.Reader, &d, e)
			if d.StuckEvents > 1 {
				r.BatchEvents = d.StuckEvents
			}
			if err != nil && !needed(k.Machine, &r) {
				continue // It was resolved meanwhile, so the log no longer has to keep its event.
			}
			if errors.As(err, new(*logread.LostError)) {
				k.Logger.Warn("skipping a dead letter in the rebuild because its event is lost", "id", d.ID, "error", err)
				k.lost[d.ID] = true
				continue
			}
			if !yield(r, err) {
				return
			}
		}
	}
}

// failuresOf yields the emitter's deliveries that should have a record.
func (k *VolumeKeeper) failuresOf(ctx context.Context, e fsm.EmitterInfo) iter.Seq2[fsm.FailedDelivery, error] {
	return func(yield func(fsm.FailedDelivery, error) bool) {
		q := fsm.LetterQuery{Channel: e.Channel, Emitter: e.Emitter}
		for d := range k.Machine.Letters(q) {
			d.Name()
			if d.EmitterRef == e.EmitterRef && !yield(*d, nil) {
				return
			}
		}
		if !k.Machine.RecordsParked() {
			return
		}

		q.State = fsm.StateParked
		var cursor logread.Cursor
		for batch := range k.Machine.Letters(q) {
			events, err := parkedEvents(ctx, k.Machine, k.Reader, batch, &cursor)
			if err != nil && !errors.As(err, new(*logread.LostError)) {
				yield(fsm.FailedDelivery{}, err)
				return
			}
			for _, d := range events {
				if d.EmitterRef == e.EmitterRef && !yield(d, nil) {
					return
				}
			}
		}
	}
}

// parkedEvents describes each pending event of a parked batch, with the id of its record. cursor saves time if the batches
// come in log order.
func parkedEvents(ctx context.Context, m *fsm.Machine, r *logread.Reader, batch *fsm.FailedDelivery, cursor *logread.Cursor) ([]fsm.FailedDelivery, error) {
	whole, _ := m.BatchOf(batch.EmitterRef, batch.Seq)
	if whole.First == whole.Last {
		return []fsm.FailedDelivery{*batch}, nil
	}

	var events []fsm.FailedDelivery
	applied, _ := m.Applied()
	err := r.Numbered(ctx, batch.ChannelIndex, batch.Seq, applied, cursor, func(n logread.Numbered) bool {
		if n.Seq <= whole.Last && !m.Resolved(batch.EmitterRef, n.Seq) {
			d := *batch
			d.Seq, d.Position = n.Seq, n.Position()
			d.ID = m.DeadLetterID(d.EmitterRef, d.Position)
			events = append(events, d)
		}
		return n.Seq < whole.Last
	})
	if err != nil && m.AllResolved(batch.EmitterRef, whole.First, whole.Last) {
		return nil, nil
	}
	return events, err
}

// rebuiltRecord is recordOf with the event from the log. After an error, the record lacks only that event.
func rebuiltRecord(reader *logread.Reader, d *fsm.FailedDelivery, e fsm.EmitterInfo) (dlq.Record, error) {
	r := recordOf(d, e)
	logged, err := Load(reader, d)
	r.Event = logged.Event
	return r, err
}

// recordOf builds a record from the replicated state, which doesn't have the destination's responses.
func recordOf(d *fsm.FailedDelivery, e fsm.EmitterInfo) dlq.Record {
	at := time.Unix(0, d.At).UTC()
	return dlq.Record{
		ID:              d.ID,
		State:           dlq.State(d.State),
		At:              at,
		Channel:         d.Channel,
		Emitter:         d.Emitter,
		EmitterRef:      d.EmitterRef,
		Seq:             d.Seq,
		Position:        d.Position,
		BatchID:         d.BatchID,
		Owner:           e.Owner,
		Epoch:           e.Epoch,
		Class:           d.Class,
		Status:          int(d.Status),
		Cause:           dlq.CauseRebuilt,
		Reason:          d.Reason,
		RedeliveryCount: int(d.Redeliveries),
		AttemptCount:    d.Attempts + d.Redeliveries,
		LastFailedAt:    at,
		Limits:          limitsOf(e.Spec),
	}
}

func limitsOf(e spec.Emitter) delivery.Limits {
	return delivery.Limits{
		TTL:         time.Duration(e.Retry.TTL),
		MaxAttempts: e.Retry.MaxAttempts,
		MaxRetries:  e.DeadLetter.MaxRetries,
	}
}

// NoteReplays adds failed replays to the records of dead letters. It is safe for concurrent use.
func (s *Service) NoteReplays(ctx context.Context, failed []dlq.Change) error {
	return noteReplays(ctx, s.deps.Machine, s.deps.Reader, s.deps.Volume, failed)
}

// noteReplays first rebuilds the records that the volume lacks, as it may just after a move.
func noteReplays(ctx context.Context, m *fsm.Machine, reader *logread.Reader, v *dlq.Volume, failed []dlq.Change) error {
	missing := func(yield func(dlq.Record, error) bool) {
		for _, c := range failed {
			if v.Holds(c.ID) {
				continue
			}

			found := m.FindLetter(c.ID)
			e, exists := m.Emitter(found.Letter.EmitterRef)
			if found.Open && exists && !yield(rebuiltRecord(reader, &found.Letter, e)) {
				return
			}
		}
	}

	_, err := v.Rebuild(ctx, missing, func(r *dlq.Record) bool { return needed(m, r) })
	return cmp.Or(v.NoteReplays(ctx, failed), err)
}
