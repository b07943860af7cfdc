package fsm

import (
	"encoding/hex"
	"slices"

	"penstock/event"
	"penstock/fsm/internal/wire"
	"penstock/internal/delivery"
)

// An event is *left out* if a purge has taken it from a batch that was never sent. The rest of that batch then gets a new id,
// because a restore can undo the purge. The whole batch would come back under an id that the destination already knows, and
// the destination would drop the restored events with it.
//
// The new id depends only on which events are left out, so it needs no random value. If the restored cluster sends the whole
// batch, the destination gets its other events twice.

// leaveOut notes that a purge takes an event from a batch that was never sent.
func (s *state) leaveOut(e *emitter, seq uint64) {
	if s.feature >= secondLevel {
		s.markDirty(e.discards.leftOut.add(e, tableLeftOut, seq, 1))
	}
}

// BatchIDAfterPurges returns the id under which a batch is sent, given the positions of its ends. That is BatchID, unless the
// batch has events that are left out:
//
//	SHA-256("penstock compaction purged 1" | BatchID as hex | { seq - first seq u64le, ascending }), first 16 bytes as hex
func (m *Machine) BatchIDAfterPurges(ref delivery.EmitterRef, b Batch, first, last event.Position) string {
	m.mu.RLock()
	cluster := m.mu.timelineID(last.Index)
	leftOut := leftOutOf(m.mu.emitter(ref), b)
	m.mu.RUnlock()

	whole := batchID(cluster, ref, first, last)
	if len(leftOut) == 0 {
		return whole
	}
	id := hashID("penstock compaction purged 1", []byte(whole), leftOut...)
	return hex.EncodeToString(id[:])
}

// leftOutOf returns the offsets of the batch's events that are left out. e may be nil.
func leftOutOf(e *emitter, b Batch) (offsets []uint64) {
	if e == nil || len(e.discards.leftOut) == 0 {
		return nil
	}

	for seq := b.First; seq <= b.Last; seq++ {
		if e.discards.leftOut.has(seq) {
			offsets = append(offsets, seq-b.First)
		}
	}
	return offsets
}

// forgetLeftOut drops the blocks up to goneTo, unless they share a batch with a pending event.
func (s *state) forgetLeftOut(e *emitter, goneTo uint64) {
	e.discards.leftOut = slices.DeleteFunc(e.discards.leftOut, func(b numberedBlock) bool {
		first := b.number * blockBits
		last := min(first+blockBits-1, e.ch.seq)
		if batch, ok := e.batches.find(first); ok {
			first = batch.First
		}
		if batch, ok := e.batches.find(last); ok {
			last = batch.Last
		}

		if last > goneTo || e.nextUnresolved(first, last) <= last {
			return false
		}
		s.markDirty(b.row)
		return true
	})
}

// appendLeftOut encodes a block of the events that are left out.
//
//	key    channel, emitter, block
//	value  as in the table resolved
func appendLeftOut(dst []byte, e *emitter, id rowID) ([]byte, bool) {
	return e.discards.leftOut.appendBlock(dst, id.nums[2])
}

func readLeftOut(_ *state, e *emitter, id rowID, r *wire.Reader) {
	e.discards.leftOut = append(e.discards.leftOut, numberedBlock{id.nums[2], readBitmap(id, r)})
}

func markLeftOutDirty(s *state, e *emitter, _ table) {
	for _, b := range e.discards.leftOut {
		s.markDirty(b.row)
	}
}
