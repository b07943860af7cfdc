package gossip

import (
	"bytes"
	"crypto/aes"
	"crypto/cipher"
	"crypto/rand"
	"encoding/base64"
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/hashicorp/memberlist"
)

// ErrKey means that a message or proof was not made with any key in the ring.
var ErrKey = errors.New("not made with a gossip key of this node")

var errNoKey = fmt.Errorf("%w: this node has no keys", ErrKey)

// NewKey returns a random AES-256 key.
func NewKey() []byte {
	key := make([]byte, 32)
	rand.Read(key)
	return key
}

// FormatKey is the inverse of ParseKey.
func FormatKey(key []byte) string { return base64.StdEncoding.EncodeToString(key) }

// ParseKey decodes a key of 16, 24 or 32 bytes from base64.
func ParseKey(text string) ([]byte, error) {
	key, err := base64.StdEncoding.DecodeString(strings.TrimSpace(text))
	if err != nil {
		return nil, errors.New("want a key in base64")
	}
	return key, checkKey(key)
}

func checkKey(key []byte) error {
	if err := memberlist.ValidateKey(key); err != nil {
		return fmt.Errorf("want a key of 16, 24 or 32 bytes, not %d", len(key))
	}
	return nil
}

// Keyring encrypts and signs with its first key, and accepts any of its keys. A node without peers has an
// empty ring, which rejects everything and stays empty. A Keyring is safe for concurrent use.
type Keyring struct {
	ring *memberlist.Keyring // nil: no keys
}

// NewKeyring returns a ring with the keys, each of 16, 24 or 32 bytes.
func NewKeyring(keys [][]byte) (*Keyring, error) {
	if len(keys) == 0 {
		return &Keyring{}, nil
	}

	ring, err := memberlist.NewKeyring(nil, keys[0])
	if err != nil {
		return nil, err
	}
	k := &Keyring{ring: ring}
	return k, k.Set(keys)
}

// Sealed reports whether the ring has keys.
func (k *Keyring) Sealed() bool { return k.ring != nil }

// Set replaces the keys. It adds before it removes, so the ring is never empty. It cannot fill an empty ring.
func (k *Keyring) Set(keys [][]byte) error {
	if k.Sealed() != (len(keys) > 0) {
		return errors.New("adding the first gossip key or removing the last one needs a restart")
	}
	for _, key := range keys {
		if err := checkKey(key); err != nil {
			return err
		}
	}

	for _, key := range keys {
		if err := k.ring.AddKey(key); err != nil {
			return err
		}
	}
	if len(keys) == 0 {
		return nil
	}

	if err := k.ring.UseKey(keys[0]); err != nil {
		return err
	}

	// Go backwards, because RemoveKey shifts the slice that GetKeys returned.
	for _, old := range slices.Backward(k.ring.GetKeys()) {
		if slices.ContainsFunc(keys, func(key []byte) bool { return bytes.Equal(key, old) }) {
			continue
		}
		if err := k.ring.RemoveKey(old); err != nil {
			return err
		}
	}
	return nil
}

// sealedVersion is the first byte of a sealed message.
const sealedVersion = 1

// Seal encrypts a message. bound is authenticated but not included, and Open must get the same bytes.
//
//	+---------+-------+------------+-----+
//	| version | nonce | ciphertext | tag |   AES-GCM
//	| 1       | 12    |            | 16  |
//	+---------+-------+------------+-----+
func (k *Keyring) Seal(message, bound []byte) ([]byte, error) {
	if !k.Sealed() {
		return nil, errNoKey
	}

	aead, err := newAEAD(k.ring.GetPrimaryKey())
	if err != nil {
		return nil, err
	}

	out := make([]byte, 1+aead.NonceSize(), 1+aead.NonceSize()+len(message)+aead.Overhead())
	out[0] = sealedVersion
	rand.Read(out[1:])
	return aead.Seal(out, out[1:], message, bound), nil
}

// Open is the inverse of Seal. It returns ErrKey if no key in the ring fits.
func (k *Keyring) Open(b, bound []byte) ([]byte, error) {
	if !k.Sealed() {
		return nil, errNoKey
	}
	if len(b) == 0 || b[0] != sealedVersion {
		return nil, fmt.Errorf("%w: the message is not encrypted", ErrKey)
	}

	for _, key := range k.ring.GetKeys() {
		aead, err := newAEAD(key)
		if err != nil {
			return nil, err
		}

		n := aead.NonceSize()
		if len(b) < 1+n+aead.Overhead() {
			break
		}
		if out, err := aead.Open(nil, b[1:1+n], b[1+n:], bound); err == nil {
			return out, nil
		}
	}
	return nil, ErrKey
}

func newAEAD(key []byte) (cipher.AEAD, error) {
	block, err := aes.NewCipher(key)
	if err != nil {
		return nil, err
	}
	return cipher.NewGCM(block)
}
