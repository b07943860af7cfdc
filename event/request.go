package event

import (
	"encoding/binary"
	"fmt"
	"slices"
)

// A request, version 1 (docs/internals/format/request.md). Integers are little-endian.
//
//	 0         1         2         4         8                  16                 24         28         32
//	+---------+---------+---------+---------+------------------+------------------+----------+----------+
//	| version | flags   | 0       | count   | channel index    | spec version     | stored   | raw      |
//	| u8 = 1  | u8      | u16     | u32     | u64              | u64              | u32      | u32      |
//	+---------+---------+---------+---------+------------------+------------------+----------+----------+
//	| source offset, if flags say so: 24 bytes, u16, u16, source, partition                             |
//	+---------------------------------------------------------------------------------------------------+
//	| count envelopes of 48 bytes                                                                       |
//	+---------------------------------------------------------------------------------------------------+
//	| payload, stored bytes: count events one after the other , raw bytes; S2 if flags say so           |
//	+---------------------------------------------------------------------------------------------------+
//
// An envelope:
//
//	 0                16        24             32          40       44      45   48
//	+----------------+---------+--------------+-----------+--------+-------+----+
//	| dedup key      | id hash | content hash | order key | length | flags | 0  |
//	| 16 bytes       | u64     | u64          | u64       | u32    | u8    | 3  |
//	+----------------+---------+--------------+-----------+--------+-------+----+
//
// The request has no checksum of its own, because it is stored inside a log record and travels between nodes inside the
// chunks of a connection (package peer), and both have one. DecodeRequest checks the structure: all lengths must add up,
// and no reserved bit may be set.
const (
	requestVersion = 1
	requestHeader  = 32
	envelopeSize   = 48

	flagS2         = 1 << 0
	flagOffset     = 1 << 1
	knownFlags     = flagS2 | flagOffset
	knownEventFlag = FlagServerID | FlagPoison | FlagErased | FlagFirstWins
)

// MaxPayloadBytes limits the uncompressed events of a request, and thus a reader's allocations. EncodeRequest
// rejects a larger request.
const MaxPayloadBytes = 128 << 20

// MaxOffsetNameBytes bounds the source and the partition of a source offset.
const MaxOffsetNameBytes = 1024

// Offset is a source offset with the source and partition it belongs to.
type Offset struct {
	Source, Partition string
	SourceOffset
}

// RequestHeader holds the fields shared by all events of a request.
type RequestHeader struct {
	// ChannelIndex is the creation index of the channel, SpecVersion the version of its spec that validated
	// the events.
	ChannelIndex, SpecVersion uint64
	// Offset is committed together with the events, if there is one.
	Offset *Offset
}

// Flags are properties of an event that are not part of its content.
type Flags uint8

const (
	// FlagServerID means that the server generated the id. The event is not deduplicated, and its dedup key is zero.
	FlagServerID Flags = 1 << 0

	// FlagPoison means that the event is stored although it is invalid for its channel. No emitter delivers it.
	FlagPoison Flags = 1 << 1

	// FlagErased marks the placeholder of an erased event in a copy of a request. It has no bytes, and decodes as the zero
	// Event.
	FlagErased Flags = 1 << 2

	// FlagFirstWins means that the event is dropped if an event with other content has its id. It needs feature level 2, below
	// which that holds for every event.
	FlagFirstWins Flags = 1 << 3
)

// Envelope is the metadata that the state machine needs for an event. It is stored uncompressed.
type Envelope struct {
	// DedupKey is DedupKeyOf the event, or zero with FlagServerID.
	DedupKey [16]byte
	// IDHash and ContentHash are IDHashOf and ContentHashOf; OrderKey is the hash of the order key, 0 for none.
	IDHash, ContentHash, OrderKey uint64
	// Length is the size of the event in the payload before compression.
	Length uint32
	Flags  Flags
}

// Identity says how an event is deduplicated from feature level 2.
type Identity struct {
	Content   uint64 // replaces ContentHashOf
	FirstWins bool   // see FlagFirstWins
	// ReusedID is the id that a result of AsConflict has arrived with. Its dedup key is then the ConflictKey of that id.
	ReusedID string
}

// EncodeRequest appends a request of the events, growing dst once. poison and identities are nil or have one element per
// event. The payload is compressed if that saves at least 1/16.
func EncodeRequest(dst []byte, hdr RequestHeader, key HashKey, events []Event, poison []bool, identities []Identity) ([]byte, error) {
	if poison != nil && len(poison) != len(events) {
		return nil, fmt.Errorf("encode batch: %d events, %d poison marks", len(events), len(poison))
	}

	size := 0
	flags := byte(0)
	offset := []byte(nil)
	for i := range events {
		size += recordBound(&events[i])
		if size > MaxPayloadBytes {
			return nil, tooLarge(MaxPayloadBytes, "the events with their attributes are larger than the limit of %d bytes", MaxPayloadBytes)
		}
	}

	if hdr.Offset != nil {
		flags |= flagOffset
		var err error
		if offset, err = appendOffset(nil, hdr.Offset); err != nil {
			return nil, fmt.Errorf("encode batch: %w", err)
		}
	}

	envelopes := getBuffer(len(events) * envelopeSize)
	payload := getBuffer(size)
	scratch := getBuffer(0)
	defer func() { putBuffer(envelopes); putBuffer(payload); putBuffer(scratch) }()

	for i := range events {
		e := &events[i]
		before := len(payload.b)
		payload.b = appendEvent(payload.b, e)

		var identity Identity
		if identities == nil {
			identity.Content = ContentHashOf(e)
		} else {
			identity = identities[i]
		}
		envelopes.b = appendEnvelope(envelopes.b, envelopeOf(hdr.ChannelIndex, key, e, identity, poison != nil && poison[i], len(payload.b)-before))
	}

	stored, compressed := compress(scratch, payload.b)
	if compressed {
		flags |= flagS2
	}

	dst = slices.Grow(dst, requestHeader+len(offset)+len(envelopes.b)+len(stored))
	dst = append(dst, requestVersion, flags, 0, 0)
	dst = binary.LittleEndian.AppendUint32(dst, uint32(len(events)))
	dst = binary.LittleEndian.AppendUint64(dst, hdr.ChannelIndex)
	dst = binary.LittleEndian.AppendUint64(dst, hdr.SpecVersion)
	dst = binary.LittleEndian.AppendUint32(dst, uint32(len(stored)))
	dst = binary.LittleEndian.AppendUint32(dst, uint32(len(payload.b)))
	dst = append(append(dst, offset...), envelopes.b...)
	return append(dst, stored...), nil
}

func envelopeOf(channelIndex uint64, key HashKey, e *Event, identity Identity, poison bool, length int) Envelope {
	x := Envelope{
		IDHash:      IDHashOf(e.ID),
		ContentHash: identity.Content,
		OrderKey:    orderKeyOf(e),
		Length:      uint32(length),
	}

	switch {
	case e.ServerID:
		x.Flags |= FlagServerID
	case identity.ReusedID != "":
		x.DedupKey = ConflictKey(DedupKeyOf(key, channelIndex, e.Source, identity.ReusedID), identity.Content)
	default:
		x.DedupKey = DedupKeyOf(key, channelIndex, e.Source, e.dedupID())
	}

	if identity.FirstWins && !e.ServerID {
		x.Flags |= FlagFirstWins
	}
	if poison {
		x.Flags |= FlagPoison
	}
	return x
}

func appendEnvelope(dst []byte, x Envelope) []byte {
	dst = append(dst, x.DedupKey[:]...)
	dst = binary.LittleEndian.AppendUint64(dst, x.IDHash)
	dst = binary.LittleEndian.AppendUint64(dst, x.ContentHash)
	dst = binary.LittleEndian.AppendUint64(dst, x.OrderKey)
	dst = binary.LittleEndian.AppendUint32(dst, x.Length)
	return append(dst, byte(x.Flags), 0, 0, 0)
}

func appendOffset(dst []byte, o *Offset) ([]byte, error) {
	for _, name := range []string{o.Source, o.Partition} {
		if len(name) > MaxOffsetNameBytes {
			return nil, fmt.Errorf("the source or partition of an offset has %d bytes, more than %d", len(name), MaxOffsetNameBytes)
		}
	}

	dst = o.SourceOffset.Append(dst)
	dst = binary.LittleEndian.AppendUint16(dst, uint16(len(o.Source)))
	dst = binary.LittleEndian.AppendUint16(dst, uint16(len(o.Partition)))
	dst = append(dst, o.Source...)
	return append(dst, o.Partition...), nil
}
