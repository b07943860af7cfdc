package peer

import (
	"bufio"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
)

// Peer requests and their responses share a connection; the id pairs them, so responses come in any order.
//
//	request  +--------+------+-----+------------+------------+-----------+--------+-------+------+
//	         | length | 1    | id  | timeout ms | method len | grant len | method | grant | body |
//	         | u32    | u8   | u64 | u32        | u8         | u16       |        |       |      |
//	         +--------+------+-----+------------+------------+-----------+--------+-------+------+
//	response +--------+------+-----+--------+------+
//	         | length | 2    | id  | status | body |
//	         | u32    | u8   | u64 | u8     |      |
//	         +--------+------+-----+--------+------+
//
// Integers are little-endian, and length counts the bytes after it. Unless the status is ok, the body of a
// response is the error text.
const (
	frameRequest  = 1
	frameResponse = 2
	maxFrame      = 16 << 20

	statusOK        = 0
	statusError     = 1 // the handler failed
	statusBusy      = 2 // not started: too many requests at once
	statusUnknown   = 3 // not started: no such method
	statusRejected  = 4 // not started: the grant is rejected
	statusNotMember = 5 // not started: the sender is not a member

	statusAbandoned = 255 // local only: the caller stopped waiting

	requestFixed = 16
)

// ErrFrame means that a message is malformed or larger than 16 MiB.
var ErrFrame = errors.New("bad frame")

type request struct {
	id     uint64
	millis uint32
	method string
	grant  []byte // see WithGrant; empty for a node's own request
	body   []byte
}

func (q *request) writeTo(w *bufio.Writer) error {
	b := binary.LittleEndian.AppendUint32(w.AvailableBuffer(), uint32(requestFixed+len(q.method)+len(q.grant)+len(q.body)))
	b = append(b, frameRequest)
	b = binary.LittleEndian.AppendUint64(b, q.id)
	b = binary.LittleEndian.AppendUint32(b, q.millis)
	b = append(b, byte(len(q.method)))
	b = binary.LittleEndian.AppendUint16(b, uint16(len(q.grant)))
	b = append(append(b, q.method...), q.grant...)

	if _, err := w.Write(b); err != nil {
		return err
	}
	_, err := w.Write(q.body)
	return err
}

type response struct {
	id     uint64
	status uint8
	body   []byte
}

func (r *response) writeTo(w *bufio.Writer) error {
	b := binary.LittleEndian.AppendUint32(w.AvailableBuffer(), uint32(10+len(r.body)))
	b = append(b, frameResponse)
	b = binary.LittleEndian.AppendUint64(b, r.id)
	b = append(b, r.status)

	if _, err := w.Write(b); err != nil {
		return err
	}
	_, err := w.Write(r.body)
	return err
}

// readFrame returns one frame without its length field.
func readFrame(r *bufio.Reader) ([]byte, error) {
	var head [4]byte
	if _, err := io.ReadFull(r, head[:]); err != nil {
		return nil, err
	}

	n := binary.LittleEndian.Uint32(head[:])
	if n == 0 || n > maxFrame {
		return nil, fmt.Errorf("%w: length %d", ErrFrame, n)
	}
	return ReadGrowing(r, int(n))
}

// readAhead is the most memory that a length field alone can make this node allocate.
const readAhead = 256 << 10

// ReadGrowing reads n bytes and allocates as they arrive: 256 KiB at first, then at most four times the bytes
// received.
func ReadGrowing(r io.Reader, n int) ([]byte, error) {
	b := make([]byte, min(n, readAhead))
	at := 0
	for {
		read, err := io.ReadFull(r, b[at:])
		at += read
		if err != nil {
			return nil, err
		}
		if at == n {
			return b, nil
		}

		grown := make([]byte, min(n, 4*at))
		copy(grown, b)
		b = grown
	}
}

func parseRequest(b []byte) (request, error) {
	if len(b) < requestFixed || b[0] != frameRequest {
		return request{}, fmt.Errorf("%w: not a request (%d bytes)", ErrFrame, len(b))
	}

	methodEnd := requestFixed + int(b[13])
	grantEnd := methodEnd + int(binary.LittleEndian.Uint16(b[14:]))
	if len(b) < grantEnd || grantEnd-methodEnd > maxGrant {
		return request{}, fmt.Errorf("%w: a request of %d bytes", ErrFrame, len(b))
	}

	return request{
		id:     binary.LittleEndian.Uint64(b[1:]),
		millis: binary.LittleEndian.Uint32(b[9:]),
		method: string(b[requestFixed:methodEnd]),
		grant:  b[methodEnd:grantEnd:grantEnd],
		body:   b[grantEnd:],
	}, nil
}

func parseResponse(b []byte) (response, error) {
	if len(b) < 10 || b[0] != frameResponse {
		return response{}, fmt.Errorf("%w: not a response (%d bytes)", ErrFrame, len(b))
	}
	return response{id: binary.LittleEndian.Uint64(b[1:]), status: b[9], body: b[10:]}, nil
}
