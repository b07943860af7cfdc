package queue

import (
	"bytes"
	"encoding/binary"
	"encoding/json"
	"errors"
	"fmt"
	"slices"

	"penstock/emit"
	"penstock/event"
)

// The methods between nodes. The frame of package peer has the checksum.
// The version in a request also covers its response. A new version needs a feature level, for rolling upgrades.
const (
	methodReceive = "queue.receive"
	methodSettle  = "queue.settle"
	methodCount   = "queue.count"
	methodAwait   = "queue.await"
)

var errMalformed = errors.New("malformed response of the queue's owner")

// result holds what any of the methods returns.
type result struct {
	Settled []emit.Settled `json:"settled,omitempty"`
	Counts  Counts         `json:"counts,omitzero"`
	Ready   bool           `json:"ready,omitempty"`
	Full    bool           `json:"full,omitempty"`    // emit.ErrTooManyLeases
	Failure string         `json:"failure,omitempty"` // the text of emit.ErrUnreadable

	// Timeline is the entry that a node must have applied to compute the ids of the received events.
	Timeline uint64 `json:"timeline,omitempty"`

	received []emit.Received
}

const receivedHeader = 44

// encode serializes the result as JSON followed by the events in binary, because they are most of the bytes. Integers are
// little-endian.
//
//	| JSON | 0x0A | { mark u64 | index u64 | accepted i64 | first i64 | attempt u32 | ordinal u32 | length u32 | event } ... |
func (a result) encode() []byte {
	b, _ := json.Marshal(a) // cannot fail for these types

	le := binary.LittleEndian
	size := 1
	for _, r := range a.received {
		size += receivedHeader + r.Event.StructuredSize()
	}

	b = append(slices.Grow(b, size), '\n')
	for _, r := range a.received {
		b = le.AppendUint64(le.AppendUint64(b, r.Seq), r.Position.Index)
		b = le.AppendUint64(le.AppendUint64(b, uint64(r.Accepted)), uint64(r.First))
		b = le.AppendUint32(le.AppendUint32(le.AppendUint32(b, r.Attempt), r.Position.Ordinal), 0)
		start := len(b)
		b = r.Event.AppendRecord(b)
		le.PutUint32(b[start-4:], uint32(len(b)-start))
	}
	return b
}

func decodeResult(b []byte) (res result, err error) {
	text, b, _ := bytes.Cut(b, []byte("\n"))
	if err := json.Unmarshal(text, &res); err != nil {
		return result{}, fmt.Errorf("%w: %w", errMalformed, err)
	}

	for le := binary.LittleEndian; len(b) > 0; {
		if len(b) < receivedHeader || int(le.Uint32(b[40:])) > len(b)-receivedHeader {
			return result{}, errMalformed
		}
		end := receivedHeader + int(le.Uint32(b[40:]))
		e, err := event.DecodeRecord(b[receivedHeader:end])
		if err != nil {
			return result{}, fmt.Errorf("%w: %w", errMalformed, err)
		}

		res.received = append(res.received, emit.Received{
			Receipt:  emit.Receipt{Seq: le.Uint64(b), Attempt: le.Uint32(b[32:])},
			Position: event.Position{Index: le.Uint64(b[8:]), Ordinal: le.Uint32(b[36:])},
			Accepted: int64(le.Uint64(b[16:])),
			First:    int64(le.Uint64(b[24:])),
			Event:    &e,
		})
		b = b[end:]
	}
	return res, nil
}
