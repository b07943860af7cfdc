package fsm

import (
	"crypto/sha256"
	"encoding/binary"
	"encoding/hex"
	"strings"

	"penstock/event"
	"penstock/internal/delivery"
)

// DeadLetterID returns the permanent id of a dead letter, as 32 hex digits. Here and below, the cluster id is that of the event's
// timeline (timeline.go), so an event keeps its ids through a restore, and no other event gets one of them.
//
//	SHA-256("penstock dead letter 1" | cluster id [16] | channel u64le | emitter u64le | index u64le | ordinal u64le),
//	first 16 bytes
func (m *Machine) DeadLetterID(ref delivery.EmitterRef, p event.Position) string {
	m.mu.RLock()
	defer m.mu.RUnlock()

	id := m.mu.letterID(ref, p)
	return hex.EncodeToString(id[:])
}

// ClusterlessLetterID returns the id that format 14 gave a dead letter before 0.3.0, which volumes may still have. It is
// DeadLetterID without the cluster id, so it may stand for another event in another history.
func ClusterlessLetterID(ref delivery.EmitterRef, p event.Position) string {
	id := hashID("penstock dead letter 1", nil, ref.ChannelIndex, ref.EmitterIndex, p.Index, uint64(p.Ordinal))
	return hex.EncodeToString(id[:])
}

func (s *state) letterID(ref delivery.EmitterRef, p event.Position) [16]byte {
	return letterID(s.timelineID(p.Index), ref, p)
}

func letterID(cluster [16]byte, ref delivery.EmitterRef, p event.Position) [16]byte {
	return hashID("penstock dead letter 1", cluster[:], ref.ChannelIndex, ref.EmitterIndex, p.Index, uint64(p.Ordinal))
}

// indexLetterIDs computes the ids of all open letters, closed letters and stuck batches. A loader calls it after the last row,
// because the ids depend on the forks and timelines, whose tables come after theirs.
func (s *state) indexLetterIDs() {
	clear(s.open)
	clear(s.closedLetters.byID)

	for _, c := range s.order {
		for _, e := range c.emitters {
			for _, d := range e.letters {
				s.indexLetters(e, d)
			}
			for _, t := range e.retries {
				if !t.Head.IsZero() {
					t.id = s.letterID(e.ref(), t.Head)
				}
			}
		}
	}

	for _, chunk := range s.closedLetters.chunks {
		for i := range chunk {
			s.indexClosed(&chunk[i])
		}
	}
}

// BatchID returns the id of a batch, the same on every attempt, failover, restart and replay (P6, I6).
//
//	SHA-256("penstock compaction 1" | cluster id [16] | channel u64le | emitter u64le | first: index, ordinal u64le |
//	        last: index, ordinal u64le), first 16 bytes as hex
func (m *Machine) BatchID(ref delivery.EmitterRef, first, last event.Position) string {
	m.mu.RLock()
	id := m.mu.timelineID(last.Index)
	m.mu.RUnlock()
	return batchID(id, ref, first, last)
}

func batchID(cluster [16]byte, ref delivery.EmitterRef, first, last event.Position) string {
	id := hashID("penstock compaction 1", cluster[:], ref.ChannelIndex, ref.EmitterIndex,
		first.Index, uint64(first.Ordinal), last.Index, uint64(last.Ordinal))
	return hex.EncodeToString(id[:])
}

// MessageID returns the id under which SQS clients know the event at a position. It is a UUID of version 8 (RFC 9562).
//
//	| index, low 48 bits, be | 0x80 | 0 | 0x80 | first 3 bytes of the cluster id | ordinal u32be |
func (m *Machine) MessageID(p event.Position) string {
	m.mu.RLock()
	history := m.mu.timelineID(p.Index)
	m.mu.RUnlock()

	id := [16]byte{8: 0x80, history[0], history[1], history[2]}
	binary.BigEndian.PutUint64(id[:], p.Index<<16|0x8000)
	binary.BigEndian.PutUint32(id[12:], p.Ordinal)

	h := hex.EncodeToString(id[:])
	return h[:8] + "-" + h[8:12] + "-" + h[12:16] + "-" + h[16:20] + "-" + h[20:]
}

// PositionOfMessage is the inverse of MessageID.
func (m *Machine) PositionOfMessage(text string) (p event.Position, ok bool) {
	id, err := hex.DecodeString(strings.ReplaceAll(text, "-", ""))
	if err != nil || len(id) != 16 {
		return p, false
	}

	p = event.Position{Index: binary.BigEndian.Uint64(id) >> 16, Ordinal: binary.BigEndian.Uint32(id[12:])}
	return p, m.MessageID(p) == text
}

func hashID(tag string, more []byte, nums ...uint64) [16]byte {
	b := append([]byte(tag), more...)
	for _, n := range nums {
		b = binary.LittleEndian.AppendUint64(b, n)
	}
	h := sha256.Sum256(b)
	return [16]byte(h[:16])
}

// parseLetterID rejects upper-case digits, because a second spelling of an id could cause a second replay.
func parseLetterID(id string) (key [16]byte, ok bool) {
	if len(id) != 2*len(key) {
		return key, false
	}
	_, err := hex.Decode(key[:], []byte(id))
	return key, err == nil && hex.EncodeToString(key[:]) == id
}
