package dlq

import (
	"bytes"
	"slices"

	"github.com/cespare/xxhash/v2"
)

// index maps each id to the file with its latest record. It takes about 24 bytes per id, or 120 MB for 5 GB
// of 1 kB records. Ids with the same 64-bit hash count as one, but Get compares the full id.
type index struct {
	at     map[uint64]indexEntry
	counts [len(states)]int
}

// states lists the states in the order of their numbers in an indexEntry.
var states = [...]State{Dead, Poison, Parked}

// indexEntry is the number of the file that holds the latest record of an id, and the state of that record.
type indexEntry uint64

const stateBits = 2

func newIndexEntry(number uint64, s State) indexEntry {
	return indexEntry(number<<stateBits) | indexEntry(stateNumber(s))
}

func stateNumber(s State) int { return max(0, slices.Index(states[:], s)) }

func (p indexEntry) number() uint64 { return uint64(p >> stateBits) }
func (p indexEntry) state() State   { return states[p&(1<<stateBits-1)] }

func newIndex() index { return index{at: map[uint64]indexEntry{}} }

func (x *index) count(s State) int { return x.counts[stateNumber(s)] }

func hashID(id []byte) uint64 { return xxhash.Sum64(id) }

// put records an entry as the latest of its id. If the id was already indexed, it returns the number of the file that held
// the previous record.
func (x *index) put(h uint64, p indexEntry) (before uint64, duplicate bool) {
	old, duplicate := x.at[h]
	if duplicate {
		x.sub(old)
	}

	x.at[h] = p
	x.counts[stateNumber(p.state())]++
	return old.number(), duplicate
}

func (x *index) sub(p indexEntry) { x.counts[stateNumber(p.state())]-- }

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

// StateOfLine returns the state of a record without parsing its line.
func StateOfLine(line []byte) State {
	_, state, _ := headOf(line)
	return state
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
	for _, known := range states {
		if ok && string(word) == string(known) {
			return id, known, true
		}
	}
	return nil, "", false
}
