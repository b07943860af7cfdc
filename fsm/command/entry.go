package command

import (
	"encoding/binary"
	"fmt"
	"slices"

	"penstock/fsm/internal/wire"
)

// These constants are part of the entry format and must never change.
const (
	entryMagic   = 0xE7 // differs from zero and from every command kind
	entryVersion = 1
	entryHead    = 10 + binary.MaxVarintLen32
)

// Entry is the payload of one Raft log entry: the stamp of the leader's clock (docs/internals/design/membership.md#time) and the
// commands, in order.
type Entry struct {
	Stamp    int64 // unix nanoseconds
	Commands [][]byte
}

// AppendEntry appends the frame around the commands.
//
//	+------+---------+--------------+-------+--------+---------+--------+---------+
//	| 0xE7 | version | stamp  i64le | count | length | command | length | command | ...
//	+------+---------+--------------+-------+--------+---------+--------+---------+
//	  1      1         8              varint  varint   bytes
func AppendEntry(dst []byte, stamp int64, commands [][]byte) []byte {
	size := entryHead
	for _, c := range commands {
		size += binary.MaxVarintLen32 + len(c)
	}

	dst = append(slices.Grow(dst, size), entryMagic, entryVersion)
	dst = wire.AppendWord(dst, uint64(stamp))
	dst = wire.AppendUint(dst, uint64(len(commands)))
	for _, c := range commands {
		dst = wire.AppendBytes(dst, c)
	}
	return dst
}

// StampOf returns the stamp of an entry without decoding the rest. It reports false if b does not begin like one.
func StampOf(b []byte) (stamp int64, ok bool) {
	r := wire.NewReader(b)
	ok = r.Byte() == entryMagic && r.Byte() == entryVersion
	stamp = int64(r.Word())
	return stamp, ok && r.Err() == nil
}

// DecodeEntry decodes the frame without validating the commands, which alias b.
func DecodeEntry(b []byte) (Entry, error) {
	if len(b) >= 2 && b[0] == entryMagic && b[1] != entryVersion {
		return Entry{}, fmt.Errorf("decode entry: version %d: %w", b[1], ErrUnknown)
	}

	r := wire.NewReader(b)
	if m := r.Byte(); m != entryMagic && r.Err() == nil {
		return Entry{}, fmt.Errorf("decode entry: %w: first byte is 0x%02x, want 0x%02x", ErrMalformed, m, entryMagic)
	}
	r.Byte() // the version, which was checked above
	e := Entry{Stamp: int64(r.Word())}

	// A command is at least its kind and its version, with a length before it.
	e.Commands = make([][]byte, 0, r.Count(3))
	for range cap(e.Commands) {
		c := r.Bytes()
		if len(c) < 2 {
			r.Fail("command of %d bytes", len(c))
			break
		}
		e.Commands = append(e.Commands, c)
	}

	if err := r.Done(); err != nil {
		return Entry{}, fmt.Errorf("decode entry: %w", err)
	}
	return e, nil
}
