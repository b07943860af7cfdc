// Package archive reads and writes the format of a backup: a header, the state, and a range of log entries
// (docs/internals/format/backup.md).
//
// Both directions stream, and hold one frame in memory. A Reader returns only data whose CRC is correct, and
// reports the end only after the SHA-256 of the whole backup has matched. The state and the payloads of entries
// are opaque here.
package archive

import (
	"errors"
	"fmt"
	"hash/crc32"
	"time"

	"penstock/internal/formats"
)

// A backup is a preamble and a sequence of frames. Integers are little-endian.
//
//	+------------+---------+   +------+--------+---------+--------+
//	| "PNSTBKUP" | version |   | kind | length | payload | crc32c | ...
//	| 8          | u32     |   | 1    | u32    |         | u32    |
//	+------------+---------+   +------+--------+---------+--------+
//
//	H  once          Header as JSON
//	S  one or more   the next piece of the state
//	E  one per index index u64, term u64, command 1, data
//	Z  once          SHA-256 of all bytes before this frame
//
// The CRC covers kind, length and payload.
const (
	magic   = "PNSTBKUP"
	version = formats.Version

	kindHeader = 'H'
	kindState  = 'S'
	kindEntry  = 'E'
	kindEnd    = 'Z'

	frameHead  = 5
	entryHead  = 17
	statePiece = 256 << 10
	maxPayload = entryHead + 128<<20 // the largest entry that the log accepts
)

// MinBase is the lowest Header.Base. The first two entries of a log never hold events.
const MinBase = 2

var castagnoli = crc32.MakeTable(crc32.Castagnoli)

var (
	// ErrDamaged means that the input is incomplete, corrupt, or not a backup.
	ErrDamaged = errors.New("the backup is damaged")
)

// Header describes a backup. It holds the state at Index, and the entries after Base up to Index.
type Header struct {
	Cluster   string    `json:"cluster"`
	ClusterID string    `json:"cluster_id"`
	Node      string    `json:"node"`
	Version   string    `json:"version"` // of the program
	Created   time.Time `json:"created"`
	Index     uint64    `json:"index"`
	Term      uint64    `json:"term"`
	Base      uint64    `json:"base"`
	BaseTerm  uint64    `json:"base_term"`
	StateHash string    `json:"state_hash"`
	// LogOnly marks a piece of a continuous backup, whose state is empty (docs/internals/format/chain.md).
	LogOnly bool `json:"log_only,omitempty"`
	// Seal ties such a piece to the state of the cluster that wrote it.
	Seal string `json:"seal,omitempty"`
}

func (h Header) validate() error {
	if h.Base < MinBase || h.Base > h.Index || h.BaseTerm == 0 || h.BaseTerm > h.Term {
		return fmt.Errorf("impossible range from index %d (term %d) to %d (term %d)", h.Base, h.BaseTerm, h.Index, h.Term)
	}
	return nil
}

// Entry is one log entry. Unless Command is set, it only occupies its index and is never applied.
type Entry struct {
	Index, Term uint64
	Command     bool
	Data        []byte
}
