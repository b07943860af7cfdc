package gossip

import (
	"crypto/hmac"
	"crypto/sha256"
	"slices"
)

// ProofSize is the length of a proof in bytes.
const ProofSize = sha256.Size

// Prove returns the HMAC-SHA256 of the message with the first key, or ErrKey if the ring is empty.
func (k *Keyring) Prove(message []byte) ([]byte, error) {
	if !k.Sealed() {
		return nil, errNoKey
	}
	return sum(k.ring.GetPrimaryKey(), message), nil
}

// Check returns the key that made the proof, or ErrKey.
func (k *Keyring) Check(message, proof []byte) (key []byte, err error) {
	if k.Sealed() {
		for _, key := range k.ring.GetKeys() {
			if hmac.Equal(sum(key, message), proof) { // in constant time
				return key, nil
			}
		}
	}
	return nil, ErrKey
}

// Holds reports whether a key is in the ring.
func (k *Keyring) Holds(key []byte) bool {
	return k.Sealed() && slices.ContainsFunc(k.ring.GetKeys(), func(have []byte) bool { return hmac.Equal(have, key) })
}

func sum(key, message []byte) []byte {
	mac := hmac.New(sha256.New, key)
	mac.Write(message)
	return mac.Sum(nil)
}

// First returns the key that this node signs and encrypts with, or nil if the ring is empty.
func (k *Keyring) First() []byte {
	if !k.Sealed() {
		return nil
	}
	return k.ring.GetPrimaryKey()
}
