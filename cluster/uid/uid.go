// Package uid makes the random 128-bit ids that name clusters, data directories and processes.
package uid

import (
	"crypto/rand"
	"crypto/sha256"
	"encoding/hex"
	"fmt"
)

// ID is a random 128-bit id, written as hex.
type ID [16]byte

// IsZero reports whether id was never set.
func (id ID) IsZero() bool { return id == ID{} }

func (id ID) String() string { return hex.EncodeToString(id[:]) }

// MarshalText writes the zero id as the empty string.
func (id ID) MarshalText() ([]byte, error) {
	if id.IsZero() {
		return nil, nil
	}
	return []byte(id.String()), nil
}

// UnmarshalText is the inverse of MarshalText.
func (id *ID) UnmarshalText(b []byte) error {
	*id = ID{}
	if len(b) == 0 {
		return nil
	}
	if len(b) != 32 {
		return fmt.Errorf("id %q: must be 32 hex digits", b)
	}

	_, err := hex.Decode(id[:], b)
	return err
}

// Shown returns a hash of a directory id for use in gossip. The hash distinguishes directories, but cannot be
// used to impersonate one.
func (id ID) Shown() ID {
	sum := sha256.Sum256(append([]byte("penstock directory"), id[:]...))
	return ID(sum[:16])
}

// New returns a random id.
func New() ID {
	var id ID
	rand.Read(id[:])
	return id
}
