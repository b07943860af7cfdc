package replay

import (
	"context"
	"errors"
	"time"

	"penstock/emit"
	"penstock/internal/delivery"
)

// releaseWait is how long an emitter may fail to take up a parked batch, as it does while an earlier one blocks its key.
const releaseWait = 5 * time.Minute

// Release is Send for a parked batch, which needs no payload. Its attempts are those of the emitter (emit.Control.Release), but
// they follow the order, the rate and the retry budget of the Replay. Reserve is not called.
func (t *Turn) Release(ctx context.Context, s Supplier) error {
	p := t.replay
	var refusedSince time.Time

	return t.send(ctx, s, func() (emit.Result, error) {
		res, err := p.release(ctx, t.batch, s)

		switch {
		case !errors.Is(err, emit.ErrNotWaiting):
			refusedSince = time.Time{}
		case refusedSince.IsZero():
			refusedSince = time.Now()
		case time.Since(refusedSince) > releaseWait:
			return emit.Result{Class: delivery.ClassPermanent, Reason: "not sent: " + err.Error() + "; see penstock explain"}, nil
		}
		return res, err
	})
}

// release is attempt for a parked batch. Its slot bounds the batches that are due when the job is paused.
func (p *Replay) release(ctx context.Context, b *emit.Batch, s Supplier) (emit.Result, error) {
	p.slots.acquire(b.First)
	defer p.slots.release()

	if !p.deps.Lease.Valid() {
		return emit.Result{}, errNoLease
	}
	if err := s.Ready(); err != nil || len(b.Deliveries) == 0 {
		return emit.Result{OK: err == nil}, err
	}
	if err := p.pace(ctx, len(b.Deliveries)); err != nil {
		return emit.Result{}, err
	}

	// The wait for the rate may have been long.
	wanted := func() bool { return ctx.Err() == nil && s.Ready() == nil && len(b.Deliveries) > 0 }
	if !wanted() {
		return emit.Result{}, emit.ErrStopping
	}

	began := time.Now()
	res, err := p.deps.Control.Release(p.attempts, b.Deliveries[0].Seq, wanted)
	if res.OK {
		p.noteSuccess(began)
	}
	return res, err
}
