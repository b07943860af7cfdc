package fsm

import (
	"cmp"
	"slices"
	"sort"

	"penstock/fsm/internal/wire"
	"penstock/internal/delivery"
)

// Compaction groups an emitter's events into batches, and a destination can recognize a repeated batch by its id, the
// compaction_id. If the sending node formed the batches, their boundaries would depend on its timing. After a crash, its
// successor would send the same events in other groups under other ids, and the destination would take them for new ones.
//
// The state machine therefore forms the batches, from nothing but the log (batches_rules.go). The open batch closes at
// the spec's limit on events or bytes, or once the stamps show that its linger time has passed. Because time advances
// only with entries, the leader proposes a Tick for an overdue batch. A change to the emitter, a purge or a cancellation
// can close it early, but those are in the log too. So every node finds the same boundaries, and finds them again after a
// restart.
//
// Invariant: only closed batches are sent, and a closed batch keeps its range until all of it is resolved (I6). Its id
// need not be stored here, because it is a hash of the cluster, the channel, the emitter and the positions of the range's
// first and last event (ids.go). The id thus stays the same when an attempt leaves out events that are already resolved,
// such as filtered ones. Only a purge before the first attempt changes it (leftout.go). Replay jobs
// can form batches of their own: see Job.BatchID.

// Batch is a closed range of channel sequence numbers that one emitter delivers together.
type Batch struct{ First, Last uint64 }

// batches lists an emitter's closed batches, which are contiguous. The list is run-length encoded, so
// any backlog of equally long batches takes only a few bytes.
type batches struct{ chunks []*batchChunk }

// batchPair stands for count consecutive batches of length events each.
type batchPair struct{ length, count uint64 }

const pairsPerRow = 256

// batchChunk covers the sequence numbers first..last. Only the last chunk takes new batches, and it is closed once
// it has pairsPerRow pairs.
type batchChunk struct {
	first, last uint64
	pairs       []batchPair
	row         string
}

// add appends count batches of the given length, starting at first, and returns the changed row.
func (r *batches) add(e *emitter, first, length, count uint64) string {
	n := len(r.chunks)
	if n > 0 {
		c := r.chunks[n-1]
		if p := &c.pairs[len(c.pairs)-1]; p.length == length {
			p.count += count
			c.last += length * count
			return c.row
		}
	}

	if n == 0 || len(r.chunks[n-1].pairs) == pairsPerRow {
		r.chunks = append(r.chunks, &batchChunk{
			first: first,
			last:  first - 1,
			row:   rowKey(tableBatches, e.ch.index, e.index, first),
		})
	}

	c := r.chunks[len(r.chunks)-1]
	c.pairs = append(c.pairs, batchPair{length, count})
	c.last += length * count
	return c.row
}

// chunkFrom returns the index of the first chunk that ends at or after seq.
func (r *batches) chunkFrom(seq uint64) int {
	return sort.Search(len(r.chunks), func(i int) bool { return r.chunks[i].last >= seq })
}

// each calls f for the batches that end at or after seq, in order, until f returns false.
func (r *batches) each(seq uint64, f func(Batch) bool) {
	for i := r.chunkFrom(seq); i < len(r.chunks); i++ {
		if !r.chunks[i].each(seq, f) {
			return
		}
	}
}

// each calls f for the chunk's batches that end at or after seq. It stops and returns false as soon as f does.
func (c *batchChunk) each(seq uint64, f func(Batch) bool) bool {
	first := c.first
	for _, p := range c.pairs {
		end := first + p.length*p.count
		if seq >= end {
			first = end
			continue
		}

		if seq > first {
			first += (seq - first) / p.length * p.length
		}
		for ; first < end; first += p.length {
			if !f(Batch{first, first + p.length - 1}) {
				return false
			}
		}
	}
	return true
}

// allSingle reports whether every closed batch that overlaps first..last has only one event.
func (r *batches) allSingle(first, last uint64) bool {
	for _, c := range r.chunks[r.chunkFrom(first):] {
		next := c.first
		for _, p := range c.pairs {
			if next > last {
				return true
			}

			next += p.length * p.count
			if p.length > 1 && next > first {
				return false
			}
		}
	}
	return true
}

// find returns the closed batch containing seq.
func (r *batches) find(seq uint64) (found Batch, ok bool) {
	r.each(seq, func(at Batch) bool {
		found, ok = at, at.First <= seq && seq <= at.Last
		return false
	})
	return found, ok
}

// prune drops closed chunks wholly at or below low, and returns their rows.
func (r *batches) prune(low uint64) (rows []string) {
	for len(r.chunks) > 1 && r.chunks[0].last <= low {
		rows = append(rows, r.chunks[0].row)
		r.chunks[0] = nil
		r.chunks = r.chunks[1:]
	}
	return rows
}

// collapsed reports whether chunk i has lost the boundaries of its batches. Any other closed chunk has pairsPerRow pairs.
func (r *batches) collapsed(i int) bool {
	return 0 <= i && i < len(r.chunks)-1 && len(r.chunks[i].pairs) == 1
}

// collapse forgets the batch boundaries in the closed chunk i, whose events must all be resolved, and merges it with any
// neighbour that is already collapsed. It returns the rows that have changed or are gone.
func (r *batches) collapse(i int) (rows []string) {
	from, to := i, i
	if r.collapsed(i - 1) {
		from--
	}
	if r.collapsed(i + 1) {
		to++
	}

	for _, c := range r.chunks[from : to+1] {
		rows = append(rows, c.row)
	}

	// The list must stay contiguous, so the first chunk is extended in place over the whole range. A single pair describes
	// that range by counting each event as a batch of its own.
	merged := r.chunks[from]
	merged.last = r.chunks[to].last
	merged.pairs = []batchPair{{length: 1, count: merged.last - merged.first + 1}}
	r.chunks = slices.Delete(r.chunks, from+1, to+1)
	return rows
}

// appendBatches encodes a chunk of closed batches.
//
//	key    channel, emitter, first seq
//	value  count n, { length n, count n }
func appendBatches(dst []byte, e *emitter, id rowID) ([]byte, bool) {
	rs, first := &e.batches, id.nums[2]
	i, ok := slices.BinarySearchFunc(rs.chunks, first, func(c *batchChunk, f uint64) int { return cmp.Compare(c.first, f) })
	if !ok {
		return dst, false
	}

	dst = wire.AppendUint(dst, uint64(len(rs.chunks[i].pairs)))
	for _, p := range rs.chunks[i].pairs {
		dst = wire.AppendUint(wire.AppendUint(dst, p.length), p.count)
	}
	return dst, true
}

func readBatches(_ *state, e *emitter, id rowID, r *wire.Reader) {
	first := id.nums[2]
	c := &batchChunk{first: first, last: first - 1, row: id.row}
	for range r.Count(2) {
		p := batchPair{r.Uint(), r.Uint()}
		if p.length == 0 {
			r.Fail("run of length 0")
			return
		}
		c.pairs = append(c.pairs, p)
		c.last += p.length * p.count
	}

	if len(c.pairs) == 0 {
		r.Fail("no runs")
		return
	}

	e.batches.chunks = append(e.batches.chunks, c)
}

func markBatchesDirty(s *state, e *emitter, _ table) {
	for _, c := range e.batches.chunks {
		s.markDirty(c.row)
	}
}

// Batches returns, in order, up to limit closed, unresolved batches that end at or after fromSeq.
// It leaves out those that wait for the filter.
func (m *Machine) Batches(ref delivery.EmitterRef, fromSeq uint64, limit int) []Batch {
	m.mu.RLock()
	defer m.mu.RUnlock()

	e := m.mu.emitter(ref)
	if e == nil || limit <= 0 || e.low >= e.cut {
		return nil
	}
	if e.routes() {
		return e.decidedBatches(fromSeq, limit)
	}

	// Restart the iteration after each run of resolved deliveries, because millions may follow a stuck one.
	var all []Batch
	for seq, gap := e.nextUnresolved(fromSeq, e.cut), true; gap && len(all) < limit; {
		gap = false
		e.batches.each(seq, func(r Batch) bool {
			all = append(all, r)
			seq = e.nextUnresolved(r.Last+1, e.cut)
			gap = seq > r.Last+1
			return !gap && len(all) < limit
		})
	}

	return all
}

// BatchOf returns the closed batch containing seq. Resolved batches are eventually forgotten.
func (m *Machine) BatchOf(ref delivery.EmitterRef, seq uint64) (Batch, bool) {
	m.mu.RLock()
	defer m.mu.RUnlock()

	e := m.mu.emitter(ref)
	if e == nil || e.batches.collapsed(e.batches.chunkFrom(seq)) {
		return Batch{}, false
	}
	return e.batches.find(seq)
}
