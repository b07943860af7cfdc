package fsm

import (
	"cmp"
	"slices"
)

// seqSet is a sparse set of an emitter's sequence numbers. Its blocks are ascending, and each is one row.
type seqSet []numberedBlock

// numberedBlock is the block of the sequence numbers from number*blockBits on.
type numberedBlock struct {
	number uint64
	*block
}

func (set seqSet) find(number uint64) (at int, found bool) {
	return slices.BinarySearchFunc(set, number, func(b numberedBlock, n uint64) int { return cmp.Compare(b.number, n) })
}

func (set seqSet) has(seq uint64) bool {
	at, found := set.find(seq / blockBits)
	return found && set[at].words[seq%blockBits/64]>>(seq%64)&1 == 1
}

// add adds the numbers whose bits are set in word, in which bit 0 stands for seq. They must all lie in the same word of the
// block as seq. It returns the changed row of the table t.
func (set *seqSet) add(e *emitter, t table, seq, word uint64) (row string) {
	number := seq / blockBits
	at, found := set.find(number)
	if !found {
		*set = slices.Insert(*set, at, numberedBlock{number, &block{row: rowKey(t, e.ch.index, e.index, number)}})
	}

	b := (*set)[at]
	b.words[seq%blockBits/64] |= word << (seq % 64)
	return b.row
}

// appendBlock encodes a block as in the table resolved. It reports false if the set lacks that block.
func (set seqSet) appendBlock(dst []byte, number uint64) ([]byte, bool) {
	at, found := set.find(number)
	if !found {
		return dst, false
	}
	return set[at].append(dst), true
}
