package oidc

import (
	"crypto"
	"crypto/rsa"
	"crypto/sha256"
	"encoding/json"
	"errors"
	"fmt"
	"time"

	"github.com/go-jose/go-jose/v4"
)

const (
	minRSABits = 2048
	// maxCandidates bounds the signature checks for a token that names no key.
	maxCandidates = 4
)

// keySet is one version of the issuer's JWKS document. It is immutable.
type keySet struct {
	keys    []jose.JSONWebKey
	digest  [sha256.Size]byte
	fetched time.Time
}

// parseKeySet skips keys that are unsupported, weak or not for signatures (RFC 7517, section 5).
func parseKeySet(body []byte) (*keySet, error) {
	var document struct{ Keys []json.RawMessage }
	if err := json.Unmarshal(body, &document); err != nil {
		return nil, fmt.Errorf("parse the key set: %w", err)
	}
	if document.Keys == nil {
		return nil, errors.New(`parse the key set: "keys" is missing`)
	}

	set := &keySet{digest: sha256.Sum256(body), fetched: time.Now()}
	for _, raw := range document.Keys {
		var key jose.JSONWebKey
		if key.UnmarshalJSON(raw) != nil || !key.IsPublic() || (key.Use != "" && key.Use != "sig") {
			continue
		}
		if k, ok := key.Key.(*rsa.PublicKey); !ok || k.N.BitLen() >= minRSABits {
			set.keys = append(set.keys, key)
		}
	}
	return set, nil
}

// candidates returns the keys that may have signed a token with this header.
func (s *keySet) candidates(h jose.Header) (out []crypto.PublicKey) {
	for _, key := range s.keys {
		if (h.KeyID == "" || h.KeyID == key.KeyID) && (key.Algorithm == "" || key.Algorithm == h.Algorithm) {
			out = append(out, key.Key)
		}
	}
	return out[:min(len(out), maxCandidates)]
}
