package signature

import (
	"cmp"
	"crypto/hmac"
	"encoding/base64"
	"encoding/hex"
	"errors"
	"fmt"
	"net/http"
	"slices"
	"strconv"
	"strings"
	"time"

	"penstock/internal/spec"
)

// Verify returns nil if one of the keys signed one of the bodies, and the signed timestamp, if the scheme has one, is
// within the tolerance of now. The keys come from Key. The error is safe to show to the sender.
//
// For a shared secret, the request must contain one of the keys instead, and the error may be ErrNoPassword or ErrWrongPassword.
func Verify(s spec.Scheme, keys [][]byte, h http.Header, bodies [][]byte, now time.Time, tolerance time.Duration) error {
	if s.Name == spec.SchemeShared {
		return verifyShared(s.SecretHeader, keys, h)
	}

	c := readProof(s, h)
	if len(c.candidates) == 0 {
		return errors.New("the request has no signature")
	}
	if c.ambiguous != nil {
		return c.ambiguous
	}

	signed := slices.ContainsFunc(bodies, func(body []byte) bool { return c.covers(s, body, keys) })
	if !signed {
		return errors.New("the signature does not match the body")
	}

	if !s.HMAC.Timed() {
		return nil
	}
	return checkTimestamp(c.timestamp, s.HMAC.TimestampFormat, now, tolerance)
}

// proof is what a request's headers say: one of the candidates is its signature.
type proof struct {
	candidates    []string
	id, timestamp string // if the scheme signs them
	ambiguous     error  // set if the signed text does not determine the request
}

// readProof reads the signatures and the timestamp from the headers. It finds no candidates for the zero scheme.
func readProof(s spec.Scheme, h http.Header) proof {
	c := s.HMAC
	switch {
	case s.Name == spec.SchemeStandard:
		return standardProof(c, h)
	case c.TimestampPrefix != "": // such as "t=SECONDS,v1=HEX,v1=HEX"
		parts := strings.FieldsFunc(h.Get(c.Header), func(r rune) bool { return r == ',' || r == ';' })
		return proof{candidates: withPrefix(c.Prefix, parts), timestamp: cmp.Or(withPrefix(c.TimestampPrefix, parts)...)}
	}

	values := slices.Concat(h.Values(c.Header), h.Values(s.Newer.Signature))
	return proof{candidates: withPrefix(c.Prefix, values), timestamp: h.Get(c.TimestampHeader)}
}

// standardProof reads "v1,BASE64 v1,BASE64". Svix sends the same headers under its own name.
func standardProof(c spec.HMAC, h http.Header) proof {
	get := func(name string) string {
		return cmp.Or(h.Get(name), h.Get("Svix-"+strings.TrimPrefix(name, "Webhook-")))
	}

	out := proof{
		candidates: withPrefix(c.Prefix, strings.Fields(get(c.Header))),
		id:         get("Webhook-Id"),
		timestamp:  get(c.TimestampHeader),
	}

	switch other := h.Get("Svix-Id"); {
	case strings.Contains(out.id, "."):
		// Such an id could be made of the id, the timestamp and half the body of an old request.
		out.ambiguous = errors.New("the header webhook-id must not contain a dot")
	case other != "" && other != out.id:
		out.ambiguous = errors.New("the headers webhook-id and svix-id differ")
	}
	return out
}

// withPrefix returns the parts that have the prefix, without it.
func withPrefix(prefix string, parts []string) (out []string) {
	for _, part := range parts {
		if rest, ok := strings.CutPrefix(strings.TrimSpace(part), prefix); ok {
			out = append(out, rest)
		}
	}
	return out
}

// covers reports whether one of the keys signed the body.
func (c proof) covers(s spec.Scheme, body []byte, keys [][]byte) (valid bool) {
	text := signedTextOf(s, c.id, c.timestamp)
	for _, key := range keys {
		want := text.sum(key, body)
		for _, candidate := range c.candidates {
			got, err := decode(s.HMAC.Encoding, candidate)
			valid = (err == nil && hmac.Equal(got, want)) || valid
		}
	}
	return valid
}

// strictBase64 rejects a second spelling of the same bytes.
var strictBase64 = base64.StdEncoding.Strict()

func decode(encoding, text string) ([]byte, error) {
	if encoding == "base64" {
		return strictBase64.DecodeString(text)
	}
	return hex.DecodeString(text)
}

func checkTimestamp(text, format string, now time.Time, tolerance time.Duration) error {
	seconds, err := unixSeconds(text, format)
	if err != nil {
		return err
	}
	if seconds < now.Add(-tolerance).Unix() || seconds > now.Add(tolerance).Unix() {
		return fmt.Errorf("the timestamp %.40s is more than %s away from this node's clock", text, tolerance)
	}
	return nil
}

func unixSeconds(text, format string) (int64, error) {
	if format == spec.TimestampRFC3339 {
		at, err := time.Parse(time.RFC3339, text)
		if err != nil {
			return 0, fmt.Errorf("the timestamp %.40q is not an RFC 3339 time", text)
		}
		return at.Unix(), nil
	}

	// Accept only the canonical spelling, because a leading zero could be the last byte of the signed body.
	n, err := strconv.ParseInt(text, 10, 64)
	if err != nil || strconv.FormatInt(n, 10) != text {
		return 0, fmt.Errorf("the timestamp %.32q is not in Unix %s", text, cmp.Or(format, spec.TimestampSeconds))
	}
	if format == spec.TimestampMilliseconds {
		return n / 1000, nil
	}
	return n, nil
}
