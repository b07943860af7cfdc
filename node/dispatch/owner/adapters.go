package owner

import (
	"context"
	"encoding/hex"
	"errors"
	"fmt"
	"sync/atomic"

	"penstock/dlq"
	"penstock/emit"
	"penstock/fsm"
	"penstock/fsm/command"
	"penstock/internal/delivery"
)

// DeadLetterVolume stores this node's dead-letter records.
type DeadLetterVolume interface {
	// Merge returns once the records are fsynced, file and directory (I8).
	Merge(ctx context.Context, records []dlq.Record) error
	StateOf(id string) dlq.State
	NoteReplays(ctx context.Context, failed []dlq.Change) error
}

// proposer commits an emitter's outcomes.
type proposer struct {
	deps Deps
	info fsm.EmitterInfo
	// overQuota is set while the channel has reached its quota of the rows for failed attempts.
	overQuota atomic.Bool
}

// Propose commits the outcomes that withinQuota allows. It returns emit.ErrStaleEpoch if another owner has taken over.
//
// They are always one command. If a crash could fall between two outcomes of a batch, the next owner would send the rest of
// that batch under the id of the whole (I6).
func (p *proposer) Propose(ctx context.Context, outcomes []emit.Outcome) error {
	outcomes = p.withinQuota(outcomes)
	if len(outcomes) == 0 {
		return nil
	}

	cmd := command.Outcomes{
		EmitterRef: p.info.EmitterRef,
		Epoch:      p.info.Epoch,
		Node:       p.deps.NodeID,
		Outcomes:   make([]command.Outcome, len(outcomes)),
	}
	for i, o := range outcomes {
		cmd.Outcomes[i] = command.Outcome{
			First:       o.First,
			Last:        o.Last,
			Kind:        o.Kind,
			Attempts:    o.Attempts,
			At:          o.At.UnixNano(),
			Class:       o.Class,
			Status:      uint16(o.Status),
			Cause:       o.Cause,
			Reason:      o.Reason,
			Positions:   o.Positions,
			Fingerprint: o.Fingerprint,
		}
		if o.Kind == delivery.Failed {
			cmd.Outcomes[i].Wait = command.Wait{
				RetryAfter: int64(o.RetryAfter),
				Head:       o.Head,
				Parked:     o.Parked,
				Receive:    o.Receive,
				Excused:    o.Excused,
			}
		}
		if len(o.Positions) > 0 {
			if n, err := hex.Decode(cmd.Outcomes[i].Batch[:], []byte(o.BatchID)); err != nil || n != 16 {
				return fmt.Errorf("outcomes: invalid batch id %q", o.BatchID)
			}
		}
	}

	result, err := command.Commit[command.OutcomesResult](ctx, p.deps.Cluster, cmd)
	if err != nil {
		return err
	}

	switch result.Status {
	case command.OK:
		return nil
	case command.StaleEpoch, command.NoSuchEmitter:
		return emit.ErrStaleEpoch
	default:
		return fmt.Errorf("outcomes rejected: %v", result.Status)
	}
}

// volumeWriter writes an emitter's dead letters to this node's volume.
type volumeWriter struct{ deps Deps }

// Write returns once the records are fsynced. It fails while the channel has reached its quota of the volume or of the
// memory.
func (d *volumeWriter) Write(ctx context.Context, letters []emit.DeadLetter) error {
	if len(letters) > 0 && letters[0].Parked {
		return d.writeParked(ctx, letters)
	}

	records := make([]dlq.Record, len(letters))
	for i := range letters {
		records[i] = record(d.deps.Machine, &letters[i])
	}
	return d.deps.Rows.admit(letters, func() error { return d.deps.Dead.Merge(ctx, records) })
}

// writeParked writes the records of newly parked events. The others only get their latest failure, which saves a copy of the
// payload at each retry.
func (d *volumeWriter) writeParked(ctx context.Context, letters []emit.DeadLetter) error {
	var records []dlq.Record
	var failures []dlq.Change
	for i := range letters {
		r := record(d.deps.Machine, &letters[i])
		if d.deps.Dead.StateOf(r.ID) != dlq.Parked {
			records = append(records, r)
			continue
		}

		if n := len(r.Attempts); n > 0 {
			failures = append(failures, dlq.Change{
				ID:           r.ID,
				AttemptCount: r.AttemptCount,
				Attempt:      &r.Attempts[n-1],
				BatchEvents:  r.BatchEvents,
			})
		}
	}
	return errors.Join(d.deps.Dead.Merge(ctx, records), d.deps.Dead.NoteReplays(ctx, failures))
}

// record converts a dead letter for the volume, using the same id as the state machine.
func record(m *fsm.Machine, l *emit.DeadLetter) dlq.Record {
	r := dlq.Record{
		ID:            m.DeadLetterID(l.EmitterRef, l.Position),
		State:         dlq.Dead,
		At:            l.At,
		Channel:       l.Channel,
		Emitter:       l.Emitter,
		EmitterRef:    l.EmitterRef,
		Seq:           l.Seq,
		Position:      l.Position,
		BatchID:       l.BatchID,
		BatchEvents:   l.BatchEvents,
		Owner:         l.Node,
		Epoch:         l.Epoch,
		Class:         l.Class,
		Status:        l.Status,
		Cause:         l.Cause,
		Reason:        l.Reason,
		Limits:        l.Limits,
		Attempts:      l.History,
		AttemptCount:  l.Attempts,
		FirstFailedAt: l.FirstFailed,
		LastFailedAt:  l.LastFailed,
		Event:         l.Event,
	}
	if l.Poison {
		r.State = dlq.Poison
	}
	if l.Parked {
		r.State = dlq.Parked
	}
	return r
}
