package fsm

import (
	"encoding/binary"

	"penstock/fsm/internal/wire"
)

// Limits of one emitter's cancelledIDs. They affect the replicated state and must never change.
const (
	cancelledChunk  = 256
	maxCancelledIDs = 256 * cancelledChunk
)

// cancelledIDs remembers the producers' cancellations that have found no event at an emitter with a filter. The event may have
// been filtered, and a replay must not send it after the filter is widened. Finding its sequence number would take a search of
// the channel's whole history for each cancellation, so the replay compares ids instead.
type cancelledIDs struct {
	firstChunk uint64        // the number of the chunk with which all begins
	all        []cancelledID // oldest first

	lastSeq map[uint64]uint64 // that of each key's latest cancellation; follows from the rows
}

// cancelledID covers the events with one source and id that the channel had accepted at the time of the cancellation.
type cancelledID struct {
	key     uint64 // see shortKey
	lastSeq uint64
}

// shortKey returns the start of a dedup key. That is enough, because the key is a hash that no producer can compute.
func shortKey(key *[16]byte) uint64 { return binary.LittleEndian.Uint64(key[:]) }

func (x *cancelledIDs) add(id cancelledID) {
	if x.lastSeq == nil {
		x.lastSeq = map[uint64]uint64{}
	}
	x.all = append(x.all, id)
	x.lastSeq[id.key] = id.lastSeq
}

// chunk returns the ids of one row, or nil.
func (x *cancelledIDs) chunk(number uint64) []cancelledID {
	if number < x.firstChunk || (number-x.firstChunk)*cancelledChunk >= uint64(len(x.all)) {
		return nil
	}
	rest := x.all[(number-x.firstChunk)*cancelledChunk:]
	return rest[:min(len(rest), cancelledChunk)]
}

// oldestChunkEnd returns the last event that the oldest chunk covers. There must be one.
func (x *cancelledIDs) oldestChunkEnd() uint64 {
	oldest := x.chunk(x.firstChunk)
	return oldest[len(oldest)-1].lastSeq
}

func (e *emitter) rowCancelled(chunk uint64) string {
	return rowKey(tableCancelled, e.ch.index, e.index, chunk)
}

// rememberCancelled remembers a cancellation of the events with this dedup key. It drops the oldest ones to make room.
func (s *state) rememberCancelled(e *emitter, dedupKey *[16]byte) {
	x := &e.discards.cancelled
	id := cancelledID{key: shortKey(dedupKey), lastSeq: e.ch.seq}
	if x.lastSeq[id.key] == id.lastSeq {
		return
	}

	if len(x.all) == maxCancelledIDs {
		e.discards.cancelsLostTo = max(e.discards.cancelsLostTo, x.oldestChunkEnd())
		markEmitterRowDirty(s, e, tableLostDiscards)
		s.dropCancelledChunk(e)
	}

	s.markDirty(e.rowCancelled(x.firstChunk + uint64(len(x.all)/cancelledChunk)))
	x.add(id)
}

func (s *state) dropCancelledChunk(e *emitter) {
	x := &e.discards.cancelled
	oldest := x.chunk(x.firstChunk)
	for _, id := range oldest {
		if x.lastSeq[id.key] == id.lastSeq {
			delete(x.lastSeq, id.key)
		}
	}
	s.markDirty(e.rowCancelled(x.firstChunk))

	x.all = x.all[len(oldest):]
	x.firstChunk++

	// Without a row, a node that restarts would number the next chunk 0.
	if len(x.all) == 0 {
		*x = cancelledIDs{}
	}
}

// appendCancelled encodes a chunk of an emitter's cancelled ids.
//
//	key    channel, emitter, chunk
//	value  count n, { the first 8 bytes of the dedup key, last seq n }
func appendCancelled(dst []byte, e *emitter, id rowID) ([]byte, bool) {
	chunk := e.discards.cancelled.chunk(id.nums[2])
	dst = wire.AppendUint(dst, uint64(len(chunk)))
	for _, c := range chunk {
		dst = wire.AppendUint(wire.AppendWord(dst, c.key), c.lastSeq)
	}
	return dst, len(chunk) > 0
}

func readCancelled(_ *state, e *emitter, id rowID, r *wire.Reader) {
	x, number := &e.discards.cancelled, id.nums[2]
	if len(x.all) == 0 {
		x.firstChunk = number
	}

	n := r.Count(9)
	if (number-x.firstChunk)*cancelledChunk != uint64(len(x.all)) || n > cancelledChunk || n == 0 {
		r.Fail("chunk %d of %d cancelled ids", number, n)
		return
	}
	for range n {
		x.add(cancelledID{key: r.Word(), lastSeq: r.Uint()})
	}
}

func markCancelledDirty(s *state, e *emitter, _ table) {
	x := &e.discards.cancelled
	for number := x.firstChunk; x.chunk(number) != nil; number++ {
		s.markDirty(e.rowCancelled(number))
	}
}
