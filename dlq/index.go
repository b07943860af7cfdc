package dlq

import (
	"bytes"

	"github.com/cespare/xxhash/v2"
)

// index maps each id to the file with its latest record. It takes about 24 bytes per id, or 120 MB for 5 GB
// of 1 kB records. Ids with the same 64-bit hash count as one, but Get compares the full id.
type index struct {
	at           map[uint64]indexEntry
	dead, poison int
}

// indexEntry is the number of the file that holds the latest record of an id, and whether it is poison.
type indexEntry uint64

func newIndexEntry(number uint64, s State) indexEntry {
	p := indexEntry(number << 1)
	if s == Poison {
		p |= 1
	}
	return p
}

func (p indexEntry) number() uint64 { return uint64(p >> 1) }
func (p indexEntry) poison() bool   { return p&1 == 1 }

func newIndex() index { return index{at: map[uint64]indexEntry{}} }

func hashID(id []byte) uint64 { return xxhash.Sum64(id) }

// put records an entry as the latest of its id. If the id was already indexed, it returns the number of the file that held
// the previous record.
func (x *index) put(h uint64, p indexEntry) (before uint64, duplicate bool) {
	old, duplicate := x.at[h]
	if duplicate {
		x.sub(old)
	}

	x.at[h] = p
	if p.poison() {
		x.poison++
	} else {
		x.dead++
	}
	return old.number(), duplicate
}

func (x *index) sub(p indexEntry) {
	if p.poison() {
		x.poison--
	} else {
		x.dead--
	}
}

// drop forgets an id.
func (x *index) drop(h uint64) {
	if p, ok := x.at[h]; ok {
		x.sub(p)
		delete(x.at, h)
	}
}

// dropFile forgets every id whose latest record was in the file.
func (x *index) dropFile(number uint64) {
	for h, p := range x.at {
		if p.number() == number {
			x.drop(h)
		}
	}
}

// headOf reads id and state from the beginning of a line that AppendLine wrote, without parsing it.
func headOf(line []byte) (id []byte, state State, ok bool) {
	rest, ok := bytes.CutPrefix(line, []byte(`{"v":1,"id":"`))
	if !ok {
		return nil, "", false
	}

	id, rest, ok = bytes.Cut(rest, []byte(`","state":"`))
	if !ok || bytes.IndexByte(id, '\\') >= 0 {
		return nil, "", false
	}

	word, _, ok := bytes.Cut(rest, []byte(`"`))
	switch {
	case ok && string(word) == string(Dead):
		return id, Dead, true
	case ok && string(word) == string(Poison):
		return id, Poison, true
	}
	return nil, "", false
}
