package oidc

import (
	"context"
	"crypto/x509"
	"encoding/base64"
	"errors"
	"fmt"
	"log/slog"
	"net/http"
	"net/http/httptest"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/golang-jwt/jwt/v5"
	"github.com/oauth2-proxy/mockoidc"
	"github.com/stretchr/testify/require"

	"penstock/internal/testkit/testissuer"
)

// fetched returns a verifier that has the issuer's keys and does not refresh them.
func fetched(t *testing.T, issuer *testissuer.Issuer) *Verifier {
	v, err := New(Config{Issuer: issuer.URL, Audience: testissuer.Audience, CAFile: issuer.CAFile})
	require.NoError(t, err)
	v.keys.update(t.Context())
	require.False(t, v.Failing())
	return v
}

func TestInvalidTokensAreRejectedWithTheReason(t *testing.T) {
	issuer := testissuer.Start(t)
	v, good := fetched(t, issuer), issuer.Login("ada", "platform")
	id, err := v.Verify(t.Context(), good, "")
	require.NoError(t, err)
	require.Equal(t, []string{"platform"}, id.Claims["groups"])

	type c = map[string]any
	key, err := mockoidc.DefaultKeypair()
	require.NoError(t, err)
	sign := func(method jwt.SigningMethod, key any) string {
		claims := jwt.MapClaims{"iss": issuer.URL, "aud": testissuer.Audience, "sub": "ada", "exp": id.Expires.Unix()}
		token, err := jwt.NewWithClaims(method, claims).SignedString(key)
		require.NoError(t, err)
		return token
	}
	_, err = v.Verify(t.Context(), sign(jwt.SigningMethodRS256, key.PrivateKey), "")
	require.NoError(t, err, "the forgeries below differ from this token only in their algorithm")
	tampered := strings.Split(good, ".")
	tampered[1] = strings.Split(issuer.Sign(nil), ".")[1]
	for name, tc := range map[string]struct{ token, want string }{
		"expired":            {issuer.Sign(c{"exp": time.Now().Unix() - 2}), "expired"},
		"no expiry":          {issuer.Sign(c{"exp": nil}), "expired"},
		"not yet valid":      {issuer.Sign(c{"nbf": time.Now().Unix() + 1800}), "not before"},
		"wrong audience":     {issuer.Sign(c{"aud": "wiki"}), "audience"},
		"no audience":        {issuer.Sign(c{"aud": nil}), "audience"},
		"wrong issuer":       {issuer.Sign(c{"iss": issuer.URL + "/x"}), "different provider"},
		"no subject":         {issuer.Sign(c{"sub": nil}), "sub claim"},
		"1 MiB":              {issuer.Sign(c{"x": strings.Repeat("x", 1<<20)}), "the limit is 16384"},
		"tampered":           {strings.Join(tampered, "."), "signature"},
		"none":               {sign(jwt.SigningMethodNone, jwt.UnsafeAllowNoneSignatureType), "[RS256 ES256]"},
		"public key as HMAC": {sign(jwt.SigningMethodHS256, x509.MarshalPKCS1PublicKey(key.PublicKey)), "[RS256 ES256]"},
		"unlisted algorithm": {sign(jwt.SigningMethodRS512, key.PrivateKey), "[RS256 ES256]"},
	} {
		_, err := v.Verify(t.Context(), tc.token, "")
		require.ErrorContains(t, err, tc.want, name)
		require.NotErrorIs(t, err, ErrUnavailable, name)
		require.NotContains(t, err.Error(), strings.Split(tc.token, ".")[1], name)
	}
	require.Equal(t, 2, v.verified.Len(), "invalid tokens cannot push valid ones out of the cache")
}

func TestAForgedHeaderIsRejectedBeforeTheLibrariesDecodeItOrPaysForItsSize(t *testing.T) {
	v := fetched(t, testissuer.Start(t))
	forged := func(members string) string {
		return base64.RawURLEncoding.EncodeToString([]byte(`{"alg":"RS256",`+members+`}`)) + ".e30.AAAA"
	}

	for name, members := range map[string]string{
		"a slow number": `"a":1e-323`,
		"many values":   `"a":[` + strings.Repeat("0,", 100) + `0]`,
		"many names":    strings.Repeat(`"a":"",`, 100) + `"b":""`,
		"deep":          `"a":` + strings.Repeat("[", 100) + strings.Repeat("]", 100),
		"not JSON":      `"a"`,
	} {
		_, err := v.Verify(t.Context(), forged(members), "")
		require.ErrorIs(t, err, errHeader, name)
	}

	_, err := v.Verify(t.Context(), forged(`"typ":"JWT","exp":1800000000,"a":["b",{"c":true}]`), "")
	require.ErrorContains(t, err, "signature", "an unusual header reaches the check of the signature")

	require.Greater(t, Price(forged(`"a":"`+strings.Repeat("a", 10<<10)+`"`)), 10*Price(forged(`"a":""`)))
}

func TestACachedTokenNeedsNoCoreAndEndsWithItsKey(t *testing.T) {
	issuer := testissuer.Start(t)
	v, token := fetched(t, issuer), issuer.Sign(nil)
	_, err := v.Verify(t.Context(), token, "")
	require.NoError(t, err)

	ctx, cancel := context.WithTimeout(t.Context(), 50*time.Millisecond)
	defer cancel()
	for v.cores.Acquire(ctx, "flood") == nil { // takes every core
	}
	_, err = v.Verify(ctx, issuer.Login("bob"), "")
	require.ErrorIs(t, err, ErrUnavailable)
	v.keys.update(t.Context())
	_, err = v.Verify(ctx, token, "")
	require.NoError(t, err, "fetching the same keys again keeps the cache")

	issuer.Rotate()
	v.keys.update(t.Context())
	_, ok := v.Cached(token)
	require.False(t, ok)
}

func TestKeyFetchesAreBoundedAndKeysOutlastAnOutage(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var fetches, turnedAway atomic.Int64
		var down atomic.Bool
		c := newKeyCache(func(context.Context) (*keySet, error) {
			fetches.Add(1)
			if down.Load() {
				return nil, errors.New("down")
			}
			return &keySet{fetched: time.Now()}, nil
		}, slog.New(slog.DiscardHandler))
		go c.run(t.Context())
		time.Sleep(refreshInterval + time.Second)
		require.EqualValues(t, 2, fetches.Swap(0), "at the start and on schedule, without any request")

		for range 10 {
			var flood sync.WaitGroup
			for range maxWaiters + 5 {
				flood.Go(func() {
					if c.refresh(t.Context()) != nil {
						turnedAway.Add(1)
					}
				})
			}
			time.Sleep(minFetchGap)
			flood.Wait()
		}
		require.EqualValues(t, 10, fetches.Load())
		require.EqualValues(t, 50, turnedAway.Load())

		down.Store(true)
		require.ErrorIs(t, c.refresh(t.Context()), ErrUnavailable)
		time.Sleep(maxKeyAge - time.Minute)
		require.NotSame(t, noKeys, c.current())
		time.Sleep(time.Minute)
		require.Same(t, noKeys, c.current())
		down.Store(false)
		time.Sleep(retryInterval + time.Second)
		require.NotSame(t, noKeys, c.current())
	})
}

func TestKeysComeOnlyFromATrustedBoundedResponse(t *testing.T) {
	_, err := Config{Issuer: testissuer.Start(t).URL}.fetchKeys(t.Context())
	require.ErrorContains(t, err, "x509", "the issuer's CA is not configured")

	for want, keys := range map[string]string{"too large": strings.Repeat(" ", 2<<20), "is missing": "{}"} {
		server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			if r.URL.Path == "/keys" {
				fmt.Fprint(w, keys)
				return
			}
			fmt.Fprintf(w, `{"issuer":"http://%s","jwks_uri":"http://%[1]s/keys"}`, r.Host)
		}))
		t.Cleanup(server.Close)
		_, err = Config{Issuer: server.URL}.fetchKeys(t.Context())
		require.ErrorContains(t, err, want)
	}
	_, err = download(t.Context(), &http.Client{Transport: strictTransport{}}, "http://127.0.0.1:1/keys")
	require.ErrorContains(t, err, "does not use HTTPS")

	set, err := parseKeySet([]byte(`{"keys":[{"kty":"oct","k":"c2VjcmV0"},{"kty":"RSA","n":"3q2-7w","e":"AQAB"},{"kty":"new"}]}`))
	require.NoError(t, err)
	require.Empty(t, set.keys, "symmetric, short and unknown keys")
}
