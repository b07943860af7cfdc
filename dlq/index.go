package dlq

import (
	"bytes"
	"slices"

	"github.com/cespare/xxhash/v2"
)

// index maps each id to the place of its latest record. It takes about 40 bytes per id, or 200 MB for 5 GB
// of 1 kB records. Ids with the same 64-bit hash count as one, but a lookup compares the full id.
type index struct {
	at     map[uint64]indexEntry
	counts [len(states)]int
}

// states lists the states in the order of their numbers in an indexEntry.
var states = [...]State{Dead, Poison, Parked}

// indexEntry says where the latest record of an id is, and which state it has.
type indexEntry struct {
	numberAndState uint64 // The file's number and the state share a word to keep the index small.
	offset         int64  // of the line in its file
}

const stateBits = 2

func newIndexEntry(number uint64, offset int64, s State) indexEntry {
	return indexEntry{numberAndState: number<<stateBits | uint64(stateNumber(s)), offset: offset}
}

func stateNumber(s State) int { return max(0, slices.Index(states[:], s)) }

func (p indexEntry) number() uint64 { return p.numberAndState >> stateBits }
func (p indexEntry) state() State   { return states[p.numberAndState&(1<<stateBits-1)] }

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

// move follows the records of file from, whose lines are now in file to, at the offsets that newOffset returns.
func (x *index) move(from, to uint64, newOffset func(old int64) int64) {
	for h, p := range x.at {
		if p.number() == from {
			x.at[h] = newIndexEntry(to, newOffset(p.offset), p.state())
		}
	}
}

// IDOfLine returns the id of a record without parsing its line. ok is false unless the line is intact and of this format.
func IDOfLine(line []byte) (id string, ok bool) {
	head, _, ok := headOf(line)
	return string(head), ok && checkLine(line) == nil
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
