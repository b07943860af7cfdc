package owner

import (
	"context"
	"fmt"
	"time"

	"penstock/emit"
	"penstock/event"
	"penstock/fsm"
	"penstock/internal/delivery"
	"penstock/node/storage/logread"
	"penstock/node/storage/retention"
)

// markForQueues marks the events that are addressed to another emitter, and those that no worker could receive.
func (s *source) markForQueues(b *emit.Batch) {
	for i := range b.Deliveries {
		d := &b.Deliveries[i]
		switch to := d.Event.Addressees(); {
		case to.Excludes(s.emitter.Name):
			d.Foreign = true
			d.Reason = "it is addressed to the emitter " + string(to)
		case s.emitter.Queue != nil && len(d.Event.Data) > emit.MaxQueuedBytes && !d.Poison && !d.Foreign:
			reason := fmt.Sprintf("the data has %d bytes, but a queue carries at most %d", len(d.Event.Data), emit.MaxQueuedBytes)
			if s.holdsKey(b, d) {
				b.Prior.Obstacle.Add(delivery.CauseRequest, reason)
			} else {
				d.Poison = true
				d.Reason = reason
			}
		}
	}
}

func (r *Runners) isQueue(ref delivery.EmitterRef) bool {
	e, _ := r.deps.Machine.Emitter(ref)
	return e.Spec.Queue != nil
}

// queueDeps implements emit.QueueDeps.
type queueDeps struct {
	deps *Deps
	info fsm.EmitterInfo
}

func (q queueDeps) Load(seq uint64, at event.Position) (emit.Batch, error) {
	it, err := q.deps.Reader.At(q.info.ChannelIndex, at)
	if err != nil {
		return emit.Batch{}, err
	}

	one := newDecoder(1)
	one.add(logread.Numbered{Item: it, Seq: seq})
	one.flush()
	return emit.Batch{
		ID:         q.deps.Machine.BatchID(q.info.EmitterRef, at, at),
		First:      seq,
		Last:       seq,
		Deliveries: one.deliveries,
	}, one.err
}

func (q queueDeps) PendingAfter(seq uint64) bool {
	return q.deps.Machine.PendingAfter(q.info.EmitterRef, seq)
}

func (q queueDeps) MayLease() bool {
	own, all := q.deps.Machine.FailureCountsOf(q.info.ChannelIndex)
	return q.deps.Rows == nil || retention.RetryUse(own, all, q.deps.Rows.maxOpen).Fits(1)
}

func (q queueDeps) LastLease() (uint64, time.Time) {
	seq, end := q.deps.Machine.LastLease(q.info.EmitterRef)
	return seq, time.Unix(0, end)
}

// Redrive checks the lease and the epoch, as a send does.
func (q queueDeps) Redrive(ctx context.Context, b *emit.Batch) error {
	if !q.deps.Lease.Valid() || moved(q.deps.Machine, q.info.EmitterRef, q.info.Epoch) {
		return emit.ErrNotServing
	}
	return q.deps.Redrive(ctx, q.info.Spec.Queue, b)
}
