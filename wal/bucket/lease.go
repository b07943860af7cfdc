package bucket

import (
	"context"
	"time"

	"penstock/internal/loop"
)

// Claimed returns the head with which this writer claimed the log.
func (w *Writer) Claimed() Head { return w.claimed }

// LeaseRemaining returns what is left of the bucket lease: the time for which no other process will claim the log. It is
// negative if one may have done so.
//
// A claim replaces one particular version of the head, which the follower has seen for takeOverAfter. That version
// is no older than our last successful beat. The promise needs clocks that run at about the same rate, so only
// owner leases may rely on it.
func (w *Writer) LeaseRemaining() time.Duration { return takeOverAfter - w.sinceBeat() }

func (w *Writer) sinceBeat() time.Duration {
	w.mu.Lock()
	defer w.mu.Unlock()
	return time.Since(w.mu.beat)
}

// Confirm proves that no other process had claimed the log when the call began. It costs one GET and uses no clock.
func (w *Writer) Confirm(ctx context.Context) error {
	err := w.bucket.stillHeld(ctx, w.claimed)
	if err != nil && ctx.Err() == nil {
		w.stop(err)
	}
	return err
}

func (w *Writer) beatLoop() {
	for loop.Sleep(w.ctx, heartbeatInterval-w.sinceBeat()) {
		_ = w.changeHead(func(*Head) {}) // an error ends the writer
	}
}

// changeHead applies change to the head and writes it to the bucket. A failed or interrupted write stops the writer,
// because the head's version is then unknown.
func (w *Writer) changeHead(change func(*Head)) error {
	var h Head
	select {
	case h = <-w.head:
	case <-w.ctx.Done():
		return w.Err()
	}

	change(&h)
	h.Durable = w.Durable()
	h.Time = w.timeAfter(h.Time)

	began := time.Now()
	h, err := w.bucket.writeHead(w.ctx, h)
	if err != nil {
		w.stop(err)
		return err
	}

	w.bucket.metrics.sawNewObject(h.Epoch)
	w.mu.Lock()
	w.mu.beat = began
	w.mu.Unlock()

	// Keep a released head from being written again, which would disturb the successor's claim.
	if !h.Released {
		w.head <- h
	}
	return nil
}

// timeAfter returns the time for the next head. If Config.Now has none, it continues that of the last head. That head
// may have waited out an outage, and a follower keeps its old time until it gets a newer one.
func (w *Writer) timeAfter(last time.Time) time.Time {
	if now := w.cfg.Now(); !now.IsZero() || last.IsZero() {
		return now.UTC()
	}
	return last.Add(w.sinceBeat())
}

// Release lets a follower take over at once, and closes the writer. The caller must no longer rely on LeaseRemaining.
func (w *Writer) Release(ctx context.Context) error {
	defer w.Close()
	defer context.AfterFunc(ctx, func() { w.stop(ErrClosed) })()
	return w.changeHead(func(h *Head) { h.Released = true })
}
