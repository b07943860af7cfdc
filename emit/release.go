package emit

import (
	"context"
	"errors"
	"time"

	"penstock/emit/target"
	"penstock/internal/delivery"
)

// A replay job doesn't send a parked batch itself, because the batch is still pending. It releases the batch, which makes it due
// in the Run's own schedule. So its lanes, its id, the emitter's rate and the throttle apply as they do to any retry.

// ErrNotWaiting means that a batch can't be released now. The Run may not have read it yet, or may be sending it.
var ErrNotWaiting = errors.New("the emitter is not ready for it")

// releasePoll is how often a released batch is checked for being still wanted.
const releasePoll = 50 * time.Millisecond

// release is a job's request for one attempt at a stuck batch.
type release struct {
	batch *trackedBatch
	sent  chan target.Sent // gets the attempt

	// These restore the batch's wait if the job takes its request back.
	heldAfter  *delivery.Attempt
	due        time.Time
	releasedAt time.Time
}

// Release makes the stuck batch that contains seq due, and returns the result of its next attempt, which may not be committed
// yet. A queue offers the event once more instead, and that counts as a success.
//
// If wanted returns false before the attempt has begun, the batch waits as it did before. An error means that there is no result.
func (c *Control) Release(ctx context.Context, seq uint64, wanted func() bool) (Result, error) {
	request := &release{sent: make(chan target.Sent, 1)}
	offered := make(chan ReplayStatus, 1)
	if !c.inLoop(ctx, func(r *runner) bool { return r.release(seq, request, offered) }) {
		return Result{}, ErrNotWaiting
	}

	poll := time.NewTicker(releasePoll)
	defer poll.Stop()
	for {
		select {
		case sent := <-request.sent:
			if sent.Fate != target.Responded {
				return Result{}, ErrNotWaiting
			}
			return sent.Result, nil
		case status := <-offered:
			return Result{OK: status.State != ReplayNotSent, Class: delivery.ClassPermanent, Reason: status.Detail}, nil
		case <-poll.C:
			if !wanted() && c.inLoop(ctx, func(r *runner) bool { return r.takeBack(request) }) {
				return Result{}, ErrNotWaiting
			}
		case <-c.ended:
			return Result{}, ErrStopping
		case <-ctx.Done():
			return Result{}, ctx.Err()
		}
	}
}

// inLoop returns what f returns in the loop, or false if there is no loop to run it.
func (c *Control) inLoop(ctx context.Context, f func(*runner) bool) bool {
	answer := make(chan bool, 1)
	return c.call(ctx, func(r *runner) { answer <- f(r) }) == nil && <-answer
}

// release reports whether the batch that contains seq was waiting, and so has become due. A queue responds on offered.
func (r *runner) release(seq uint64, request *release, offered chan<- ReplayStatus) bool {
	batch := r.find(seq)
	if r.stuck[batch] == notStuck || r.stop.stopping || !r.mode.withdrawOne(batch) {
		return false
	}

	p, pushes := r.mode.(*push)
	if !pushes {
		batch.operator = offered
		r.mode.retryNow(batch)
		return true
	}

	*request = release{batch: batch, sent: request.sent, heldAfter: batch.pushed.heldAfter, due: batch.due, releasedAt: p.releasedAt}
	batch.pushed.release = request
	batch.pushed.heldAfter = nil
	if !batch.pushed.limited {
		batch.due = time.Time{}
	}
	p.schedule.add(batch, time.Now())
	return true
}

// takeBack ends a request, and reports false if it is too late for that, because its attempt has begun.
func (r *runner) takeBack(request *release) bool {
	batch := request.batch
	if batch == nil { // A queue has made the event ready at once.
		return true
	}
	if batch.pushed.release != request {
		return false
	}
	if batch.phase == phaseFinished {
		return true
	}
	if !r.mode.withdrawOne(batch) {
		return false
	}

	// An operator who has retried the emitter in the meantime wants the attempt anyway.
	p := r.mode.(*push)
	if p.releasedAt.Equal(request.releasedAt) {
		batch.pushed.heldAfter, batch.due = request.heldAfter, request.due
	}
	batch.pushed.release = nil
	p.schedule.add(batch, time.Now())
	return true
}

// endRelease gives an attempt to the job that waits for it, if there is one.
func (batch *trackedBatch) endRelease(sent target.Sent) {
	if request := batch.pushed.release; request != nil {
		request.sent <- sent
		batch.pushed.release = nil
	}
}
