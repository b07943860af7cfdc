package access

import (
	"fmt"
	"net/http/httptest"
	"os"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"penstock/event"
	"penstock/internal/testkit/testissuer"
)

func tokenActor(t *testing.T, rules ...string) (*Authorizer, Actor) {
	token, text := entry(t, "shop", rules...)
	g, _ := authorizerOf(t, text)
	a, err := who(t, g, "Bearer "+token)
	require.NoError(t, err)
	return g, a
}

func TestAProducerMayUseOnlyTheSourcesOfItsRulesForThatChannel(t *testing.T) {
	g, a := tokenActor(t, "consumer:orders", "producer:bills", "producer:orders source=/eu/*", "producer:o* source=/us", "producer:x source=/x")
	require.True(t, g.Sources(a, "bills").All())
	require.NoError(t, g.Sources(a, "bills").Check(&event.Offset{Source: "/any"}, nil))

	orders := g.Sources(a, "orders")
	for source, allowed := range map[string]bool{"/eu/1": true, "/us": true, "/us/1": false, "/x": false, "": false} {
		for _, err := range []error{
			orders.Check(nil, []event.Event{{Source: "/us"}, {Source: source}}),
			orders.Check(&event.Offset{Source: source}, []event.Event{{Source: "/us"}}),
		} {
			require.Equal(t, allowed, err == nil, source)
			if !allowed {
				require.ErrorIs(t, err, ErrForbidden)
			}
		}
	}
	require.False(t, g.Sources(Actor{}, "bills").Contains("/any"), "an unauthenticated caller has no source")
	require.True(t, running(t, nil, "").Sources(Actor{}, "bills").Contains("/any"), "an open node restricts nobody")
}

func TestARejectionNamesTheCallerAndTheMissingRoles(t *testing.T) {
	g, a := tokenActor(t, "producer:orders")
	export := Need{Any: []Role{Operator, Admin}, Also: []Role{Consumer}}
	require.EqualError(t, g.Allow(a, NeedAny(Admin), "orders"), "not allowed: token shop needs admin")
	require.EqualError(t, g.Allow(a, export, "orders"), `not allowed: token shop needs operator or admin and consumer for channel "orders"`)
	require.EqualError(t, g.Allow(a, NeedAny(Producer), ""), "not allowed: token shop needs producer for all channels (*)")
	require.Error(t, g.Allow(a, Need{Also: []Role{Consumer}}, "orders"))
	require.NoError(t, g.Allow(a, Need{Also: []Role{Producer}}, "orders"))
	require.NoError(t, g.Allow(Actor{}, Need{}, ""), "a public route needs no token")
}

func TestACallerLosesItsRightsWithItsEntry(t *testing.T) {
	token, text := entry(t, "shop", "viewer")
	_, other := entry(t, "other", "viewer")
	g, path := authorizerOf(t, text)
	a, err := who(t, g, "Bearer "+token)
	require.NoError(t, err)
	require.NoError(t, os.WriteFile(path, []byte("tokens:\n"+other+"oidc: [{match: {sub: a, aud: b}, allow: [admin]}]"), 0o600))
	changes, err := g.Refresh()
	require.NoError(t, err)
	require.Equal(t, []string{"-shop", "+oidc:aud=b,sub=a", "+other"}, changes)
	require.ErrorContains(t, g.Allow(a, NeedAny(Viewer), ""), "token shop is not known here")
}

func TestAnUnchangedTokenFileIsNotReadAgain(t *testing.T) {
	_, text := entry(t, "shop", "viewer")
	fromFile, _ := authorizerOf(t, text)
	for _, g := range []*Authorizer{fromFile, running(t, nil, "tokens:\n"+text)} {
		before := g.table.Load()
		_, err := g.Refresh()
		require.NoError(t, err)
		require.Same(t, before, g.table.Load())
	}
}

func TestATokenFileThatCannotBeUsedStopsTheStart(t *testing.T) {
	for _, source := range []string{"/etc/tokens", "${file:/no/such/file}", "${env:BROKEN}"} {
		_, err := Open(Config{Tokens: source, Getenv: func(string) string { return "{" }})
		require.Error(t, err, source)
	}
	require.NoError(t, CheckSource(""))
}

func TestEveryTokenThatCanBeHashedAuthenticates(t *testing.T) {
	letters := func(n int) string { return strings.Repeat("a", n) }
	for _, token := range []string{letters(minToken), letters(maxToken), letters(minToken) + "!~"} {
		hash, err := Hash(token)
		require.NoError(t, err)
		g, _ := authorizerOf(t, fmt.Sprintf("  - {name: a, hash: %q, allow: [viewer]}", hash))
		_, err = who(t, g, "Bearer "+token)
		require.NoError(t, err)
	}
	for _, token := range []string{letters(minToken - 1), letters(maxToken + 1), letters(minToken) + " ", letters(minToken) + "\x7f"} {
		_, err := Hash(token)
		require.Error(t, err, token)
	}
}

func TestAnEntryThatCouldMeanTwoThingsOrNothingIsRejected(t *testing.T) {
	_, good := entry(t, "ok", "viewer")
	_, namesake := entry(t, "ok", "viewer")
	hash := strings.Repeat("0", 64)

	for text, want := range map[string]string{
		"tokens:\n" + good + namesake:                                             "tokens[1] (\"ok\"): name: another",
		"tokens:\n" + good + strings.Replace(good, "name: ok", "name: other", 1):  "hash: another",
		"tokens:\n" + strings.Replace(good, "name: ok", "name: 'oidc:ada'", 1):    "name: want",
		"tokens:\n" + strings.Replace(good, "deny: []", "deny: [king]", 1):        "deny: ",
		"tokens: [{name: a, allow: [viewer], hash: '" + hash + "'}]":              "hash: want",
		"tokens: [{name: a, allow: [viewer], hash: 'sha256:" + hash[2:] + "'}]":   "hash: want",
		"tokens: [{name: a, allow: [viewer], hash: 'sha256:" + hash + "z'}]":      "hash: want",
		"oidc: [{match: {a: b}, allow: [admin]}, {match: {a: b}, deny: [admin]}]": "oidc[1]: match: another",
		"oidc: [{match: {a: b}}]":                                                 "want allow, deny or quota",
		"oidc: [{match: {a: b}, allow: ['producer:a source=*x']}]":                "at the end",
		"oidc: [{match: {a: b}, allow: ['producer:a source=x source=y']}]":        "one source per rule",
	} {
		_, err := ParseTable([]byte(text))
		require.ErrorContains(t, err, want, text)
	}
}

func TestTheLimitOfEntriesCountsAllSections(t *testing.T) {
	_, token := entry(t, "ok", "viewer")
	text := "tokens:\n" + token + "certificates: [{match: {cn: a}, allow: [admin], deny: [viewer]}]\noidc:\n"
	for i := range maxEntries - 2 {
		text += fmt.Sprintf("- {match: {a: %d}, deny: [admin]}\n", i)
	}
	_, err := ParseTable([]byte(text))
	require.NoError(t, err)
	_, err = ParseTable([]byte(text + "- {}\n"))
	require.ErrorContains(t, err, "1001 entries, want at most 1000")
}

func TestAGrantTellsTheOtherNodeWhoAsksAndForWhichChannel(t *testing.T) {
	g, a := tokenActor(t, "producer:orders")
	grant := grantOf(t, g, a, NeedAny(Producer), "orders")
	padded := func(size int) []byte { return fmt.Appendf(nil, "%-*s", size, grant) }

	for range 2 { // the second time from the cache
		got, channel, err := g.Admit(padded(maxGrantBytes))
		require.NoError(t, err)
		require.Equal(t, "shop", got.Name)
		require.Equal(t, "orders", channel)
		require.True(t, got.Known())
		require.Equal(t, "shop", g.NameIn(grant))

		require.ErrorContains(t, admit(g, padded(maxGrantBytes+1)), "malformed")
		require.Empty(t, g.NameIn([]byte(`{"actor": "shop", "need": 1}`)))
	}
}

func TestAnOIDCTokenIsRecognizedOnlyAfterItWasVerified(t *testing.T) {
	t.Parallel()
	issuer := testissuer.Start(t)
	g := running(t, issuer, `oidc: [{match: {groups: ops}, allow: [admin]}]`)
	token := issuer.Sign(map[string]any{"groups": "ops", "email": "ada@example.com", "email_verified": true})
	r := httptest.NewRequest("GET", "/", nil)
	r.Header.Set("Authorization", "Bearer "+token)

	require.False(t, g.Recognize(r).Known())
	for range 2 {
		_, err := g.Identify(r)
		require.NoError(t, err)
		require.Equal(t, "oidc:ada@example.com", g.Recognize(r).Name)
	}

	for _, forged := range []string{"a.b.c", NewToken()} {
		_, err := who(t, g, "Bearer "+forged)
		require.ErrorIs(t, err, ErrUnknown)
	}

	require.False(t, g.IssuerFailing())
	require.False(t, running(t, nil, "").IssuerFailing())
}

func TestATokenIsNotCalledInvalidWhileItsIssuerIsDown(t *testing.T) {
	t.Parallel()
	issuer := testissuer.Start(t)
	token := issuer.Sign(map[string]any{"groups": "ops"})
	issuer.Down.Store(true)
	g := running(t, issuer, `oidc: [{match: {groups: ops}, allow: [admin]}]`)
	_, err := who(t, g, "Bearer "+token)
	require.ErrorIs(t, err, ErrUnavailable)
	require.NotErrorIs(t, err, ErrUnknown)
	require.True(t, g.IssuerFailing())
}

func TestTheLongerOfTwoDebtsDecidesTheWait(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		g := running(t, nil, `
certificates:
  - {match: {ou: platform}, allow: ["producer:*"], quota: {events: 10}}
  - {match: {cn: "both*"}, quota: {bytes: 1KiB}}`)

		for name, c := range map[string]struct {
			events, bytes int64
			wait          time.Duration
		}{"both1": {30, 5 << 10, 4 * time.Second}, "both2": {60, 3 << 10, 5 * time.Second}, "events": {20, 1 << 30, time.Second}} {
			a := g.Recognize(withCertificate(t, name))
			require.Nil(t, g.Charge(a, c.events, c.bytes))
			require.Equal(t, c.wait, g.Charge(a, 0, 0).RetryAfter, name)
		}

		require.Nil(t, g.Charge(Actor{}, 1, 1))
	})
}

func TestAnOpenNodeRespondsToTheNameOfItsMachine(t *testing.T) {
	name, err := os.Hostname()
	require.NoError(t, err)
	for _, host := range []string{name, "[::1]", ""} {
		r := httptest.NewRequest("GET", "/", nil)
		r.RemoteAddr, r.Host = "127.0.0.1:9", host
		_, err = running(t, nil, "").Identify(r)
		require.NoError(t, err, host)
	}
}
