package fsm

import (
	"math/bits"
	"slices"

	"penstock/event"
	"penstock/fsm/internal/wire"
	"penstock/internal/delivery"
	"penstock/internal/spec"
)

// discards is an emitter's memory of the events that it must not send again: those that were purged, discarded, cancelled or
// expired. The ledger only counts them, and the log doesn't say whether a command has taken effect. It is empty below
// secondLevel.
//
// An emitter without discards pays nothing, and any other at most one bit for each event that a replay can still read.
type discards struct {
	marked    seqSet
	leftOut   seqSet // see leftout.go
	cancelled cancelledIDs

	// Events up to discardsLostTo may have been discarded without a mark, and filtered ones up to cancelsLostTo may have been
	// cancelled without an entry in cancelled.
	discardsLostTo, cancelsLostTo uint64

	// tookCopies is set once the emitter has ceased to take copies, because it may still have or have discarded some.
	tookCopies bool
}

// mayHaveCopies reports whether some of the emitter's events may be copies that a replay or a move has added.
func (e *emitter) mayHaveCopies() bool { return e.spec.MayHaveDelayed() || e.discards.tookCopies }

// rememberCopies must precede a change of the emitter's spec to want.
func (s *state) rememberCopies(e *emitter, want *spec.Emitter) {
	if s.feature >= secondLevel && e.spec.MayHaveDelayed() && !want.MayHaveDelayed() {
		e.discards.tookCopies = true
		markEmitterRowDirty(s, e, tableLostDiscards)
	}
}

// forgetDiscardsEvery is long, because each pass has to look at all the blocks that an old dead letter keeps.
const forgetDiscardsEvery = 60 * second

// markDiscarded marks the deliveries whose bits are set in word, in which bit 0 stands for seq. They must all lie in the same
// word of the block as seq.
func (s *state) markDiscarded(e *emitter, seq, word uint64) {
	if s.feature < secondLevel || word == 0 {
		return
	}
	s.markDirty(e.discards.marked.add(e, tableDiscarded, seq, word))
}

// markPendingDiscarded marks the pending deliveries in first..last. Call it just before they are resolved, because the range
// may also have events that were delivered.
func (s *state) markPendingDiscarded(e *emitter, first, last uint64) {
	if s.feature < secondLevel {
		return
	}

	for seq := e.nextUnresolved(first, last); seq <= last; {
		n := min(64-seq%64, last-seq+1)
		s.markDiscarded(e, seq, ^e.word(seq)&(^uint64(0)>>(64-n)))
		seq = e.nextUnresolved(seq+n, last)
	}
}

// lostDiscards returns how far the emitter may have discards and cancellations that nothing remembers.
func (s *state) lostDiscards(e *emitter) (discardsTo, cancelsTo uint64) {
	if s.feature >= secondLevel {
		return e.discards.discardsLostTo, e.discards.cancelsLostTo
	}

	if e.discarded > 0 {
		discardsTo = e.lastResolved()
	}

	// The cancellation of a poison or filtered event has left no trace at all.
	if !e.spec.Delays() {
		return discardsTo, 0
	}
	for _, d := range e.letters {
		if d.poison {
			discardsTo = max(discardsTo, d.first+uint64(len(d.letters))-1)
		}
	}
	if e.routing.filtered > 0 {
		cancelsTo = e.lastResolved()
	}
	return discardsTo, cancelsTo
}

// lastResolved returns the highest resolved sequence number.
func (r *resolvedSet) lastResolved() uint64 {
	last := r.low
	for number, b := range r.blocks {
		for i, word := range b.words {
			if word != 0 {
				last = max(last, number*blockBits+uint64(i*64+bits.Len64(word)-1))
			}
		}
	}
	return last
}

// beginRememberingDiscards records where each emitter's memory begins. Call it just before the level rises to secondLevel.
func (s *state) beginRememberingDiscards() {
	for _, c := range s.order {
		for _, e := range c.emitters {
			e.discards.discardsLostTo, e.discards.cancelsLostTo = s.lostDiscards(e)
			markEmitterRowDirty(s, e, tableLostDiscards)
		}
	}
}

// forgetDiscards drops what no replay can ask for any more.
func (s *state) forgetDiscards() {
	for _, c := range s.order {
		for _, e := range c.emitters {
			if len(e.discards.marked)+len(e.discards.leftOut)+len(e.discards.cancelled.all) > 0 {
				s.forgetDiscardsOf(e, c.seqBelow(c.readableFrom(s.horizon)))
			}
		}
	}
}

// forgetDiscardsOf forgets the emitter's discards up to goneTo, which is where a new range would begin at the earliest.
func (s *state) forgetDiscardsOf(e *emitter, goneTo uint64) {
	s.forgetLeftOut(e, goneTo)

	job := s.jobs.using(e.ref())
	e.discards.marked = slices.DeleteFunc(e.discards.marked, func(b numberedBlock) bool {
		first := b.number * blockBits
		last := min(first+blockBits-1, e.ch.seq)
		inJob := job != nil && job.Next <= last && first <= job.Last

		// Another emitter's dead letter can be sent here for as long as it is open, however old it is.
		if last > goneTo || inJob || len(e.ch.neededRanges(first, last, 1)) > 0 {
			return false
		}
		s.markDirty(b.row)
		return true
	})

	if job != nil {
		goneTo = min(goneTo, job.Next-1)
	}
	for x := &e.discards.cancelled; len(x.all) > 0 && x.oldestChunkEnd() <= goneTo; {
		s.dropCancelledChunk(e)
	}
}

// RemembersDiscards reports whether the cluster has the feature level from which emitters remember their discards.
func (m *Machine) RemembersDiscards() bool { return m.Feature() >= secondLevel }

// Discarded reports whether the emitter remembers that it has discarded the event with this sequence number, source and id, or
// that the event's producer has cancelled it. A pending event is never discarded.
func (m *Machine) Discarded(ref delivery.EmitterRef, seq uint64, source, id string) bool {
	m.mu.RLock()
	defer m.mu.RUnlock()

	e := m.mu.emitter(ref)
	if e == nil {
		return false
	}
	if e.discards.marked.has(seq) {
		return true
	}

	// If the present selection has judged the event, a replay sends it only if it wasn't filtered. Its cancellation has then
	// either marked it or come after its delivery.
	if seq > e.routing.changed || len(e.discards.cancelled.all) == 0 || !e.has(seq) {
		return false
	}
	key := event.DedupKeyOf(m.mu.cluster.key, ref.ChannelIndex, source, id)
	return seq <= e.discards.cancelled.lastSeq[shortKey(&key)]
}

// MayHaveCopies reports whether a discard of the emitter may have been that of a copy, which also stands for its original.
func (m *Machine) MayHaveCopies(ref delivery.EmitterRef) bool {
	m.mu.RLock()
	defer m.mu.RUnlock()

	e := m.mu.emitter(ref)
	return e != nil && e.mayHaveCopies()
}

// DiscardCount returns the emitter's count of discarded deliveries, which grows whenever DiscardBlocks gains an event.
func (m *Machine) DiscardCount(ref delivery.EmitterRef) uint64 {
	m.mu.RLock()
	defer m.mu.RUnlock()

	if e := m.mu.emitter(ref); e != nil {
		return e.discarded
	}
	return 0
}

// DiscardBlock is a set of the sequence numbers in First..Last.
type DiscardBlock struct {
	First uint64
	words [blockBits / 64]uint64
}

// Last returns the highest sequence number that the block can hold.
func (b *DiscardBlock) Last() uint64 { return b.First + blockBits - 1 }

// Has reports whether seq is in the set.
func (b *DiscardBlock) Has(seq uint64) bool {
	return b.First <= seq && seq <= b.Last() && b.words[seq%blockBits/64]>>(seq%64)&1 == 1
}

// Add adds seq, which must be in First..Last.
func (b *DiscardBlock) Add(seq uint64) { b.words[seq%blockBits/64] |= 1 << (seq % 64) }

// DiscardBlocks returns the emitter's marked discards in ascending order, beginning with the block of the sequence number from.
func (m *Machine) DiscardBlocks(ref delivery.EmitterRef, from uint64) (blocks []DiscardBlock) {
	m.mu.RLock()
	defer m.mu.RUnlock()

	e := m.mu.emitter(ref)
	if e == nil {
		return nil
	}

	at, _ := e.discards.marked.find(from / blockBits)
	for _, b := range e.discards.marked[at:] {
		blocks = append(blocks, DiscardBlock{First: b.number * blockBits, words: b.words})
	}
	return blocks
}

// LostDiscards returns the range of events for which Discarded may wrongly report false, because they may have been discarded or
// cancelled before secondLevel, or because there were too many cancellations to remember. It is empty if First > Last.
func (m *Machine) LostDiscards(ref delivery.EmitterRef) Batch {
	m.mu.RLock()
	defer m.mu.RUnlock()

	e := m.mu.emitter(ref)
	if e == nil {
		return Batch{First: 1}
	}

	discardsTo, cancelsTo := m.mu.lostDiscards(e)
	lost := Batch{First: e.start + 1, Last: max(discardsTo, min(cancelsTo, e.routing.changed))}

	// A discarded copy also stands for its original, which may be older than the emitter.
	if discardsTo > 0 && e.mayHaveCopies() {
		lost.First = 1
	}
	return lost
}

// appendDiscarded encodes a block of an emitter's discarded deliveries.
//
//	key    channel, emitter, block
//	value  as in the table resolved
func appendDiscarded(dst []byte, e *emitter, id rowID) ([]byte, bool) {
	return e.discards.marked.appendBlock(dst, id.nums[2])
}

func readDiscarded(_ *state, e *emitter, id rowID, r *wire.Reader) {
	e.discards.marked = append(e.discards.marked, numberedBlock{id.nums[2], readBitmap(id, r)})
}

func markDiscardedDirty(s *state, e *emitter, _ table) {
	for _, b := range e.discards.marked {
		s.markDirty(b.row)
	}
}

// appendLostDiscards encodes where an emitter's memory of discards begins. The row exists only if that memory is incomplete,
// or if the emitter has ceased to take copies.
//
//	key    channel, emitter
//	value  discards lost to n, cancels lost to n; if it is set: took copies b
func appendLostDiscards(dst []byte, e *emitter, _ rowID) ([]byte, bool) {
	d := &e.discards
	dst = wire.AppendUint(wire.AppendUint(dst, d.discardsLostTo), d.cancelsLostTo)
	if d.tookCopies {
		return wire.AppendBool(dst, true), true
	}
	return dst, d.discardsLostTo+d.cancelsLostTo > 0
}

func readLostDiscards(_ *state, e *emitter, _ rowID, r *wire.Reader) {
	e.discards.discardsLostTo = r.Uint()
	e.discards.cancelsLostTo = r.Uint()

	if r.Len() > 0 {
		if e.discards.tookCopies = r.Bool(); !e.discards.tookCopies {
			r.Fail("an unset mark of copies")
		}
	}
}
