package event

import (
	"encoding/binary"
	"fmt"
)

// Request holds the events of one ingest request, as the log stores them. Its payload stays compressed until Events is called.
type Request struct {
	hdr        RequestHeader
	envelopes  []byte // count times envelopeSize
	payload    []byte // as stored
	raw        int
	compressed bool
}

// Header returns the header.
func (req *Request) Header() RequestHeader { return req.hdr }

// Len returns the number of events.
func (req *Request) Len() int { return len(req.envelopes) / envelopeSize }

// PayloadBytes returns the size of all events before compression.
func (req *Request) PayloadBytes() int { return req.raw }

// Compressed reports whether Events decompresses the payload. The events' data then shares one new buffer. Otherwise
// it shares the bytes that the request was decoded from.
func (req *Request) Compressed() bool { return req.compressed }

// Envelope returns the envelope of event i.
func (req *Request) Envelope(i int) Envelope {
	p := req.envelopes[i*envelopeSize:][:envelopeSize]
	return Envelope{
		DedupKey:    [16]byte(p[:16]),
		IDHash:      binary.LittleEndian.Uint64(p[16:]),
		ContentHash: binary.LittleEndian.Uint64(p[24:]),
		OrderKey:    binary.LittleEndian.Uint64(p[32:]),
		Length:      binary.LittleEndian.Uint32(p[40:]),
		Flags:       Flags(p[44]),
	}
}

// DedupKey returns a pointer to the dedup key of event i within the request.
func (req *Request) DedupKey(i int) *[16]byte { return (*[16]byte)(req.envelopes[i*envelopeSize:]) }

// DecodeRequest validates the structure of a request, including every length, without decompressing it. The
// result aliases b, and its allocations do not grow with b. Errors wrap ErrNotRequest.
func DecodeRequest(b []byte) (*Request, error) {
	if len(b) < requestHeader {
		return nil, fmt.Errorf("%w: %d bytes, the header has %d", ErrNotRequest, len(b), requestHeader)
	}
	if b[0] != requestVersion {
		return nil, fmt.Errorf("%w: format version %d, this build reads %d", ErrNotRequest, b[0], requestVersion)
	}
	flags := b[1]
	if flags&^knownFlags != 0 || b[2] != 0 || b[3] != 0 {
		return nil, fmt.Errorf("%w: unknown flags %#x, reserved bytes %#x", ErrNotRequest, flags, b[2:4])
	}

	count := uint64(binary.LittleEndian.Uint32(b[4:]))
	stored := uint64(binary.LittleEndian.Uint32(b[24:]))
	raw := uint64(binary.LittleEndian.Uint32(b[28:]))
	out := &Request{
		hdr:        RequestHeader{ChannelIndex: binary.LittleEndian.Uint64(b[8:]), SpecVersion: binary.LittleEndian.Uint64(b[16:])},
		raw:        int(raw),
		compressed: flags&flagS2 != 0,
	}

	rest := b[requestHeader:]
	if flags&flagOffset != 0 {
		var err error
		if out.hdr.Offset, rest, err = decodeOffset(rest); err != nil {
			return nil, fmt.Errorf("%w: %w", ErrNotRequest, err)
		}
	}

	if count*envelopeSize+stored != uint64(len(rest)) {
		return nil, fmt.Errorf("%w: %d events and %d bytes of payload do not fill %d bytes", ErrNotRequest, count, stored, len(rest))
	}
	if raw > MaxPayloadBytes || (!out.compressed && raw != stored) || (out.compressed && stored >= raw) {
		return nil, fmt.Errorf("%w: payload of %d bytes stored in %d", ErrNotRequest, raw, stored)
	}

	out.envelopes, out.payload = rest[:count*envelopeSize], rest[count*envelopeSize:]
	return out, out.checkEnvelopes()
}

func (req *Request) checkEnvelopes() error {
	sum := uint64(0)
	for p := req.envelopes; len(p) > 0; p = p[envelopeSize:] {
		sum += uint64(binary.LittleEndian.Uint32(p[40:]))
		if Flags(p[44])&^knownEventFlag != 0 || p[45]|p[46]|p[47] != 0 {
			return fmt.Errorf("%w: an envelope with unknown flags %#x", ErrNotRequest, p[44:48])
		}
	}
	if sum != uint64(req.raw) {
		return fmt.Errorf("%w: the events have %d bytes, the payload %d", ErrNotRequest, sum, req.raw)
	}
	return nil
}

func decodeOffset(b []byte) (*Offset, []byte, error) {
	const fixed = SourceOffsetSize + 4
	if len(b) < fixed {
		return nil, nil, fmt.Errorf("%d bytes for a source offset", len(b))
	}

	so, err := DecodeSourceOffset(b[:SourceOffsetSize])
	if err != nil {
		return nil, nil, err
	}

	source := int(binary.LittleEndian.Uint16(b[SourceOffsetSize:]))
	partition := int(binary.LittleEndian.Uint16(b[SourceOffsetSize+2:]))
	b = b[fixed:]
	if source > MaxOffsetNameBytes || partition > MaxOffsetNameBytes || source+partition > len(b) {
		return nil, nil, fmt.Errorf("a source of %d and a partition of %d bytes in %d", source, partition, len(b))
	}

	names := string(b[:source+partition])
	return &Offset{Source: names[:source], Partition: names[source:], SourceOffset: so}, b[source+partition:], nil
}

// Events decompresses and decodes all events. It allocates at most PayloadBytes plus the events themselves.
// Errors wrap ErrNotRequest.
func (req *Request) Events() ([]Event, error) {
	payload := req.payload
	if req.compressed {
		var err error
		if payload, err = decompress(req.payload, req.raw); err != nil {
			return nil, fmt.Errorf("%w: %w", ErrNotRequest, err)
		}
	}

	events := make([]Event, req.Len())
	for i := range events {
		x := req.Envelope(i)
		if x.Erased() && x.Length == 0 {
			continue
		}

		if err := decodeEvent(payload[:x.Length:x.Length], &events[i]); err != nil {
			return nil, fmt.Errorf("%w: event %d: %w", ErrNotRequest, i, err)
		}
		events[i].ServerID = x.Flags&FlagServerID != 0
		payload = payload[x.Length:]
	}
	return events, nil
}
