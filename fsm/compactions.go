package fsm

import "sort"

// Compaction is a closed range of channel sequence numbers that one emitter delivers together.
type Compaction struct{ First, Last uint64 }

// compactions lists an emitter's closed compactions, which are contiguous. The list is run-length encoded, so
// any backlog of equally long compactions takes only a few bytes.
type compactions struct{ chunks []*compactionChunk }

type compactionPair struct{ length, count uint64 }

const pairsPerRow = 256

// compactionChunk covers the sequence numbers first..last. Only the last chunk ever changes.
type compactionChunk struct {
	first, last uint64
	pairs       []compactionPair
	row         string
}

// add appends count compactions of the given length, starting at first, and returns the changed row.
func (r *compactions) add(e *emitter, first, length, count uint64) string {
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
		r.chunks = append(r.chunks, &compactionChunk{
			first: first, last: first - 1, row: rowKey(tableCompactions, e.ch.index, e.index, first),
		})
	}
	c := r.chunks[len(r.chunks)-1]
	c.pairs = append(c.pairs, compactionPair{length, count})
	c.last += length * count
	return c.row
}

// each calls f for the compactions that end at or after seq, in order, until f returns false.
func (r *compactions) each(seq uint64, f func(Compaction) bool) {
	i := sort.Search(len(r.chunks), func(i int) bool { return r.chunks[i].last >= seq })
	for ; i < len(r.chunks); i++ {
		if !r.chunks[i].each(seq, f) {
			return
		}
	}
}

func (c *compactionChunk) each(seq uint64, f func(Compaction) bool) bool {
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
			if !f(Compaction{first, first + p.length - 1}) {
				return false
			}
		}
	}
	return true
}

// find returns the closed compaction containing seq.
func (r *compactions) find(seq uint64) (found Compaction, ok bool) {
	r.each(seq, func(at Compaction) bool {
		found, ok = at, at.First <= seq && seq <= at.Last
		return false
	})
	return found, ok
}

// prune drops closed chunks wholly at or below low, and returns their rows.
func (r *compactions) prune(low uint64) (rows []string) {
	for len(r.chunks) > 1 && r.chunks[0].last <= low {
		rows = append(rows, r.chunks[0].row)
		r.chunks[0] = nil
		r.chunks = r.chunks[1:]
	}
	return rows
}
