// Package signature signs and verifies webhooks by the schemes of package spec. Both directions compute the signed text
// here, so Verify accepts whatever Sign has signed.
//
// It compares signatures in constant time, and reads no clock or secret itself. Its functions are safe for concurrent use.
package signature

import (
	"crypto/hmac"
	"crypto/sha1"
	"crypto/sha256"
	"crypto/sha512"
	"encoding/base64"
	"encoding/hex"
	"errors"
	"net/http"
	"strconv"
	"strings"
	"time"

	"penstock/internal/secret"
	"penstock/internal/spec"
)

// Key returns the HMAC key of a secret. Only Standard Webhooks decodes it: Stripe uses its whsec_ text as it is.
// The error does not contain the secret.
func Key(scheme, text string) ([]byte, error) {
	if scheme == spec.SchemeStandard {
		return secret.SigningKey(text)
	}
	if text == "" {
		return nil, errors.New("is empty, so anyone could sign")
	}
	return []byte(text), nil
}

// Sign sets the headers with the signature and its timestamp. For Standard Webhooks, h must have the id already.
//
// The keys come from Key, and without any it sets nothing. Each key signs if the scheme's header is a list. Otherwise only
// the first does, because a handler would read two such headers as one wrong signature.
func Sign(s spec.Scheme, keys [][]byte, h http.Header, body []byte, now time.Time) {
	if len(keys) == 0 {
		return
	}

	c, separator := s.HMAC, s.ListSeparator()
	if separator == "" {
		keys = keys[:1]
	}

	timestamp := formatTimestamp(now, c.TimestampFormat)
	parts := make([]string, 0, 3)
	switch {
	case c.TimestampPrefix != "":
		parts = append(parts, c.TimestampPrefix+timestamp)
	case c.TimestampHeader != "":
		h.Set(c.TimestampHeader, timestamp)
	}

	text := signedTextOf(s, h.Get("Webhook-Id"), timestamp)
	for _, key := range keys {
		parts = append(parts, c.Prefix+encode(c.Encoding, text.sum(key, body)))
	}
	h.Set(c.Header, strings.Join(parts, separator))
}

// signedText is what a scheme signs around the body.
type signedText struct {
	before, after []byte
	algorithm     string
}

func signedTextOf(s spec.Scheme, id, timestamp string) signedText {
	before, after, _ := strings.Cut(s.HMAC.Signed, "{body}")
	text := signedText{algorithm: s.HMAC.Algorithm, before: make([]byte, 0, len(id)+len(before)+len(timestamp))}
	if s.Name == spec.SchemeStandard {
		text.before = append(text.before, id...)
		text.before = append(text.before, '.')
	}

	text.before = appendWithTimestamp(text.before, before, timestamp)
	text.after = appendWithTimestamp(nil, after, timestamp)
	return text
}

// appendWithTimestamp appends a part of hmac.signed, with its placeholder replaced if it has one.
func appendWithTimestamp(dst []byte, template, timestamp string) []byte {
	start, end, found := strings.Cut(template, "{timestamp}")
	dst = append(dst, start...)
	if found {
		dst = append(dst, timestamp...)
	}
	return append(dst, end...)
}

func (t signedText) sum(key, body []byte) []byte {
	hash := sha256.New
	switch t.algorithm {
	case "sha1":
		hash = sha1.New
	case "sha512":
		hash = sha512.New
	}

	mac := hmac.New(hash, key)
	mac.Write(t.before)
	mac.Write(body)
	mac.Write(t.after)
	return mac.Sum(nil)
}

func encode(encoding string, sum []byte) string {
	if encoding == "base64" {
		return base64.StdEncoding.EncodeToString(sum)
	}
	return hex.EncodeToString(sum)
}

func formatTimestamp(at time.Time, format string) string {
	switch format {
	case spec.TimestampMilliseconds:
		return strconv.FormatInt(at.UnixMilli(), 10)
	case spec.TimestampRFC3339:
		return at.UTC().Format(time.RFC3339)
	}
	return strconv.FormatInt(at.Unix(), 10)
}
