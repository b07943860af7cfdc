package repair

import (
	"encoding/binary"
	"fmt"
	"hash/crc32"
	"time"

	"github.com/hashicorp/raft"

	"penstock/cluster/peer"
)

const (
	methodLogRead    = "cluster.log-read"
	maxResponseBytes = 4 << 20 // of entries in one response; one entry always fits
	wireVersion      = 1
	responseHeader   = 24
	entryHeader      = 33
)

var castagnoli = crc32.MakeTable(crc32.Castagnoli)

// logRequest asks for the entries [from, to]. The anchor is a later entry that the sender still has. If the
// receiver has it too, both logs are equal up to there (Raft's log matching property).
//
//	+---------+------+-------+------------+
//	| version | from | to    | anchor     |    anchor 0: none
//	| u32     | u64  | u64   | u64 + term |
//	+---------+------+-------+------------+
type logRequest struct {
	from, to, anchor, anchorTerm uint64
}

func (q logRequest) encode() []byte {
	b := binary.LittleEndian.AppendUint32(nil, wireVersion)
	for _, v := range []uint64{q.from, q.to, q.anchor, q.anchorTerm} {
		b = binary.LittleEndian.AppendUint64(b, v)
	}
	return b
}

func decodeLogRequest(b []byte) (logRequest, error) {
	if len(b) != 36 || binary.LittleEndian.Uint32(b) != wireVersion {
		return logRequest{}, fmt.Errorf("%w: log request of %d bytes", peer.ErrFrame, len(b))
	}

	var q logRequest

	for i, v := range []*uint64{&q.from, &q.to, &q.anchor, &q.anchorTerm} {
		*v = binary.LittleEndian.Uint64(b[4+8*i:])
	}
	return q, nil
}

// repairResponse holds as many of the readable entries as fit, in order. The sender continues at next.
//
//	+---------+--------+-----------+------+-----------------------------------------------------------------------------+--------+
//	| version | flags  | committed | next | entries                                                                     | crc32c |
//	| u32     | u32    | u64       | u64  | index u64, term u64, type u8, at i64, data len u32, ext len u32, data, ext  | u32    |
//	+---------+--------+-----------+------+-----------------------------------------------------------------------------+--------+
//
// Flag 1 means that the responder has the anchor. The field at holds Unix nanoseconds, or 0 if it is not set. The CRC
// covers everything before it.
type repairResponse struct {
	anchored  bool
	committed uint64
	next      uint64
	entries   []*raft.Log
}

func (l *repairResponse) encode() []byte {
	b := binary.LittleEndian.AppendUint32(nil, wireVersion)
	flags := uint32(0)
	if l.anchored {
		flags = 1
	}
	b = binary.LittleEndian.AppendUint32(b, flags)
	b = binary.LittleEndian.AppendUint64(b, l.committed)
	b = binary.LittleEndian.AppendUint64(b, l.next)

	for _, e := range l.entries {
		b = binary.LittleEndian.AppendUint64(b, e.Index)
		b = binary.LittleEndian.AppendUint64(b, e.Term)
		b = append(b, byte(e.Type))

		at := int64(0)
		if !e.AppendedAt.IsZero() {
			at = e.AppendedAt.UnixNano()
		}

		b = binary.LittleEndian.AppendUint64(b, uint64(at))
		b = binary.LittleEndian.AppendUint32(b, uint32(len(e.Data)))
		b = binary.LittleEndian.AppendUint32(b, uint32(len(e.Extensions)))
		b = append(append(b, e.Data...), e.Extensions...)
	}
	return binary.LittleEndian.AppendUint32(b, crc32.Checksum(b, castagnoli))
}

func decodeRepairResponse(b []byte) (*repairResponse, error) {
	if len(b) < responseHeader+4 {
		return nil, fmt.Errorf("%w: %d bytes of entries", peer.ErrFrame, len(b))
	}

	end := len(b) - 4
	if crc32.Checksum(b[:end], castagnoli) != binary.LittleEndian.Uint32(b[end:]) {
		return nil, fmt.Errorf("%w: entries: checksum", peer.ErrFrame)
	}
	if v := binary.LittleEndian.Uint32(b); v != wireVersion {
		return nil, fmt.Errorf("%w: entries of version %d", peer.ErrFrame, v)
	}

	resp := &repairResponse{
		anchored:  binary.LittleEndian.Uint32(b[4:])&1 != 0,
		committed: binary.LittleEndian.Uint64(b[8:]),
		next:      binary.LittleEndian.Uint64(b[16:]),
	}

	for b = b[responseHeader:end]; len(b) > 0; {
		if len(b) < entryHeader {
			return nil, fmt.Errorf("%w: entry cut short", peer.ErrFrame)
		}

		e := &raft.Log{
			Index: binary.LittleEndian.Uint64(b),
			Term:  binary.LittleEndian.Uint64(b[8:]),
			Type:  raft.LogType(b[16]),
		}
		if at := int64(binary.LittleEndian.Uint64(b[17:])); at != 0 {
			e.AppendedAt = time.Unix(0, at)
		}

		dataLen := uint64(binary.LittleEndian.Uint32(b[25:]))
		extLen := uint64(binary.LittleEndian.Uint32(b[29:]))
		b = b[entryHeader:]
		if dataLen+extLen > uint64(len(b)) {
			return nil, fmt.Errorf("%w: entry cut short", peer.ErrFrame)
		}

		if dataLen > 0 {
			e.Data = b[:dataLen:dataLen]
		}
		if extLen > 0 {
			e.Extensions = b[dataLen : dataLen+extLen : dataLen+extLen]
		}
		resp.entries = append(resp.entries, e)
		b = b[dataLen+extLen:]
	}
	return resp, nil
}
