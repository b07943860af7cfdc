package gossip

import (
	"encoding/binary"
	"errors"
	"fmt"

	"github.com/hashicorp/memberlist"

	"penstock/internal/formats"
)

// Meta is the description that a node gossips about itself.
type Meta struct {
	ID          string   // at most 63 bytes
	Directory   [16]byte // a hash of the data directory's id
	Incarnation uint64
	Cluster     [16]byte
	Raft, HTTP  string // advertised addresses
	Version     string // of the program
	// FeatureMin and FeatureMax are the feature levels the node can run at.
	FeatureMin, FeatureMax uint32
	// Leaving marks a planned shutdown. memberlist's callbacks do not distinguish it from a failure.
	Leaving bool
}

// name is the node's name in memberlist. An id holds no '#'.
func (m *Meta) name() string { return fmt.Sprintf("%s#%d", m.ID, m.Incarnation) }

const (
	metaVersion = formats.Version
	flagLeaving = 1
	maxText     = 300 // a DNS name and a port
)

// encode stays within memberlist's size limit by leaving out texts that do not fit. That takes very long
// names, and the hello carries the addresses too.
//
//	version u8 · flags u8 (1: leaving) · directory 16 · cluster 16 · incarnation · feature min · feature max (uvarint)
//	then, each with its length (uvarint): id · raft · version · http
func (m *Meta) encode() []byte {
	b := make([]byte, 2, memberlist.MetaMaxSize)
	b[0] = metaVersion
	if m.Leaving {
		b[1] = flagLeaving
	}

	b = append(append(b, m.Directory[:]...), m.Cluster[:]...)
	for _, n := range []uint64{m.Incarnation, uint64(m.FeatureMin), uint64(m.FeatureMax)} {
		b = binary.AppendUvarint(b, n)
	}

	texts := []string{m.ID, m.Raft, m.Version, m.HTTP}
	for i, s := range texts {
		rest := len(texts) - 1 - i // each later text needs at least its length byte
		if len(s) > maxText || len(b)+2+len(s)+rest > memberlist.MetaMaxSize {
			s = ""
		}
		b = binary.AppendUvarint(b, uint64(len(s)))
		b = append(b, s...)
	}
	return b
}

var errMeta = errors.New("malformed gossip metadata")

// decodeMeta is the inverse of encode. It ignores trailing bytes, which a later version may add.
func decodeMeta(b []byte) (Meta, error) {
	var m Meta
	if len(b) < 34 || b[0] != metaVersion {
		return m, errMeta
	}

	m.Leaving = b[1]&flagLeaving != 0
	copy(m.Directory[:], b[2:18])
	copy(m.Cluster[:], b[18:34])
	b = b[34:]

	var numbers [3]uint64
	for i := range numbers {
		v, n := binary.Uvarint(b)
		if n <= 0 {
			return m, errMeta
		}
		numbers[i] = v
		b = b[n:]
	}
	m.Incarnation = numbers[0]
	m.FeatureMin = uint32(numbers[1])
	m.FeatureMax = uint32(numbers[2])

	for _, s := range []*string{&m.ID, &m.Raft, &m.Version, &m.HTTP} {
		v, n := binary.Uvarint(b)
		if n <= 0 || v > maxText || uint64(len(b)-n) < v {
			return m, errMeta
		}
		*s = string(b[n : n+int(v)])
		b = b[n+int(v):]
	}

	if m.ID == "" || len(m.ID) > 63 {
		return m, errMeta
	}
	return m, nil
}
