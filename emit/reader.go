package emit

import (
	"context"
	"errors"
	"log/slog"
	"time"

	"penstock/internal/loop"
)

// reader reads batches from the Source: ahead in log order, one at a time, and again after they were dropped from
// memory. The loop goroutine calls its methods, except reload.
type reader struct {
	source  Source
	log     *slog.Logger
	ctx     context.Context
	cancel  context.CancelFunc
	running *loop.Workers
	done    chan *readDone // buffers one read ahead and one from the spill
	dueDone chan dueRead

	after     uint64 // the last sequence number that the loop has taken
	busy      bool
	next      readDone // the goroutine owns it while busy is set; copies would outgrow its initial stack
	notBefore time.Time
	failures  int // in a row
}

type readDone struct {
	c        Batch
	err      error
	spillKey uint64 // set when a spilled batch is read again
}

// newReader returns a reader that stops reading when ctx ends.
func newReader(ctx context.Context, source Source, log *slog.Logger) *reader {
	r := &reader{
		source:  source,
		log:     log,
		running: loop.NewWorkers(1),
		done:    make(chan *readDone, 2),
		dueDone: make(chan dueRead, 1),
	}
	r.ctx, r.cancel = context.WithCancel(ctx)
	return r
}

// close cancels the reads and waits for them.
func (r *reader) close() {
	r.cancel()
	r.running.Close()
}

func (r *reader) stopped() bool { return r.ctx.Err() != nil }

// ready reports whether readNext may be called.
func (r *reader) ready(now time.Time) bool { return !r.busy && !now.Before(r.notBefore) }

// readNext starts to read the next batch. It reads the same batch again until the loop calls advance, so the loop can drop
// one that it has no use for yet.
func (r *reader) readNext() {
	r.busy = true
	after := r.after
	r.running.Go(func() {
		r.next.c, r.next.err = r.source.Next(r.ctx, after)
		r.done <- &r.next
	})
}

// take ends readNext, and returns its batch unless it failed or the reader has stopped.
func (r *reader) take() (c Batch, ok bool) {
	c = r.next.c
	err := r.next.err
	r.busy = false
	r.next = readDone{} // releases the payload
	if r.stopped() {
		return Batch{}, false
	}

	if err == nil && c.First <= r.after {
		err = errors.New("the source went backwards")
	}
	if err != nil {
		r.failures++
		r.delay(loop.Backoff(100*time.Millisecond, 5*time.Second, r.failures))
		if r.failures == 1 {
			r.log.Error("pending deliveries cannot be read", "after", r.after, "error", err)
		}
		return Batch{}, false
	}

	if r.failures > 0 {
		r.log.Info("pending deliveries can be read again")
	}
	r.failures = 0
	r.notBefore = time.Time{}
	return c, true
}

// advance continues after the last delivery of b, because the window counts deliveries.
func (r *reader) advance(b *Batch) { r.after = max(b.First, b.Last) }

// delay keeps the reader from being ready for d.
func (r *reader) delay(d time.Duration) { r.notBefore = time.Now().Add(d) }

// reloadTimeout is needed because Source.Next blocks if the last batch was resolved elsewhere.
const reloadTimeout = 10 * time.Second

// readSpilled starts to read the batch of a spilled key that begins at first.
func (r *reader) readSpilled(key, first uint64) {
	r.running.Go(func() {
		c, err := r.readAgain(r.ctx, first)
		r.done <- &readDone{c: c, err: err, spillKey: key}
	})
}

// dueRead is the result of readDelayed: the batches that were read, and the error that stopped it, if any. A batch that is
// no longer pending is empty.
type dueRead struct {
	batches []Batch
	err     error
}

// readDelayed starts to read batches again. The caller must not change the list until it has the result. resolved may be nil.
func (r *reader) readDelayed(list []delayed, resolved func(first, last uint64) bool) {
	r.running.Go(func() {
		read := dueRead{batches: make([]Batch, 0, len(list))}
		for _, e := range list {
			var b Batch
			if resolved == nil || !resolved(e.first, e.last()) { // Source.Next would block
				b, read.err = r.readAgain(r.ctx, e.first)
			}
			if read.err != nil {
				break
			}
			if b.First != e.first {
				b = Batch{}
			}
			read.batches = append(read.batches, b)
		}
		r.dueDone <- read
	})
}

// reload reads a dropped payload again. gone means that the batch is no longer pending. It blocks, and is safe
// for concurrent use.
func (r *reader) reload(ctx context.Context, first uint64) (deliveries []Delivery, gone bool, err error) {
	c, err := r.readAgain(ctx, first)
	if err != nil {
		return nil, false, err
	}
	good, _ := split(c.Deliveries)
	return good, c.First != first || len(good) == 0, nil
}

func (r *reader) readAgain(ctx context.Context, first uint64) (Batch, error) {
	ctx, cancel := context.WithTimeout(ctx, reloadTimeout)
	defer cancel()
	return r.source.Next(ctx, first-1)
}
