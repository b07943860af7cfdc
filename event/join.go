package event

import (
	"encoding/binary"
	"fmt"
)

// Joiner builds a request from events of other requests, without decoding or hashing them again. The zero value
// is ready to use.
type Joiner struct {
	envelopes, payload []byte

	// The most recent source request, its decompressed payload, and the offsets of its events.
	from   *Request
	plain  []byte
	starts []int
}

// Add appends event i of a request.
func (j *Joiner) Add(req *Request, i int) error {
	if j.from != req {
		if err := j.open(req); err != nil {
			return err
		}
	}

	j.envelopes = append(j.envelopes, req.envelopes[i*envelopeSize:][:envelopeSize]...)
	j.payload = append(j.payload, j.plain[j.starts[i]:j.starts[i+1]]...)
	return nil
}

// AddErased appends a placeholder for an event whose content has been erased.
func (j *Joiner) AddErased() {
	var envelope [envelopeSize]byte
	envelope[44] = byte(FlagErased)
	j.envelopes = append(j.envelopes, envelope[:]...)
}

// Erased reports whether the envelope comes from Joiner.AddErased.
func (x Envelope) Erased() bool { return x.Flags&FlagErased != 0 }

// open makes req the current request. It decompresses the payload if necessary, and finds where each event starts.
func (j *Joiner) open(req *Request) error {
	j.from = nil
	j.plain = req.payload
	j.starts = append(j.starts[:0], 0)
	if req.compressed {
		var err error
		if j.plain, err = decompress(req.payload, req.raw); err != nil {
			return fmt.Errorf("%w: %w", ErrNotRequest, err)
		}
	}

	at := 0
	for i := range req.Len() {
		at += int(req.Envelope(i).Length)
		j.starts = append(j.starts, at)
	}
	if at != len(j.plain) {
		return fmt.Errorf("%w: the events have %d bytes, the payload %d", ErrNotRequest, at, len(j.plain))
	}

	j.from = req
	return nil
}

// Len returns the number of events added.
func (j *Joiner) Len() int { return len(j.envelopes) / envelopeSize }

// Bytes returns the uncompressed size of the events added.
func (j *Joiner) Bytes() int { return len(j.payload) }

// Reset removes all events from the Joiner.
func (j *Joiner) Reset() { j.envelopes, j.payload = j.envelopes[:0], j.payload[:0] }

// Encode returns the request. It omits the spec version and source offset, which are already committed.
func (j *Joiner) Encode(channelIndex uint64) []byte {
	scratch := getBuffer(0)
	defer putBuffer(scratch)
	stored, compressed := compress(scratch, j.payload)
	var flags byte
	if compressed {
		flags |= flagS2
	}

	dst := make([]byte, 0, requestHeader+len(j.envelopes)+len(stored))
	dst = append(dst, requestVersion, flags, 0, 0)
	dst = binary.LittleEndian.AppendUint32(dst, uint32(j.Len()))
	dst = binary.LittleEndian.AppendUint64(dst, channelIndex)
	dst = binary.LittleEndian.AppendUint64(dst, 0)
	dst = binary.LittleEndian.AppendUint32(dst, uint32(len(stored)))
	dst = binary.LittleEndian.AppendUint32(dst, uint32(len(j.payload)))
	return append(append(dst, j.envelopes...), stored...)
}
