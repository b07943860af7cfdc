package bucket

import (
	"encoding/binary"
	"encoding/json"
	"fmt"
	"hash/crc32"

	"github.com/google/uuid"

	"penstock/internal/formats"
)

// The keys of objects. The first part of a key is the object's kind.
const (
	headKey        = "head"
	logPrefix      = "log/"
	packPrefix     = "pack/"
	snapshotPrefix = "snapshot/"
	catalogPrefix  = "catalog/"
	probePrefix    = "probe/"
)

func logKey(number uint64) string { return fmt.Sprintf("%s%020d", logPrefix, number) }

// Every object has this frame. Integers are little-endian, and the CRC covers all bytes before it.
//
//	| magic 4 | version u32 | body | crc32c u32 |
const (
	headMagic     = "PSbh"
	catalogMagic  = "PSbc"
	segmentMagic  = "PSbl"
	snapshotMagic = "PSbs"

	formatVersion = formats.Version
	frameBytes    = 12
)

var (
	le         = binary.LittleEndian
	castagnoli = crc32.MakeTable(crc32.Castagnoli)
)

func beginFrame(magic string, bodyBytes int) []byte {
	return le.AppendUint32(append(make([]byte, 0, frameBytes+bodyBytes), magic...), formatVersion)
}

func endFrame(b []byte) []byte { return le.AppendUint32(b, crc32.Checksum(b, castagnoli)) }

func frame(magic string, body []byte) []byte {
	return endFrame(append(beginFrame(magic, len(body)), body...))
}

// unframe checks an object's magic, checksum and format version, and returns its body.
func unframe(key, magic string, b []byte) (body []byte, err error) {
	end := len(b) - 4
	switch {
	case len(b) < frameBytes || string(b[:4]) != magic:
		return nil, damaged("%s does not begin with %s", key, magic)
	case crc32.Checksum(b[:end], castagnoli) != le.Uint32(b[end:]):
		return nil, damaged("%s has a wrong checksum", key)
	}

	if err := formats.Check("the log in the bucket", le.Uint32(b[4:]), formatVersion); err != nil {
		return nil, fmt.Errorf("%s: %w", key, err)
	}
	return b[8:end], nil
}

func damaged(format string, args ...any) error {
	return fmt.Errorf("%w: %s", ErrDamaged, fmt.Sprintf(format, args...))
}

func encodeJSON[T Head | catalog](magic string, v T) []byte {
	body, _ := json.Marshal(v) // neither type has a value that could fail
	return frame(magic, body)
}

func decodeJSON[T Head | catalog](key, magic string, b []byte) (v T, err error) {
	body, err := unframe(key, magic, b)
	if err != nil {
		return v, err
	}
	if err := json.Unmarshal(body, &v); err != nil {
		return v, damaged("%s: %v", key, err)
	}
	return v, nil
}

// Entry is one entry of the log. Indexes begin at 1 and have no gaps. Data has at most 16 MiB.
type Entry struct {
	Index, Term uint64
	Type        uint8
	Data        []byte
}

func (e Entry) size() int { return entryHeaderBytes + len(e.Data) }

// segment is a log object, or a pack if its number is 0. A log object without entries is a fence.
//
//	body   | cluster id 16 | epoch u64 | number u64 | entry ... |
//	entry  | index u64 | term u64 | type u8 | length u32 | data |
type segment struct {
	cluster       uuid.UUID
	epoch, number uint64
	entries       []Entry
}

const (
	segmentHeaderBytes = 32
	entryHeaderBytes   = 21
	fenceBytes         = frameBytes + segmentHeaderBytes
)

func (s segment) encode() []byte {
	size := segmentHeaderBytes
	for _, e := range s.entries {
		size += e.size()
	}

	b := append(beginFrame(segmentMagic, size), s.cluster[:]...)
	b = le.AppendUint64(le.AppendUint64(b, s.epoch), s.number)

	for _, e := range s.entries {
		b = append(le.AppendUint64(le.AppendUint64(b, e.Index), e.Term), e.Type)
		b = append(le.AppendUint32(b, uint32(len(e.Data))), e.Data...)
	}
	return endFrame(b)
}

// decodeSegment returns entries that point into data.
func decodeSegment(key string, data []byte) (s segment, err error) {
	b, err := unframe(key, segmentMagic, data)
	if err != nil {
		return s, err
	}

	if len(b) < segmentHeaderBytes {
		return s, damaged("%s ends within its header", key)
	}
	s = segment{cluster: uuid.UUID(b), epoch: le.Uint64(b[16:]), number: le.Uint64(b[24:])}

	for b = b[segmentHeaderBytes:]; len(b) > 0; {
		if len(b) < entryHeaderBytes || uint64(le.Uint32(b[17:])) > uint64(len(b)-entryHeaderBytes) {
			return s, damaged("%s ends within an entry", key)
		}

		end := entryHeaderBytes + int(le.Uint32(b[17:]))
		s.entries = append(s.entries, Entry{
			Index: le.Uint64(b),
			Term:  le.Uint64(b[8:]),
			Type:  b[16],
			Data:  b[entryHeaderBytes:end:end],
		})
		b = b[end:]
	}
	return s, nil
}
