package queue

import (
	"bytes"
	"encoding/binary"
	"errors"
	"fmt"
	"slices"
	"time"

	"penstock/emit"
	"penstock/internal/delivery"
)

// request has the fields of all methods.
type request struct {
	Queue
	emit.Receive
	// Latest asks for a receive that sees every event committed before it.
	Latest      bool
	Try         try
	Settlements []emit.Settlement

	from string // the node that asks
}

// try says which leases a receive asks for. The numbers travel between nodes.
type try uint8

const (
	firstTry  try = 0 // new ones
	retry     try = 1 // those that an earlier try has begun, or else new ones
	fetchOnly try = 2 // only those that an earlier try has begun
)

const (
	requestVersion  = 1
	requestHeader   = 40 // from the version to the length of the worker's name
	settlementBytes = 21
)

var errBadRequest = errors.New("the request for a queue is malformed, or comes from another version of Penstock")

// encode puts the name first, where peerauth finds it. Integers are little-endian, and leases are in nanoseconds. The
// lease of a receive may be DefaultLease.
//
//	| name of the queue | 0x0A | version u8 = 1 | latest u8 | most u8 | channel u64 | emitter u64 | lease i64 |
//	| id of the receive u64 | try u8 | length u32 | worker | { seq u64 | lease i64 | attempt u32 | acknowledge u8 } ... |
func (q request) encode() []byte {
	le := binary.LittleEndian
	b := make([]byte, 0, len(q.Name)+1+requestHeader+len(q.Worker)+settlementBytes*len(q.Settlements))
	b = append(append(b, q.Name...), '\n', requestVersion, byteOf(q.Latest), byte(q.Most))
	b = le.AppendUint64(le.AppendUint64(b, q.Ref.ChannelIndex), q.Ref.EmitterIndex)
	b = le.AppendUint64(b, uint64(q.Lease))
	b = append(le.AppendUint64(b, q.ID), byte(q.Try))
	b = append(le.AppendUint32(b, uint32(len(q.Worker))), q.Worker...)

	for _, s := range q.Settlements {
		b = le.AppendUint64(le.AppendUint64(b, s.Seq), uint64(s.Lease))
		b = append(le.AppendUint32(b, s.Attempt), byteOf(s.Acknowledge))
	}
	return b
}

func byteOf(yes bool) byte {
	if yes {
		return 1
	}
	return 0
}

func decodeRequest(b []byte) (request, error) {
	le := binary.LittleEndian
	name, b, _ := bytes.Cut(b, []byte("\n"))
	if len(b) < requestHeader || b[0] != requestVersion {
		return request{}, errBadRequest
	}

	length := le.Uint32(b[36:])
	rest := b[requestHeader:]
	if int64(length) > int64(len(rest)) || len(rest[length:])%settlementBytes != 0 {
		return request{}, errBadRequest
	}

	if b[1] > 1 {
		return request{}, unknownValue("latest", b[1])
	}
	if try(b[35]) > fetchOnly {
		return request{}, unknownValue("try", b[35])
	}

	q := request{
		Queue: Queue{string(name), delivery.EmitterRef{ChannelIndex: le.Uint64(b[3:]), EmitterIndex: le.Uint64(b[11:])}},
		Receive: emit.Receive{
			ID:     le.Uint64(b[27:]),
			Worker: string(rest[:length]),
			Most:   int(b[2]),
			Lease:  time.Duration(le.Uint64(b[19:])),
		},
		Latest: b[1] == 1,
		Try:    try(b[35]),
	}
	for s := range slices.Chunk(rest[length:], settlementBytes) {
		if s[20] > 1 {
			return request{}, unknownValue("acknowledge", s[20])
		}
		q.Settlements = append(q.Settlements, emit.Settlement{
			Receipt:     emit.Receipt{Seq: le.Uint64(s), Attempt: le.Uint32(s[16:])},
			Lease:       time.Duration(le.Uint64(s[8:])),
			Acknowledge: s[20] == 1,
		})
	}
	return q, nil
}

func unknownValue(field string, value byte) error {
	return fmt.Errorf("%w: %s has the unknown value %d", errBadRequest, field, value)
}
