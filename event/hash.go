package event

import (
	"crypto/hmac"
	"crypto/sha256"
	"encoding/binary"
	"encoding/hex"

	"github.com/cespare/xxhash/v2"
)

// HashKey is the cluster's permanent random key for dedup hashes. Without it, ids cannot be made to collide.
type HashKey [32]byte

// DedupKeyOf returns the 128-bit keyed hash of (channel, source, id). It is the first half of the SHA-256 of
// the key, the channel's creation index, the length-prefixed source, and the id.
func DedupKeyOf(k HashKey, channelIndex uint64, source, id string) [16]byte {
	var stack [256]byte
	b := append(stack[:0], k[:]...)
	b = binary.LittleEndian.AppendUint64(b, channelIndex)
	b = binary.LittleEndian.AppendUint32(b, uint32(len(source)))
	b = append(b, source...)
	b = append(b, id...)

	sum := sha256.Sum256(b)
	return [16]byte(sum[:16])
}

// IDKey derives the ids and fingerprints that viewers and trace collectors see, from data that they must not learn. Without
// the key, nobody can test a guess against the result. It is the same on all nodes, and after a restore.
type IDKey [32]byte

// IDKey returns the key of one channel. Each channel has its own, so that the producers of another channel cannot have a
// guess computed for them.
//
//	HMAC-SHA256(cluster's key, "penstock ids" | channel u64le)
func (k HashKey) IDKey(channelIndex uint64) IDKey {
	mac := hmac.New(sha256.New, k[:])
	mac.Write(binary.LittleEndian.AppendUint64([]byte("penstock ids"), channelIndex))
	return IDKey(mac.Sum(nil))
}

// Sum returns the keyed hash of the parts. Each use must pass a distinct purpose. The results are stored, so the algorithm
// must never change.
//
//	HMAC-SHA256(k, purpose | { length u64le | part } ...), first 16 bytes
func (k IDKey) Sum(purpose string, parts ...[]byte) [16]byte {
	mac := hmac.New(sha256.New, k[:])
	mac.Write([]byte(purpose))
	for _, part := range parts {
		mac.Write(binary.LittleEndian.AppendUint64(nil, uint64(len(part))))
		mac.Write(part)
	}
	return [16]byte(mac.Sum(nil))
}

// ID returns the Sum as 32 hex digits.
func (k IDKey) ID(purpose string, parts ...[]byte) string {
	sum := k.Sum(purpose, parts...)
	return hex.EncodeToString(sum[:])
}

// IDHashOf returns the hash for looking up an event by id. It is not keyed, so callers must compare the id.
func IDHashOf(id string) uint64 { return xxhash.Sum64String(id) }

// ContentHashOf hashes an event except for its id, its source, and what an honest retry often changes: its time, its
// trace context and its stored headers. Duplicates with different hashes conflict. Only the node that encodes a request
// computes the hash, and the log keeps it. From feature level 2, most events get a SentContent instead.
func ContentHashOf(e *Event) uint64 {
	var d xxhash.Digest
	d.Reset()

	var stack [512]byte
	b := appendAttributes(stack[:0], e, false)
	_, _ = d.Write(b)
	_, _ = d.Write(e.Data)
	return d.Sum64()
}

// WebhookID returns the header webhook-id of the event when it is sent alone. Receivers store it, so it never changes.
//
//	"evt_" + SHA-256(length of source u64be | source | id), first 16 bytes as hex
func (e *Event) WebhookID() string {
	var stack [256]byte
	b := binary.BigEndian.AppendUint64(stack[:0], uint64(len(e.Source)))
	sum := sha256.Sum256(append(append(b, e.Source...), e.ID...))
	return "evt_" + hex.EncodeToString(sum[:16])
}

func orderKeyOf(e *Event) uint64 { return KeyHashOf(e.OrderKey()) }

// KeyHashOf returns Envelope.OrderKey for an order key, and 0 for none. It is not keyed, so callers must compare the key.
func KeyHashOf(key string) uint64 {
	if key == "" {
		return 0
	}
	return max(xxhash.Sum64String(key), 1)
}
