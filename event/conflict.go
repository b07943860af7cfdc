package event

import (
	"crypto/sha256"
	"encoding/binary"
	"encoding/hex"
	"strings"

	"github.com/cespare/xxhash/v2"
)

// ExtensionConflict marks an event that has reused the id of another one, and holds that id. It is reserved for the server.
const ExtensionConflict = "penstockconflict"

// A content hash of feature level 2 describes an event as its sender sent it, so that no change of the spec makes a retry
// look different. The spec does decide how some of a request is read, such as the header that has the type. Those values,
// the labels, are hashed apart, together with the settings that chose them.
//
//	 63                       32 31      24 23                0
//	+---------------------------+----------+-------------------+
//	| body                      | settings | body and labels   |
//	+---------------------------+----------+-------------------+
const (
	labelBits    = 24
	settingsBits = 8
)

// SentContent returns the content hash for the hash of an event's body, and the labels that the settings have given it.
func SentContent(body uint64, settings string, labels ...string) uint64 {
	var stack [256]byte
	b := binary.LittleEndian.AppendUint64(stack[:0], body)
	for _, label := range labels {
		b = appendString(b, label)
	}

	ofSettings := xxhash.Sum64String(settings) % (1 << settingsBits)
	ofLabels := xxhash.Sum64(b) % (1 << labelBits)
	return body>>(settingsBits+labelBits)<<(settingsBits+labelBits) | ofSettings<<labelBits | ofLabels
}

// SameContent compares two results of SentContent. Labels count only if the same settings have chosen them. The state machine
// uses it, so it must never change.
func SameContent(a, b uint64) bool {
	differing := a ^ b
	sameBody := differing>>(settingsBits+labelBits) == 0
	sameSettings := uint8(differing>>labelBits) == 0
	return differing == 0 || (sameBody && !sameSettings)
}

// DataHashOf hashes nothing but the data of an event.
func DataHashOf(e *Event) uint64 { return xxhash.Sum64(e.Data) }

// ConflictKey returns the dedup key under which a channel remembers one content of a reused id. The state machine uses it, so
// it must never change.
//
//	SHA-256(key | content u64le), first 16 bytes
func ConflictKey(key [16]byte, content uint64) [16]byte {
	var b [24]byte
	binary.LittleEndian.PutUint64(b[copy(b[:], key[:]):], content)
	sum := sha256.Sum256(b[:])
	return [16]byte(sum[:16])
}

// AsConflict returns the event under which a conflict is kept. It has an id of its own, because a receiver would otherwise drop
// it as a duplicate. So do the stored headers that idHeaders names in lower case, and those that repeat the id.
func AsConflict(e Event, key IDKey, content uint64, idHeaders []string) Event {
	sum := key.Sum("conflict", []byte(e.Source), []byte(e.ID), binary.LittleEndian.AppendUint64(nil, content))
	suffix := "~" + hex.EncodeToString(sum[:8])

	kept := e
	kept.ID = strings.ToValidUTF8(e.ID[:min(len(e.ID), MaxAttributeBytes-len(suffix))], "") + suffix
	kept.Extensions = append([]Extension(nil), e.Extensions...)
	kept.SetOwn(ExtensionConflict, e.ID)
	kept.SetOwn(ExtensionHeaders, e.StoredHeaders().withNewID(e.ID, suffix, idHeaders))
	return kept
}

// IsConflict reports whether the event is a result of AsConflict.
func (e *Event) IsConflict() bool {
	_, ok := e.Extension(ExtensionConflict)
	return ok
}
