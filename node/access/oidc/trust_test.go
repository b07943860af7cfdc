package oidc

import (
	"context"
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/rsa"
	"encoding/json"
	"fmt"
	"io"
	"log/slog"
	"math/big"
	"net/http"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/go-jose/go-jose/v4"
	"github.com/golang-jwt/jwt/v5"
	"github.com/stretchr/testify/require"
)

func newKey(t *testing.T) *ecdsa.PrivateKey {
	key, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	require.NoError(t, err)
	return key
}

func setOf(t *testing.T, keys ...jose.JSONWebKey) *keySet {
	body, err := json.Marshal(jose.JSONWebKeySet{Keys: append([]jose.JSONWebKey{}, keys...)})
	require.NoError(t, err)
	set, err := parseKeySet(body)
	require.NoError(t, err)
	return set
}

// offline returns a verifier that has one key and no issuer, and a token that this key has signed.
func offline(t *testing.T, life time.Duration) (*Verifier, string) {
	v, err := New(Config{Issuer: "https://id.example", Audience: "penstock"})
	require.NoError(t, err)
	key := newKey(t)
	v.keys.keys.Store(setOf(t, jose.JSONWebKey{Key: key.Public()}))
	claims := jwt.MapClaims{"iss": v.cfg.Issuer, "aud": v.cfg.Audience, "sub": "ada", "exp": time.Now().Add(life).Unix()}
	token, err := jwt.NewWithClaims(jwt.SigningMethodES256, claims).SignedString(key)
	require.NoError(t, err)
	return v, token
}

func TestACachedTokenEndsWithItsLifeOrWithTheAgeOfTheKeys(t *testing.T) {
	for _, life := range []time.Duration{time.Minute, 2 * maxKeyAge} {
		synctest.Test(t, func(t *testing.T) {
			v, token := offline(t, life)
			_, err := v.Verify(t.Context(), token, "")
			require.NoError(t, err)

			time.Sleep(min(life, maxKeyAge) - time.Nanosecond)
			_, ok := v.Cached(token)
			require.True(t, ok)

			time.Sleep(2 * time.Nanosecond)
			_, ok = v.Cached(token)
			require.False(t, ok)
			_, err = v.Verify(t.Context(), token, "")
			require.Error(t, err)
		})
	}
}

func TestTheCacheConfirmsOnlyTheWholeToken(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		v, token := offline(t, time.Hour)
		_, err := v.Verify(t.Context(), token, "")
		require.NoError(t, err)
		_, other := offline(t, 2*time.Hour)
		for part := 1; part <= 2; part++ {
			forged := strings.Split(token, ".")
			forged[part] = strings.Split(other, ".")[part]
			_, err = v.Verify(t.Context(), strings.Join(forged, "."), "")
			require.ErrorContains(t, err, "signature")
		}
	})
}

func TestAVerifierTakesANewKeyAtOnceAndDropsAWithdrawnOne(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		v, token := offline(t, time.Hour)

		// The issuer first has no key, then publishes the token's key, and then withdraws it.
		none := setOf(t)
		versions := []*keySet{none, v.keys.current(), none}
		v.keys = newKeyCache(func(context.Context) (next *keySet, _ error) {
			if next = versions[0]; len(versions) > 1 {
				versions = versions[1:]
			}
			return next, nil
		}, slog.New(slog.DiscardHandler))

		go v.Run(t.Context())
		synctest.Wait()
		_, err := v.Verify(t.Context(), token, "")
		require.NoError(t, err)

		time.Sleep(refreshInterval + time.Second)
		_, err = v.Verify(t.Context(), token, "")
		require.ErrorIs(t, err, errUnknownKey)
	})
}

func TestARequestWaitsForAFetchThatBeganAfterIt(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newKeyCache(func(context.Context) (*keySet, error) {
			set := &keySet{fetched: time.Now()}
			time.Sleep(time.Second)
			return set, nil
		}, slog.New(slog.DiscardHandler))
		go c.run(t.Context())
		time.Sleep(time.Second / 2)
		asked := time.Now()
		require.NoError(t, c.refresh(t.Context()))
		require.False(t, c.current().fetched.Before(asked))
	})
}

func TestOnlyStrongPublicKeysForSignaturesCount(t *testing.T) {
	key := newKey(t)
	ofBits := func(n uint) *rsa.PublicKey { return &rsa.PublicKey{N: new(big.Int).Lsh(big.NewInt(1), n-1), E: 65537} }

	for name, c := range map[string]struct {
		key    jose.JSONWebKey
		counts bool
	}{
		"for any use":       {jose.JSONWebKey{Key: key.Public(), KeyID: "k"}, true},
		"for signatures":    {jose.JSONWebKey{Key: key.Public(), KeyID: "k", Use: "sig", Algorithm: "ES256"}, true},
		"for encryption":    {jose.JSONWebKey{Key: key.Public(), KeyID: "k", Use: "enc"}, false},
		"another algorithm": {jose.JSONWebKey{Key: key.Public(), KeyID: "k", Algorithm: "ES384"}, false},
		"another id":        {jose.JSONWebKey{Key: key.Public(), KeyID: "k2"}, false},
		"a leaked key":      {jose.JSONWebKey{Key: key, KeyID: "k"}, false},
		"2048 bits":         {jose.JSONWebKey{Key: ofBits(2048), KeyID: "k"}, true},
		"2047 bits":         {jose.JSONWebKey{Key: ofBits(2047), KeyID: "k"}, false},
	} {
		require.Equal(t, c.counts, len(setOf(t, c.key).candidates(jose.Header{KeyID: "k", Algorithm: "ES256"})) == 1, name)
	}

	k := jose.JSONWebKey{Key: key.Public(), KeyID: "k"}
	require.Len(t, setOf(t, jose.JSONWebKey{Key: key}, k, k, k, k, k).candidates(jose.Header{}), maxCandidates)
}

func TestClaimsSayNoMoreThanTheIssuerConfirms(t *testing.T) {
	longest := strings.Repeat("n", maxClaimName)
	for payload, want := range map[string]claimSet{
		`{"email":"a"}`:                               {},
		`{"email":"a","email_verified":null}`:         {},
		`{"email":"a","email_verified":false}`:        {"email_verified": {"false"}},
		`{"email":"a","email_verified":[true,false]}`: {"email_verified": {"true", "false"}},
		`{"email":"a","email_verified":true}`:         {"email": {"a"}, "email_verified": {"true"}},
		`{"email":"a","email_verified":"true"}`:       {"email": {"a"}, "email_verified": {"true"}},
		`{"orgs":[{"name":"a"},{"role":"boss"},"x"]}`: {"orgs": {"x"}},
		`{"a":{"b":{"c":9007199254740993}},"e":""}`:   {"a.b.c": {"9007199254740993"}},
		`{"scope":"a b","scp":"c d","groups":"e f"}`:  {"scope": {"a", "b"}, "scp": {"c", "d"}, "groups": {"e f"}},
		fmt.Sprintf(`{"%s":1,"%[1]sn":1}`, longest):   {longest: {"1"}},
	} {
		var got claimSet
		require.NoError(t, json.Unmarshal([]byte(payload), &got))
		require.Equal(t, want, got, payload)
	}
}

func TestANodeRejectsAnIssuerThatAnAttackerCouldImitate(t *testing.T) {
	for issuer, valid := range map[string]bool{
		"https://id.example/realm": true, "http://localhost:1": true, "http://127.0.0.1": true, "http://[::1]:1": true,
		"http://id.example": false, "http://localhost.evil.example": false, "http://10.0.0.1": false, "ftp://localhost": false,
		"https:///realm": false, "https://u@id.example": false, "https://id.example?a": false, "https://id.example#a": false, "https://%": false,
	} {
		_, err := New(Config{Issuer: issuer})
		require.Equal(t, valid, err == nil, issuer)
	}

	for algorithm, valid := range map[string]bool{"EdDSA": true, "HS256": false, "none": false} {
		_, err := New(Config{Issuer: "https://id.example", Algorithms: []string{"RS256", algorithm}})
		require.Equal(t, valid, err == nil, algorithm)
	}

	for _, file := range []string{"no-such-file", "trust_test.go"} {
		_, err := New(Config{Issuer: "https://id.example", CAFile: file})
		require.ErrorContains(t, err, "auth.issuer_ca")
	}
}

// responding is a transport that responds to every request with this status.
type responding int

func (a responding) RoundTrip(*http.Request) (*http.Response, error) {
	return &http.Response{StatusCode: int(a), Body: io.NopCloser(strings.NewReader(`{"keys":[]}`))}, nil
}

func TestKeysTravelInPlainTextOnlyOnLoopbackAndAnErrorPageHasNone(t *testing.T) {
	for _, c := range []struct {
		url              string
		status           responding
		allowHTTP, taken bool
	}{
		{"https://id.example", 200, false, true}, {"https://id.example", 500, false, false}, {"https://id.example", 404, false, false},
		{"http://localhost", 200, true, true}, {"http://id.example", 200, true, false},
	} {
		_, err := download(t.Context(), &http.Client{Transport: strictTransport{c.status, c.allowHTTP}}, c.url)
		require.Equal(t, c.taken, err == nil, "%+v", c)
	}
}
