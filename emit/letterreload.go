package emit

import (
	"cmp"
	"errors"
	"fmt"
	"slices"
	"time"

	"penstock/emit/target"
)

// A full volume can block many emitters for days, so the letters that wait for it drop their payloads like any other batch.
// Each is then read again for a write of its own, which counts as an attempt in the node's budget.

// keptUnwritten is the payload that a blocked emitter may keep, which saves small letters their separate writes.
const keptUnwritten = 64 << 10

// dropUnwritten drops the payloads of the queued letters, beyond keptUnwritten.
func (r *runner) dropUnwritten() {
	kept := 0
	for i := range r.letters.queued {
		l := &r.letters.queued[i]

		// A part shares the payload of its whole batch, which the rest of that batch still needs.
		if l.dropped != nil || l.batch.pushed.partOf != nil {
			continue
		}
		if kept+l.batch.bytes <= keptUnwritten {
			kept += l.batch.bytes
			continue
		}

		for _, part := range ContiguousRanges(l.batch.deliveries) {
			l.dropped = append(l.dropped, ContiguousRange{First: part.First, Last: part.Last})
		}
		r.memory.unload(l.batch)
	}
}

// writeLetters starts a write if one is due, and has the memory that it needs.
func (r *runner) writeLetters(now time.Time) {
	w := r.letters
	w.awaitsMemory = false
	if at, ok := w.due(); !ok || now.Before(at) {
		return
	}
	if w.queued[0].dropped == nil {
		w.flush(r.writeCtx, now)
		return
	}

	// The write will probably fail again, so it must not take the memory of healthy emitters.
	account, ok := r.memory.acquire(w.queued[0].batch, target.HangsAlways)
	if !ok {
		w.awaitsMemory = true
		return
	}
	r.memory.charge(w.queued[0].batch, account)

	w.writing = []unwrittenLetter{w.queued[0]}
	w.queued = w.queued[1:]
	l := &w.writing[0]
	w.running.Go(func() { w.done <- r.reloadAndWrite(l) })
}

// reloadAndWrite runs outside the loop. If it succeeds, l.reloaded has those of the letter's deliveries that are still pending.
func (r *runner) reloadAndWrite(l *unwrittenLetter) error {
	if r.cfg.Resolved != nil && r.cfg.Resolved(l.batch.first, l.batch.last) {
		return nil
	}

	b, err := r.reader.readAgain(r.writeCtx, l.batch.first)
	if err == nil && b.First != l.batch.first {
		err = errors.New("the batch is no longer pending")
	}
	if err != nil {
		return fmt.Errorf("read the events again: %w", err)
	}

	// The letter may be only the poison of its batch, or only the rest.
	var own []Delivery
	for _, part := range l.dropped {
		from, _ := slices.BinarySearchFunc(b.Deliveries, part.First, compareSeq)
		to, _ := slices.BinarySearchFunc(b.Deliveries, part.Last+1, compareSeq)
		own = append(own, b.Deliveries[from:to]...)
	}
	if len(own) == 0 {
		return nil
	}

	if err := r.letters.volume.Write(r.writeCtx, r.letters.appendRecords(nil, l, own)); err != nil {
		return err
	}
	l.reloaded = own
	return nil
}

func compareSeq(d Delivery, seq uint64) int { return cmp.Compare(d.Seq, seq) }

// resolveWritten queues the outcome of a letter after a successful write.
func (r *runner) resolveWritten(l *unwrittenLetter) {
	if l.dropped != nil {
		if l.reloaded == nil {
			r.finish(l.batch) // It was resolved elsewhere.
			return
		}
		r.memory.load(l.batch, l.reloaded)
	}
	r.resolve(l.batch, l.kind, l.outcome)
}
