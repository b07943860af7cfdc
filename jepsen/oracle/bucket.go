package oracle

import (
	"encoding/binary"
	"fmt"
)

// Object is a log object that the store has accepted.
type Object struct {
	Node   string `json:"node"`   // the sender
	Stored int64  `json:"stored"` // unix ns
	Data   []byte `json:"data"`
}

// Offsets and sizes from docs/internals/format/bucket.md.
const (
	epochAt, numberAt, entriesAt      = 24, 32, 40
	termAt, typeAt, lengthAt, entryAt = 8, 16, 17, 21
	checksumBytes                     = 4
)

var le = binary.LittleEndian

// ReadObjects builds the whole log from the objects in the order of their arrival, and calls apply for each entry
// with commands. It uses no pack and no snapshot, so a mistake in those shows as a difference. After an error it
// sets Problem and keeps the earlier entries.
func ReadObjects(objects []Object, apply func(index, term uint64, data []byte) error) *Log {
	l := &Log{Node: "bucket"}
	for _, o := range live(objects) {
		if err := l.addObject(o, apply); err != nil {
			l.Problem = err.Error()
			break
		}
	}
	return l
}

// live returns the objects up to the first free number, except those behind a fence.
func live(objects []Object) (log []Object) {
	first := map[uint64]Object{} // a late PUT may take a number again after its collection
	for _, o := range objects {
		if len(o.Data) < entriesAt+checksumBytes {
			continue
		}
		if number := le.Uint64(o.Data[numberAt:]); first[number].Data == nil {
			first[number] = o
		}
	}

	var highest uint64
	for number := uint64(1); first[number].Data != nil; number++ {
		if epoch := le.Uint64(first[number].Data[epochAt:]); epoch >= highest {
			highest = epoch
			log = append(log, first[number])
		}
	}
	return log
}

func (l *Log) addObject(o Object, apply func(index, term uint64, data []byte) error) error {
	epoch := le.Uint64(o.Data[epochAt:])
	if n := len(l.ActiveNodes); n == 0 || l.ActiveNodes[n-1].Epoch != epoch {
		l.ActiveNodes = append(l.ActiveNodes, ActiveNode{Owner{Node: o.Node, Epoch: epoch, Since: o.Stored}, uint64(len(l.Entries)) + 1})
	}

	for b := o.Data[entriesAt : len(o.Data)-checksumBytes]; len(b) > 0; {
		if len(b) < entryAt || int(le.Uint32(b[lengthAt:])) > len(b)-entryAt {
			return fmt.Errorf("object %d ends within an entry", le.Uint64(o.Data[numberAt:]))
		}

		end := entryAt + int(le.Uint32(b[lengthAt:]))
		r := record{index: le.Uint64(b), term: le.Uint64(b[termAt:]), typ: b[typeAt], data: b[entryAt:end]}
		e, err := decode(r)
		if err != nil {
			return err
		}
		if r.typ == typeCommand {
			if err := apply(r.index, r.term, r.data); err != nil {
				return err
			}
		}

		l.Entries = append(l.Entries, e)
		b = b[end:]
	}
	return nil
}

// ActiveNode is one epoch of a log in a bucket. Since is the time of its first fence.
type ActiveNode struct {
	Owner
	First uint64 // the index of its first entry
}
