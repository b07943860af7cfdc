package emit

import (
	"context"
	"log/slog"
	"slices"
	"sync"
	"time"

	"penstock/internal/delivery"
	"penstock/internal/loop"
)

// Giving up on a batch takes two writes: a record for each event to this node's volume, and the outcome to the log. The
// invariant is that the records are fsynced before the outcome is proposed (I8):
//
//	add ─> flush (write and fsync) ─> runner.onWritten ─> outbox ─> commit ─> the batch leaves its lanes
//
// In the other order, a crash between the two writes would lose the history of attempts and the response bodies, because the
// log doesn't have them, and nothing attempts a batch again once its outcome is committed. In this order, such a crash merely
// leaves the batch pending. If the next Run gives up on it too, it writes the records again under the same ids, and readers
// count both copies as one.
//
// For the same reason, a failed write is never skipped. The deliveries stay pending and the write is retried. Meanwhile the
// emitter starts no new attempts, since each could add another letter that has nowhere to go. A full volume therefore delays
// events. It loses none, although they can reach their expire_after meanwhile.
//
// The events themselves stay in the log. So if the volume is lost, the owner rebuilds the records from there, without that
// history (node/dispatch/deadletter/keeper.go). After a move, the former owner hands its records over.

// letterWriter writes dead letters to the volume, one write at a time. The loop goroutine calls its methods.
type letterWriter struct {
	cfg     *Config
	volume  DeadLetterWriter
	log     *slog.Logger
	running sync.WaitGroup
	done    chan error // the end of a write

	queued    []unwrittenLetter
	writing   []unwrittenLetter
	notBefore time.Time
	failures  int    // in a row
	limit     int    // batches per write after a failed one; 0 for no limit
	cause     string // why it is blocked
	blocked   bool   // the emitter starts nothing until a write succeeds

	awaitsMemory bool // the next write has to read a payload again, and the budget has no room
}

// unwrittenLetter is a batch that was given up and whose records are not on disk yet.
type unwrittenLetter struct {
	batch   *trackedBatch
	kind    delivery.Kind
	outcome Outcome
	cause   string

	// These fields are set only if the payload was dropped (letterreload.go).
	dropped  []ContiguousRange // its sequence numbers
	reloaded []Delivery
}

func newLetterWriter(cfg *Config, volume DeadLetterWriter, log *slog.Logger) *letterWriter {
	return &letterWriter{cfg: cfg, volume: volume, log: log, done: make(chan error, 1)}
}

// add gives up on the batch. Its outcome is proposed only after the records are on disk (I8).
func (w *letterWriter) add(batch *trackedBatch, kind delivery.Kind, class delivery.Class, cause string, out Outcome) {
	out.Class = class
	if out.Reason == "" {
		out.Reason = cause
	}

	if out.Fingerprint == 0 {
		out.Fingerprint = w.cfg.FingerprintOf(&out, batch.responseTo(&out))
	}
	w.queued = append(w.queued, unwrittenLetter{batch: batch, kind: kind, outcome: out, cause: cause})
}

// unwritten returns the number of batches that are queued or being written.
func (w *letterWriter) unwritten() int { return len(w.queued) + len(w.writing) }

// blocks reports whether the emitter must start no reads and attempts, because the volume fails or lags.
func (w *letterWriter) blocks() bool {
	return w.blocked || w.unwritten() >= w.maxUnwritten()
}

func (w *letterWriter) maxUnwritten() int { return max(64, 2*w.cfg.Emitter.Concurrency) }

// due returns the time of the next write. ok is false if nothing is queued, a write is running, or memory is lacking.
func (w *letterWriter) due() (at time.Time, ok bool) {
	return w.notBefore, len(w.queued) > 0 && w.writing == nil && !w.awaitsMemory
}

// flush starts a write if one is due. The first queued letter must have its payload.
func (w *letterWriter) flush(ctx context.Context, now time.Time) {
	if at, ok := w.due(); !ok || now.Before(at) {
		return
	}

	w.writing = w.queued
	w.queued = nil
	if n := w.limit; n > 0 && n < len(w.writing) {
		w.queued = w.writing[n:]
		w.writing = w.writing[:n:n]
	} else {
		w.limit = 0
	}

	// A letter without its payload needs a write of its own.
	if n := slices.IndexFunc(w.writing, func(l unwrittenLetter) bool { return l.dropped != nil }); n >= 0 {
		w.queued = slices.Concat(w.writing[n:], w.queued)
		w.writing = w.writing[:n:n]
	}

	var records []DeadLetter
	for i := range w.writing {
		records = w.appendRecords(records, &w.writing[i], w.writing[i].batch.deliveries)
	}
	w.running.Go(func() { w.done <- w.volume.Write(ctx, records) })
}

// take ends a write and returns its letters. The loop then calls succeeded or failed.
func (w *letterWriter) take() []unwrittenLetter {
	letters := w.writing
	w.writing = nil
	return letters
}

// succeeded unblocks the emitter.
func (w *letterWriter) succeeded() {
	if w.blocked {
		w.log.Info("dead letters can be written again; emitter resumed")
	}
	w.blocked = false
	w.cause = ""
	w.failures = 0
	w.notBefore = time.Time{}
}

// failed queues the letters again and blocks the emitter. Their deliveries stay pending.
func (w *letterWriter) failed(letters []unwrittenLetter, err error) {
	w.queued = append(letters, w.queued...)

	// Halve the size of the next write, because together the letters may be larger than the whole volume.
	w.limit = max(1, len(letters)/2)
	w.failures++
	w.notBefore = time.Now().Add(loop.Backoff(250*time.Millisecond, 5*time.Second, w.failures))

	if !w.blocked {
		w.log.Error("cannot write dead letters; emitter is blocked", "error", err)
	}
	w.blocked = true
	w.cause = err.Error()
}

// abandon removes and returns the queued letters if the volume fails.
func (w *letterWriter) abandon() (letters []unwrittenLetter) {
	if w.blocked {
		letters = w.queued
		w.queued = nil
	}
	return letters
}

func (w *letterWriter) appendRecords(records []DeadLetter, l *unwrittenLetter, deliveries []Delivery) []DeadLetter {
	batchEvents := 0
	if l.batch.first != l.batch.last && w.cfg.RecordsParked != nil && w.cfg.RecordsParked() {
		batchEvents = len(deliveries)
	}

	for _, d := range deliveries {
		records = append(records, DeadLetter{
			Channel:     w.cfg.Channel,
			Emitter:     w.cfg.Emitter.Name,
			EmitterRef:  w.cfg.EmitterRef,
			Node:        w.cfg.Node,
			Epoch:       w.cfg.Epoch,
			BatchID:     l.batch.id,
			BatchEvents: batchEvents,
			Seq:         d.Seq,
			Position:    d.Position,
			Event:       d.Event,
			Poison:      l.kind == delivery.Poison,
			Class:       l.outcome.Class,
			Status:      l.outcome.Status,
			Cause:       l.cause,
			Reason:      l.outcome.Reason,
			Attempts:    l.batch.attempts,
			History:     l.batch.history,
			FirstFailed: l.batch.firstFailed,
			LastFailed:  l.batch.lastFailed,
			At:          l.outcome.At,
			Limits: delivery.Limits{
				TTL:         time.Duration(w.cfg.Emitter.Retry.TTL),
				MaxAttempts: w.cfg.Emitter.Retry.MaxAttempts,
				MaxRetries:  w.cfg.Emitter.DeadLetter.MaxRetries,
			},
		})
	}
	return records
}
