package emit

import (
	"slices"
	"sync"
)

// A parked event gets a record too, because it may wait for days, and the log doesn't have the destination's response. As
// for a dead letter, the record is fsynced before the outcome is proposed.
//
// But the event stays pending, and the emitter can go on without its record. So a failed write is skipped, and the owner
// rebuilds the record once there is space.

// parkWriter holds the records of parked batches until they are written, one write at a time. The loop goroutine owns it.
type parkWriter struct {
	running sync.WaitGroup
	done    chan error // the end of a write

	queued, writing []parkedBatch
	failing         bool
}

// parkedBatch has the records of a batch, and what follows their write.
type parkedBatch struct {
	records []DeadLetter
	then    func() // may be nil
}

func (w *parkWriter) unwritten() int { return len(w.queued) + len(w.writing) }

// recordParked queues the records of a loaded batch whose failure is out. The loop calls then, unless it is nil, when the
// write has ended.
func (r *runner) recordParked(batch *trackedBatch, out Outcome, cause string, then func()) {
	if r.cfg.RecordsParked == nil || !r.cfg.RecordsParked() {
		if then != nil {
			then()
		}
		return
	}

	// The batch may fail again during the write.
	history := slices.Clone(batch.history)

	records := r.letters.appendRecords(nil, &unwrittenLetter{batch: batch, outcome: out, cause: cause}, batch.deliveries)
	for i := range records {
		records[i].History = history
		records[i].Parked = true
	}
	r.parked.queued = append(r.parked.queued, parkedBatch{records, then})
}

// writeParked starts a write, unless one is running or nothing is queued.
func (r *runner) writeParked() {
	w := &r.parked
	if w.writing != nil || len(w.queued) == 0 {
		return
	}
	w.writing, w.queued = w.queued, nil

	var records []DeadLetter
	for _, batch := range w.writing {
		records = append(records, batch.records...)
	}
	w.running.Go(func() { w.done <- r.deps.DeadLetters.Write(r.writeCtx, records) })
}

func (r *runner) onParkedWritten(err error) {
	w := &r.parked
	if err != nil && !w.failing {
		r.log.Warn("cannot write the records of parked events, so their responses may be lost", "error", err)
	}
	w.failing = err != nil

	written := w.writing
	w.writing = nil
	for _, batch := range written {
		if batch.then != nil {
			batch.then()
		}
	}
}

// repeatsMistakeInSpec reports whether the last two attempts have failed for the same mistake, such as a wrong transform.
// Such attempts never end, and say nothing new.
func (batch *trackedBatch) repeatsMistakeInSpec() bool {
	n := len(batch.history)
	return n > 1 && batch.history[n-1].Cause.InSpec() && batch.history[n-1].Reason == batch.history[n-2].Reason
}
