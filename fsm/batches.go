package fsm

import "sort"

// Batch is a closed range of channel sequence numbers that one emitter delivers together.
type Batch struct{ First, Last uint64 }

// batches lists an emitter's closed batches, which are contiguous. The list is run-length encoded, so
// any backlog of equally long batches takes only a few bytes.
type batches struct{ chunks []*batchChunk }

type batchPair struct{ length, count uint64 }

const pairsPerRow = 256

// batchChunk covers the sequence numbers first..last. Only the last chunk ever changes.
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
			first: first, last: first - 1, row: rowKey(tableBatches, e.ch.index, e.index, first),
		})
	}
	c := r.chunks[len(r.chunks)-1]
	c.pairs = append(c.pairs, batchPair{length, count})
	c.last += length * count
	return c.row
}

// each calls f for the batches that end at or after seq, in order, until f returns false.
func (r *batches) each(seq uint64, f func(Batch) bool) {
	i := sort.Search(len(r.chunks), func(i int) bool { return r.chunks[i].last >= seq })
	for ; i < len(r.chunks); i++ {
		if !r.chunks[i].each(seq, f) {
			return
		}
	}
}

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
