package chain

import (
	"crypto/hkdf"
	"crypto/hmac"
	"crypto/sha256"
	"encoding/base32"
	"encoding/binary"
	"encoding/hex"
	"iter"
	"slices"

	"penstock/fsm"
	"penstock/node/storage/backup/archive"
)

// unknownLink is the link of a chain that begins at an entry which the node no longer has.
const unknownLink = "0000000000000000"

// compact keeps the name of an object below 255 bytes, which is the limit of stores that map names to files.
var compact = base32.NewEncoding("abcdefghijklmnopqrstuvwxyz234567").WithPadding(base32.NoPadding)

// authKey authenticates the objects of one cluster. It is derived from a secret in the replicated state, so every node
// has it, and a restore learns it from the full backup.
type authKey []byte

// authKeyOf derives the key that authenticates backups from the cluster's hash key. It returns nil until the cluster is
// initialized.
func authKeyOf(m *fsm.Machine) authKey {
	secret, ok := m.HashKey()
	if !ok {
		return nil
	}

	key, err := hkdf.Key(sha256.New, secret[:], nil, "penstock backup chain", sha256.Size)
	if err != nil {
		panic(err) // HKDF rejects only lengths, and these are constant.
	}
	return key
}

func (k authKey) mac(purpose string, fields ...[]byte) []byte {
	h := hmac.New(sha256.New, k)
	h.Write([]byte(purpose + "\x00"))
	for _, field := range fields {
		h.Write(field)
	}
	return h.Sum(nil)
}

// tag authenticates the name of a part, and through the digest in that name also its content.
func (k authKey) tag(p part) string {
	p.tag = ""
	return compact.EncodeToString(k.mac("name", []byte(p.key()))[:16])
}

// wrote reports whether the part's tag was made with this key.
func (k authKey) wrote(p part) bool { return hmac.Equal([]byte(p.tag), []byte(k.tag(p))) }

// seal returns the value that ties an upload of the log to this cluster's key. It goes into the header, where encryption
// keeps it from being replaced.
//
// The tag alone would not be enough, because the author of a forged full backup could tag the real log with that backup's
// key. A restore would then decrypt the real events and deliver them to the forger's emitters.
func (k authKey) seal(h archive.Header) string {
	return hex.EncodeToString(k.mac("log", []byte(h.ClusterID))[:16])
}

// link returns a short hash that identifies an entry. Commands carry a timestamp in nanoseconds, so a clone's entry at the
// same index has a different link. The hash is keyed, because a plain hash in an object's name would let a reader confirm
// guesses about a payload.
func (k authKey) link(e archive.Entry) string {
	position := binary.LittleEndian.AppendUint64(nil, e.Index)
	position = binary.LittleEndian.AppendUint64(position, e.Term)
	return hex.EncodeToString(k.mac("entry", position, e.Data)[:8])
}

// digestOf returns the digest of an object as it is stored, which is after encryption.
func digestOf(object []byte) string {
	sum := sha256.Sum256(object)
	return compact.EncodeToString(sum[:16])
}

// reference returns the value by which the next part of an upload refers to this one.
func (p part) reference() string {
	sum := sha256.Sum256([]byte(p.key()))
	return hex.EncodeToString(sum[:8])
}

// authentic returns the catalog of the objects that were written with the key, and the names of all others.
func (c *Catalog) authentic(key authKey) (_ *Catalog, ignored []string) {
	return c.filterParts(key.wrote)
}

// filterParts returns the catalog of the objects that keep accepts, and the names of all others.
func (c *Catalog) filterParts(keep func(part) bool) (_ *Catalog, ignored []string) {
	result := &Catalog{ClusterID: c.ClusterID}
	for _, u := range c.uploads() {
		kept := &upload{uploadName: u.uploadName}
		for _, p := range u.parts {
			if keep(p) {
				kept.parts = append(kept.parts, p)
			} else {
				ignored = append(ignored, p.key())
			}
		}
		if len(kept.parts) > 0 {
			result.add(kept)
		}
	}
	return result, ignored
}

// candidates yields each complete sequence of parts under the upload's name. There is more than one only if somebody
// has added objects, which a restore must tell apart before it knows the key.
//
// Their number is not capped, because a forger could then hide the real sequence behind enough made-up names.
// They are built one at a time, so that such names cannot multiply the memory that is needed.
func (u *upload) candidates() iter.Seq[*upload] {
	byReference := map[string]part{}
	for _, p := range u.parts {
		byReference[p.reference()] = p
	}

	return func(yield func(*upload) bool) {
		for _, last := range u.parts {
			if !last.last {
				continue
			}

			candidate := &upload{uploadName: u.uploadName, parts: partsEndingWith(last, byReference)}
			if candidate.usable() && !yield(candidate) {
				return
			}
		}
	}
}

// partsEndingWith follows the references back from the last part, and returns the parts in order. It stops at a part that
// is missing or has the wrong number, so the result may be incomplete.
func partsEndingWith(last part, byReference map[string]part) []part {
	parts := []part{last}
	for p := last; p.number > 1; {
		previous := byReference[p.previous]
		if previous.number != p.number-1 {
			break
		}
		parts = append(parts, previous)
		p = previous
	}

	slices.Reverse(parts)
	return parts
}
