package secret

import (
	"encoding/base64"
	"errors"
	"fmt"
	"strings"
)

// minKeyBytes keeps someone who has seen a signature from finding the key by brute force.
const minKeyBytes = 16

// SigningKey decodes a secret of Standard Webhooks: base64 of at least 16 bytes. The prefix whsec_ and the padding are
// optional. The error does not contain the secret.
func SigningKey(text string) ([]byte, error) {
	encoded := strings.TrimRight(strings.TrimPrefix(strings.TrimSpace(text), "whsec_"), "=")
	key, err := base64.RawStdEncoding.DecodeString(encoded)
	if err != nil {
		return nil, errors.New("want whsec_ followed by base64")
	}
	if len(key) < minKeyBytes {
		return nil, fmt.Errorf("want a key of at least %d bytes, such as one from penstock secret new", minKeyBytes)
	}
	return key, nil
}
