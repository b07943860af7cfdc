package oidc

import (
	"bytes"
	"encoding/base64"
	"encoding/json"
	"fmt"
	"strings"
	"time"

	"penstock/internal/limit/unauthenticated"
)

// The libraries decode a token's header many times before they check the signature. So the header is the costly part of a
// forged token.
const (
	// maxHeaderItems limits its names, values and brackets. A usual header has 8.
	maxHeaderItems  = 64
	headerBytePrice = time.Microsecond
)

// Price returns the CPU time that an unauthenticated caller must pay before Verify.
func Price(token string) time.Duration {
	header, _, _ := strings.Cut(token, ".")
	return unauthenticated.Handshake + time.Duration(min(len(header), maxTokenBytes))*headerBytePrice
}

var errHeader = fmt.Errorf("the token's header must be JSON of at most %d names, values and brackets, whose numbers are integers", maxHeaderItems)

// checkHeader rejects a header that would cost more to parse than Price charges for it. Parsing a single number such as
// 1e-323 takes as long as checking a signature.
func checkHeader(token string) error {
	encoded, _, _ := strings.Cut(token, ".")
	header, err := base64.RawURLEncoding.DecodeString(encoded)
	if err != nil || !json.Valid(header) {
		return errHeader
	}

	items := json.NewDecoder(bytes.NewReader(header))
	items.UseNumber()
	for range maxHeaderItems + 1 {
		item, err := items.Token()
		if err != nil { // the header is valid, so this is its end
			return nil
		}
		if number, ok := item.(json.Number); ok {
			if _, err := number.Int64(); err != nil {
				return errHeader
			}
		}
	}
	return errHeader
}
