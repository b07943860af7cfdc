package sqs

import (
	"cmp"
	"crypto/hmac"
	"crypto/sha256"
	"encoding/hex"
	"net/http"
	"net/url"
	"slices"
	"strings"
	"time"

	lru "github.com/hashicorp/golang-lru/v2"
)

// Signature is the claim in a request's Authorization header, by AWS Signature Version 4.
type Signature struct {
	KeyID, Region string

	scope   string // DATE/REGION/SERVICE/aws4_request
	service string
	headers string // the signed ones, separated by semicolons
	mac     string
}

const (
	algorithm  = "AWS4-HMAC-SHA256"
	dateLayout = "20060102T150405Z"
	// maxSkew is also the time for which an eavesdropper can replay a request.
	maxSkew        = 15 * time.Minute
	maxRegionBytes = 64
)

// ParseSignature parses the Authorization header without verifying it.
func ParseSignature(r *http.Request) (Signature, error) {
	var s Signature
	header := r.Header["Authorization"]
	if len(header) == 0 {
		return s, unsigned.Errorf("sign the request with an access key, in the Authorization header; create one with " +
			"penstock token new NAME --access-key --allow ROLE --write FILE")
	}

	fields, ok := strings.CutPrefix(header[0], algorithm+" ")
	for field := range strings.SplitSeq(fields, ",") {
		switch name, value, _ := strings.Cut(strings.TrimSpace(field), "="); name {
		case "Credential":
			s.KeyID, s.scope, _ = strings.Cut(value, "/")
		case "SignedHeaders":
			s.headers = value
		case "Signature":
			s.mac = value
		}
	}

	scope := strings.SplitN(s.scope, "/", 4)
	validScope := len(scope) == 4 && len(scope[1]) <= maxRegionBytes &&
		(scope[2] == serviceSQS || scope[2] == serviceSTS) && scope[3] == "aws4_request"
	if !ok || len(header) > 1 || !validScope {
		return Signature{}, incomplete.Errorf("Authorization: want one header, %s Credential=KEY/DATE/REGION/sqs/aws4_request, SignedHeaders=..., Signature=...", algorithm)
	}

	s.Region = scope[1]
	s.service = scope[2]
	return s, nil
}

// Verifier checks signatures. It remembers recent signing keys, because deriving one is half of the work.
// It is safe for concurrent use.
type Verifier struct {
	keys *lru.Cache[credential, []byte]
}

// credential is everything that a signing key depends on. So a replaced secret never finds the old key.
type credential struct{ secret, scope string }

const rememberedKeys = 1024

// NewVerifier returns a Verifier that knows no key yet.
func NewVerifier() Verifier {
	keys, _ := lru.New[credential, []byte](rememberedKeys) // fails only for a size below 1
	return Verifier{keys}
}

func signingKey(secret, scope string) []byte {
	key := []byte("AWS4" + secret)
	for part := range strings.SplitSeq(scope, "/") {
		key = mac(key, part)
	}
	return key
}

// Verify returns nil if the owner of the secret has signed this request with this body, at about this time.
func (v Verifier) Verify(s Signature, secret string, r *http.Request, body []byte, now time.Time) error {
	stamp := r.Header.Get("X-Amz-Date")
	signed, err := time.Parse(dateLayout, stamp)
	switch {
	case err != nil || !strings.HasPrefix(s.scope, stamp[:8]+"/"):
		return incomplete.Errorf("X-Amz-Date: %.32q is not a time such as %s, on the day of the credential", stamp, dateLayout)
	case now.Sub(signed).Abs() > maxSkew:
		return badSignature.Errorf("Signature expired: %s is more than 15 minutes from this node's time, %s", stamp, now.UTC().Format(dateLayout))
	}

	request, err := s.canonical(r, body)
	if err != nil {
		return err
	}

	key, known := v.keys.Get(credential{secret, s.scope})
	if !known {
		key = signingKey(secret, s.scope)
	}
	want := mac(key, algorithm+"\n"+stamp+"\n"+s.scope+"\n"+hashOf(request))
	if !hmac.Equal(hex.AppendEncode(nil, want), []byte(s.mac)) {
		return badSignature.Errorf("the signature does not match; check the secret, and that no proxy changes the host, the path or a signed header")
	}

	// Cache the key only after a valid signature, so that a forger cannot evict others. Clone the scope, or the cache would
	// keep the whole header alive.
	if !known {
		v.keys.Add(credential{secret, strings.Clone(s.scope)}, key)
	}
	return nil
}

// canonical returns the text that the client has signed. Header names must be strictly ascending, so that a client cannot
// multiply a large header by listing it repeatedly.
func (s Signature) canonical(r *http.Request, body []byte) ([]byte, error) {
	query, err := canonicalQuery(r.URL.RawQuery)
	if err != nil {
		return nil, err
	}

	path := strings.ReplaceAll(escape(cmp.Or(r.URL.EscapedPath(), "/")), "%2F", "/")
	text := append(make([]byte, 0, 512), r.Method+"\n"+path+"\n"+query+"\n"...)

	previous := ""
	hostCovered := false
	targetCovered := !speaksJSON(r)
	for name := range strings.SplitSeq(s.headers, ";") {
		if name <= previous || name != strings.ToLower(name) {
			return nil, incomplete.Errorf("SignedHeaders: want distinct names in lower case, sorted")
		}

		value := strings.Join(r.Header.Values(name), ",")
		if name == "host" {
			value = r.Host
			hostCovered = true
		}
		if strings.Contains(value, "  ") {
			value = strings.Join(strings.Fields(value), " ")
		}

		text = append(append(append(append(text, name...), ':'), value...), '\n')
		previous = name
		targetCovered = targetCovered || name == "x-amz-target"
	}

	if !hostCovered || !targetCovered {
		return nil, incomplete.Errorf("SignedHeaders: must have host, and x-amz-target if the request has that header")
	}
	return append(text, "\n"+s.headers+"\n"+hashOf(body)...), nil
}

func canonicalQuery(raw string) (string, error) {
	if raw == "" {
		return "", nil
	}

	values, err := parseForm(raw)
	var pairs []string
	for name, value := range values {
		pairs = append(pairs, escape(name)+"\x00"+escape(value)) // the 0 sorts a name before its longer neighbours
	}
	slices.Sort(pairs)
	return strings.ReplaceAll(strings.Join(pairs, "&"), "\x00", "="), err
}

func escape(s string) string { return strings.ReplaceAll(url.QueryEscape(s), "+", "%20") }

func hashOf(b []byte) string {
	sum := sha256.Sum256(b)
	return hex.EncodeToString(sum[:])
}

func mac(key []byte, text string) []byte {
	h := hmac.New(sha256.New, key)
	h.Write([]byte(text))
	return h.Sum(nil)
}
