package sqs

import (
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"penstock/internal/testkit/sqsclient"
)

var signedAt = time.Date(2030, 1, 2, 3, 4, 5, 0, time.UTC)

// signed returns a request with the body "body" that Amazon's signer has signed.
func signed(target string) *http.Request {
	r := httptest.NewRequest(http.MethodPost, "http://node:7075/0/a%20b?b.1=%2B+~&b=2", nil)
	r.Header["X-Other"] = []string{"a  b", "c"}
	if target != "" {
		r.Header.Set(targetHeader, target)
	}
	sqsclient.Sign(r, "key", []byte("body"), signedAt)
	return r
}

// The tests share one Verifier, so that forgeries meet a remembered key.
var verifier = NewVerifier()

func verify(r *http.Request, secret, body string, now time.Time) error {
	s, err := ParseSignature(r)
	if err != nil {
		return err
	}
	return verifier.Verify(s, secret, r, []byte(body), now)
}

func TestASignatureCoversTheWholeRequestForFifteenMinutes(t *testing.T) {
	const secret = sqsclient.Secret

	require.NoError(t, verify(signed("A"), secret, "body", signedAt.Add(maxSkew)))
	require.Error(t, verify(signed("A"), secret, "body", signedAt.Add(maxSkew+1)))
	require.Error(t, verify(signed("A"), secret, "body", signedAt.Add(-maxSkew-1)))
	require.Error(t, verify(signed("A"), secret+"x", "body", signedAt))
	require.Error(t, verify(signed("A"), secret, "other", signedAt))

	for name, change := range map[string]func(*http.Request){
		"method":          func(r *http.Request) { r.Method = http.MethodGet },
		"host":            func(r *http.Request) { r.Host = "other" },
		"path":            func(r *http.Request) { r.URL.Path = "/0/other" },
		"query":           func(r *http.Request) { r.URL.RawQuery += "&Action=PurgeQueue" },
		"unsigned target": func(r *http.Request) { r.Header.Set(targetHeader, "PurgeQueue") },
		"date":            func(r *http.Request) { r.Header.Set("X-Amz-Date", "20300102T030406Z") },
		"no signature":    func(r *http.Request) { r.Header.Del("Authorization") },
	} {
		r := signed("")
		require.NoError(t, verify(r, secret, "body", signedAt))

		change(r)
		require.Equal(t, http.StatusForbidden, KindOf(verify(r, secret, "body", signedAt)).Status, name)
	}
}

func TestARememberedKeyServesOnlyItsOwnSecretAndDay(t *testing.T) {
	verifier.keys.Purge()
	for day := range 2 {
		r, now := httptest.NewRequest(http.MethodPost, "http://node/", nil), signedAt.AddDate(0, 0, day)
		sqsclient.Sign(r, "key", nil, now)
		require.NoError(t, verify(r, sqsclient.Secret, "", now))
		require.Error(t, verify(r, "its replacement", "", now))
		require.Equal(t, day+1, verifier.keys.Len(), "a rejected request leaves no key behind")
	}
}

func FuzzOnlyTheSignedRequestPasses(f *testing.F) {
	good := signed("A")
	header, stamp := good.Header.Get("Authorization"), good.Header.Get("X-Amz-Date")
	f.Add(header, stamp, "A", good.URL.RawQuery, "body")
	f.Fuzz(func(t *testing.T, authorization, date, target, query, body string) {
		r := good.Clone(t.Context())
		r.Header["Authorization"], r.Header["X-Amz-Date"], r.Header[targetHeader], r.URL.RawQuery = []string{authorization}, []string{date}, []string{target}, query
		if err := verify(r, sqsclient.Secret, body, signedAt); err != nil {
			require.Less(t, KindOf(err).Status, 500)
			return
		}
		require.Contains(t, authorization, header[len(header)-64:])
		require.Equal(t, stamp, date)
		require.Equal(t, "A", strings.TrimSpace(target))
		require.Equal(t, good.URL.Query(), r.URL.Query())
		require.Equal(t, "body", body)
	})
}
