package peer

import (
	"encoding/binary"
	"errors"
	"fmt"
	"hash/crc32"
	"io"

	"penstock/cluster/uid"
	"penstock/internal/formats"
)

// Every connection starts with a header. The acceptor closes the connection without a response if it rejects
// the header. Otherwise both sides go on to prove a gossip key (handshake.go).
//
//	+--------+---------+------+-------+------------+----------+--------+--------+------+----+
//	| magic  | version | kind | group | cluster id | from len | to len | crc32c | from | to |
//	| "PSTK" | u8      | u8   | u16   | 16 bytes   | u8       | u8     | u32    |      |    |
//	+--------+---------+------+-------+------------+----------+--------+--------+------+----+
//
// Integers are little-endian, and the CRC covers all other fields. `to` is the intended node, and any other
// node rejects the connection. So votes and entries never reach the wrong node after two nodes swap
// addresses. group is reserved and must be 0.
const (
	headerMagic   = "PSTK"
	headerVersion = formats.Version
	headerFixed   = 30
)

// Kind is the purpose of a connection.
type Kind uint8

// The kinds of connections.
const (
	KindRaft  Kind = 1
	KindPeer  Kind = 2 // requests
	KindHello Kind = 3 // on the gossip port; cluster id and `to` may be empty
	// KindGossip is a stream of memberlist, on the gossip port; `to` is empty.
	KindGossip Kind = 4
)

// Header starts a connection. From and To are node ids.
type Header struct {
	Kind     Kind
	Group    uint16
	Cluster  uid.ID
	From, To string // on a Raft connection, To is a voter id (V2)
}

var (
	errBadHeader = errors.New("bad connection header")
	// ErrVersion means that the other node runs an incompatible version of Penstock.
	ErrVersion = errors.New("another version of the connection header")
)

func (h Header) encode() []byte {
	b := make([]byte, headerFixed, headerFixed+len(h.From)+len(h.To))
	copy(b, headerMagic)
	b[4], b[5] = headerVersion, byte(h.Kind)
	binary.LittleEndian.PutUint16(b[6:], h.Group)
	copy(b[8:24], h.Cluster[:])
	b[24], b[25] = byte(len(h.From)), byte(len(h.To))
	b = append(append(b, h.From...), h.To...)
	binary.LittleEndian.PutUint32(b[26:], headerCRC(b))
	return b
}

var castagnoli = crc32.MakeTable(crc32.Castagnoli)

func headerCRC(b []byte) uint32 {
	return crc32.Update(crc32.Checksum(b[:26], castagnoli), castagnoli, b[headerFixed:])
}

// readHeader reads and validates a connection's header. It never reads past the header.
func readHeader(r io.Reader) (Header, error) {
	b := make([]byte, headerFixed, headerFixed+maxNodeID+maxVoterID)
	if _, err := io.ReadFull(r, b); err != nil {
		return Header{}, fmt.Errorf("read connection header: %w", err)
	}

	fromLen, toLen := int(b[24]), int(b[25])
	if string(b[:4]) != headerMagic || fromLen > maxNodeID || toLen > maxVoterID {
		return Header{}, fmt.Errorf("%w: % x", errBadHeader, b[:8])
	}
	if b[4] != headerVersion {
		return Header{}, fmt.Errorf("%w: %d, this node speaks %d", ErrVersion, b[4], headerVersion)
	}

	b = b[:headerFixed+fromLen+toLen]
	if _, err := io.ReadFull(r, b[headerFixed:]); err != nil {
		return Header{}, fmt.Errorf("read connection header: %w", err)
	}
	if headerCRC(b) != binary.LittleEndian.Uint32(b[26:]) {
		return Header{}, fmt.Errorf("%w: checksum", errBadHeader)
	}

	h := Header{Kind: Kind(b[5]), Group: binary.LittleEndian.Uint16(b[6:])}
	if h.Group != 0 {
		return Header{}, fmt.Errorf("%w: Raft group %d is too new, this version has only group 0", ErrVersion, h.Group)
	}
	copy(h.Cluster[:], b[8:24])
	h.From = string(b[headerFixed : headerFixed+fromLen])
	h.To = string(b[headerFixed+fromLen:])
	return h, nil
}

// maxNodeID keeps an id within the one length byte of the connection header.
const maxNodeID = 63

// CheckNodeID returns an error unless id has 1 to 63 letters, digits, dots, underscores or hyphens.
func CheckNodeID(id string) error {
	if id == "" || len(id) > maxNodeID {
		return fmt.Errorf("node id %q: must be 1 to %d characters", id, maxNodeID)
	}

	for _, r := range id {
		ok := (r >= 'a' && r <= 'z') || (r >= 'A' && r <= 'Z') || (r >= '0' && r <= '9') || r == '.' || r == '_' || r == '-'
		if !ok {
			return fmt.Errorf("node id %q: only letters, digits, '.', '_' and '-'", id)
		}
	}
	return nil
}
