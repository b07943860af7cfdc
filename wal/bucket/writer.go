package bucket

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"time"

	"penstock/internal/loop"
)

const (
	// window is the number of log objects that may follow the last durable one. It must never rise, because a
	// successor of an older version would write too few fences.
	window = 4
	// objectBytes is the size at which a log object is full.
	objectBytes = 4 << 20
)

// Writer appends to the log while this process holds it. An unreachable store only delays it. It is safe for
// concurrent use.
type Writer struct {
	bucket  *Bucket
	claimed Head // as of the claim
	cfg     Config

	ctx      context.Context
	stop     context.CancelCauseFunc
	wg       sync.WaitGroup
	wake     chan struct{}
	progress loop.Signal
	head     chan Head // holds the current head, except while a goroutine replaces it

	mu struct {
		sync.Mutex
		last    uint64    // the last index appended
		queue   []*upload // the objects after durable, in order
		sent    int       // of those, the number already closed and on their way
		durable Mark
		beat    time.Time // just before the current head was first sent
	}
}

// upload is a log object before it is durable.
type upload struct {
	segment
	bytes  int
	opened time.Time
	stored bool
}

func newWriter(b *Bucket, h Head, beat time.Time, end Mark, cfg Config) *Writer {
	w := &Writer{bucket: b, claimed: h, cfg: cfg, wake: make(chan struct{}, 1), head: make(chan Head, 1)}
	w.ctx, w.stop = context.WithCancelCause(context.Background())
	w.mu.last = end.Index
	w.mu.durable = end
	w.mu.beat = beat
	w.head <- h

	b.metrics.active.Set(1)
	b.metrics.sawNewObject(h.Epoch)

	w.wg.Go(w.sendLoop)
	w.wg.Go(w.beatLoop)
	return w
}

// Append queues the next entry and keeps its Data. It never waits, so the caller must limit the entries that are
// not durable yet.
func (w *Writer) Append(e Entry) error {
	if err := w.Err(); err != nil {
		return err
	}

	w.mu.Lock()
	defer w.mu.Unlock()

	if e.Index != w.mu.last+1 {
		return fmt.Errorf("append entry %d to the bucket: want entry %d", e.Index, w.mu.last+1)
	}

	// Start a new object if the last one is already being sent, or is full.
	if n := len(w.mu.queue); n == w.mu.sent || w.mu.queue[n-1].bytes >= objectBytes {
		next := segment{cluster: w.claimed.ClusterID, epoch: w.claimed.Epoch, number: w.mu.durable.Number + uint64(n) + 1}
		w.mu.queue = append(w.mu.queue, &upload{segment: next, opened: time.Now()})
	}

	u := w.mu.queue[len(w.mu.queue)-1]
	u.entries = append(u.entries, e)
	u.bytes += e.size()
	w.mu.last = e.Index

	loop.Poke(w.wake)
	return nil
}

// sendLoop starts the uploads. If none has started within Config.Flush, it starts the next one immediately, so that a lone
// request waits for only one PUT.
func (w *Writer) sendLoop() {
	var pause <-chan time.Time
	for {
		if u := w.nextUpload(pause == nil); u != nil {
			pause = time.After(w.cfg.Flush)
			w.wg.Go(func() { w.send(u) })
			continue
		}

		select {
		case <-pause:
			pause = nil
		case <-w.wake:
		case <-w.ctx.Done():
			return
		}
	}
}

// nextUpload closes the next object if it is due or full, and within the window.
func (w *Writer) nextUpload(due bool) *upload {
	w.mu.Lock()
	defer w.mu.Unlock()

	if w.mu.sent == min(window, len(w.mu.queue)) {
		return nil
	}

	u := w.mu.queue[w.mu.sent]
	if !due && u.bytes < objectBytes {
		return nil
	}

	w.mu.sent++
	return u
}

// send uploads one log object and advances the durable mark. A failed upload stops the writer.
func (w *Writer) send(u *upload) {
	_, err := w.bucket.put(w.ctx, logKey(u.number), u.encode(), Absent)
	if errors.Is(err, ErrCondition) {
		err = fmt.Errorf("%w: %s is taken", ErrFenced, logKey(u.number))
	}
	if err != nil {
		w.stop(err)
		return
	}
	w.bucket.metrics.sawNewObject(u.epoch)

	w.mu.Lock()
	defer w.mu.Unlock()
	u.stored = true

	// Advance the durable mark up to the first gap, because a successor would stop reading there.
	for len(w.mu.queue) > 0 && w.mu.queue[0].stored {
		first := w.mu.queue[0]
		w.mu.durable = Mark{Number: first.number, Index: first.entries[len(first.entries)-1].Index}
		w.mu.queue = slices.Delete(w.mu.queue, 0, 1)
		w.mu.sent--
	}

	w.progress.Fire()
	loop.Poke(w.wake)
}

// Durable returns the end of the part of the log that every successor will read.
func (w *Writer) Durable() Mark {
	w.mu.Lock()
	defer w.mu.Unlock()
	return w.mu.durable
}

// WaitDurable waits until the entry at index is durable, the writer has ended, or done is closed. After an error
// the entry may still become part of the log.
func (w *Writer) WaitDurable(index uint64, done <-chan struct{}) error {
	for {
		progress := w.progress.Wait()
		if w.Durable().Index >= index {
			return nil
		}

		select {
		case <-progress:
		case <-w.ctx.Done():
			return w.Err()
		case <-done:
			return fmt.Errorf("entry %d has not reached the bucket in time", index)
		}
	}
}

// Unsynced returns how long the oldest entry has waited to become durable, or 0 if none waits.
func (w *Writer) Unsynced() time.Duration {
	w.mu.Lock()
	defer w.mu.Unlock()

	if len(w.mu.queue) == 0 {
		return 0
	}
	return max(1, time.Since(w.mu.queue[0].opened))
}

// Done is closed when the writer has ended.
func (w *Writer) Done() <-chan struct{} { return w.ctx.Done() }

// Err returns the reason why the writer has ended, such as ErrFenced, or nil.
func (w *Writer) Err() error { return context.Cause(w.ctx) }

// Close abandons all requests. It is idempotent.
func (w *Writer) Close() {
	w.stop(ErrClosed)
	w.wg.Wait()
	w.bucket.metrics.active.Set(0)
}
