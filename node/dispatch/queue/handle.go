package queue

import (
	"crypto/hmac"
	"crypto/sha256"
	"encoding/base64"
	"encoding/binary"
	"hash"

	"penstock/emit"
	"penstock/event"
	"penstock/internal/delivery"
)

// Handles makes and checks the receipt handles of one queue. A handle names no node and no epoch, so it works
// everywhere (P11). Its MAC keeps a worker from acknowledging events that it never saw. The MAC covers the history's
// id, because a restored cluster below feature level 2 uses marks again. It is not safe for concurrent use.
//
//	handle  base64url of | version u8 = 1 | mark u64le | attempt u32le | MAC, first 17 bytes |
//	MAC     HMAC-SHA256(cluster's key, "penstock receipt" | history [16] | channel u64le | emitter u64le | the 13 bytes above)
type Handles struct {
	mac   hash.Hash
	scope []byte
}

const (
	handleVersion = 1
	handleFields  = 13
	handleBytes   = 30
)

// Handles returns the Handles for an existing queue.
func (s *Service) Handles(q Queue) Handles {
	key, _ := s.deps.Machine.HashKey() // a cluster with a queue is initialized
	return newHandles(key, s.deps.Machine.HistoryID(), q.Ref)
}

func newHandles(key event.HashKey, history [16]byte, ref delivery.EmitterRef) Handles {
	scope := binary.LittleEndian.AppendUint64(append([]byte("penstock receipt"), history[:]...), ref.ChannelIndex)
	return Handles{hmac.New(sha256.New, key[:]), binary.LittleEndian.AppendUint64(scope, ref.EmitterIndex)}
}

// Of returns the handle of a receive.
func (h Handles) Of(r emit.Receipt) string {
	b := append(make([]byte, 0, handleFields+sha256.Size), handleVersion)
	b = binary.LittleEndian.AppendUint32(binary.LittleEndian.AppendUint64(b, r.Seq), r.Attempt)

	h.mac.Reset()
	h.mac.Write(h.scope)
	h.mac.Write(b)
	return base64.RawURLEncoding.EncodeToString(h.mac.Sum(b)[:handleBytes])
}

// Parse is the inverse of Of. It reports false for every other text.
func (h Handles) Parse(handle string) (emit.Receipt, bool) {
	b, err := base64.RawURLEncoding.DecodeString(handle)
	if err != nil || len(b) != handleBytes {
		return emit.Receipt{}, false
	}
	r := emit.Receipt{Seq: binary.LittleEndian.Uint64(b[1:]), Attempt: binary.LittleEndian.Uint32(b[9:])}
	return r, hmac.Equal([]byte(h.Of(r)), []byte(handle))
}
