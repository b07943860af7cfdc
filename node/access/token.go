package access

import (
	"crypto/rand"
	"crypto/sha256"
	"encoding/base64"
	"encoding/hex"
	"errors"
	"fmt"
	"strings"
)

const (
	// tokenPrefix lets a scanner for leaked secrets recognize our tokens.
	tokenPrefix = "pst_"
	hashPrefix  = "sha256:"
	// Token length in bytes. The hash is fast and unsalted, so a short token could be guessed from it.
	minToken = 24
	maxToken = 256
)

// NewToken returns a token of 256 random bits.
func NewToken() string {
	var b [32]byte
	rand.Read(b[:])
	return tokenPrefix + base64.RawURLEncoding.EncodeToString(b[:])
}

// Hash returns the hash of a token in the format of the token file.
func Hash(token string) (string, error) {
	if err := checkToken(token); err != nil {
		return "", err
	}
	sum := sha256.Sum256([]byte(token))
	return hashPrefix + hex.EncodeToString(sum[:]), nil
}

// checkToken validates a static token. The error does not contain the token.
func checkToken(token string) error {
	if len(token) < minToken || len(token) > maxToken {
		return fmt.Errorf("a token is %d to %d bytes, this one has %d", minToken, maxToken, len(token))
	}
	if strings.ContainsFunc(token, func(r rune) bool { return r <= ' ' || r > '~' }) {
		return errors.New("a token must be printable ASCII without spaces")
	}
	return nil
}

func parseHash(s string) (sum [sha256.Size]byte, err error) {
	text, ok := strings.CutPrefix(s, hashPrefix)
	b, err := hex.DecodeString(text)
	if !ok || err != nil || len(b) != len(sum) {
		return sum, errors.New("want sha256: and 64 hex digits, as penstock token hash prints it (never the token itself)")
	}
	copy(sum[:], b)
	return sum, nil
}
