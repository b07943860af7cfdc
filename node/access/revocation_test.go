package access

import (
	"crypto/x509"
	"fmt"
	"net/http/httptest"
	"os"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"penstock/event"
	"penstock/node/access/oidc"
)

func TestACallerExpiresWithTheFirstCertificateOfItsChain(t *testing.T) {
	for first, name := range []string{"its own", "the intermediate", "the root"} {
		synctest.Test(t, func(t *testing.T) {
			g, r := running(t, nil, certificateFile), withCertificate(t, "n1")
			later := time.Now().Add(time.Hour)
			chain := append(r.TLS.VerifiedChains[0], &x509.Certificate{NotAfter: later}, &x509.Certificate{NotAfter: later})
			chain[first].NotAfter, r.TLS.VerifiedChains[0] = time.Now().Add(time.Minute), chain
			a, err := g.Identify(r)
			require.NoError(t, err, name)
			grant := grantOf(t, g, a, NeedAny(Admin), "")

			time.Sleep(time.Minute)
			require.NoError(t, g.Allow(a, NeedAny(Admin), ""), name)
			time.Sleep(time.Nanosecond)
			require.ErrorIs(t, g.Allow(a, NeedAny(Admin), ""), ErrUnknown, name)
			time.Sleep(grantLeeway - time.Nanosecond)
			require.NoError(t, admit(g, grant), name)
			time.Sleep(time.Nanosecond)
			require.ErrorIs(t, admit(g, grant), ErrUnknown, name)
		})
	}
}

func TestAnOIDCCallerExpiresWithItsToken(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		g := running(t, nil, `oidc: [{match: {sub: ada}, allow: [admin]}]`)
		a := g.oidcActor(&oidc.Identity{Subject: "ada", Claims: claims{"sub": {"ada"}}, Expires: time.Now().Add(time.Minute)})
		require.NoError(t, g.Allow(a, NeedAny(Admin), ""))
		time.Sleep(time.Minute + time.Nanosecond)
		require.ErrorIs(t, g.Allow(a, NeedAny(Admin), ""), ErrUnknown)
	})
}

func rewrite(t *testing.T, path, text string, at time.Time) {
	t.Helper()
	require.NoError(t, os.WriteFile(path, []byte("tokens:\n"+text), 0o600))
	require.NoError(t, os.Chtimes(path, at, at))
}

func TestAReplacedTokenStopsWorkingHoweverLittleItsFileChanges(t *testing.T) {
	before := time.Unix(1_700_000_000, 0)
	for name, c := range map[string]struct {
		padding string
		later   time.Duration
	}{
		"the same size":          {"", time.Hour},
		"within the same second": {"", time.Millisecond},
		"an older file":          {"", -time.Hour},
		"the same time":          {"\n", 0},
		"the same size and time": {"", 0},
	} {
		for _, brokenBetween := range []bool{false, true} {
			leaked, old := entry(t, "shop", "viewer")
			fresh, text := entry(t, "shop", "viewer")
			g, path := authorizerOf(t, old)
			rewrite(t, path, old, before)
			_, err := g.Refresh()
			require.NoError(t, err)
			a, err := who(t, g, "Bearer "+leaked)
			require.NoError(t, err)
			grant := grantOf(t, g, a, NeedAny(Viewer), "")
			require.NoError(t, admit(g, grant))
			at := before
			if brokenBetween {
				at = at.Add(time.Minute)
				rewrite(t, path, strings.Replace(text, "viewer", "viewes", 1), at)
				_, err = g.Refresh()
				require.Error(t, err, name)
			}

			rewrite(t, path, text+c.padding, at.Add(c.later))
			changes, err := g.Refresh()
			require.NoError(t, err, name)
			require.Equal(t, []string{"~shop"}, changes, name)
			_, err = who(t, g, "Bearer "+leaked)
			require.ErrorIs(t, err, ErrUnknown, name)
			require.ErrorIs(t, g.Allow(a, NeedAny(Viewer), ""), ErrUnknown, "%s: a running request", name)
			require.ErrorIs(t, admit(g, grant), ErrUnknown, "%s: a grant that passed before", name)
			_, err = who(t, g, "Bearer "+fresh)
			require.NoError(t, err, name)
		}
	}
}

func TestARunningRequestFollowsTheNarrowedRightsOfItsCaller(t *testing.T) {
	token, text := entry(t, "shop", "producer:orders", "consumer:orders")
	const mapping = "certificates: [{match: {cn: n1}, allow: ['producer:orders', 'consumer:orders']}]\n"
	g, path := authorizerOf(t, text+mapping)
	byToken, err := who(t, g, "Bearer "+token)
	require.NoError(t, err)
	byCertificate := g.Recognize(withCertificate(t, "n1"))

	narrow := strings.NewReplacer("producer:orders", "producer:orders source=/own", "consumer:orders", "consumer:bills")
	rewrite(t, path, narrow.Replace(text+mapping), time.Unix(1, 0))
	_, err = g.Refresh()
	require.NoError(t, err)
	for _, a := range []Actor{byToken, byCertificate} {
		require.ErrorIs(t, g.Allow(a, NeedAny(Consumer), "orders"), ErrForbidden, a.Name)
		require.NoError(t, g.Sources(a, "orders").Check(nil, []event.Event{{Source: "/own"}}), a.Name)
		require.ErrorIs(t, g.Sources(a, "orders").Check(nil, []event.Event{{Source: "/other"}, {Source: "/own"}}), ErrForbidden, a.Name)
		require.ErrorIs(t, g.Sources(a, "orders").Check(&event.Offset{Source: "/own"}, []event.Event{{Source: "/other"}}), ErrForbidden, a.Name)
		require.ErrorIs(t, g.Sources(a, "orders").Check(&event.Offset{Source: "/other"}, nil), ErrForbidden, a.Name)
		require.False(t, g.Sources(a, "bills").Contains("/own"), "%s only consumes this channel", a.Name)
	}
}

func TestAnOpenNodeClosesWhenItGainsATokenFileAndThenFollowsThatFile(t *testing.T) {
	token, text := entry(t, "shop", "viewer")
	_, other := entry(t, "other", "viewer")
	_, path := authorizerOf(t, text)
	g := running(t, nil, "")
	local, err := who(t, g)
	require.NoError(t, err)
	_, err = g.Load("${file:" + path + "}")
	require.NoError(t, err)
	require.ErrorIs(t, g.Allow(local, NeedAny(Viewer), ""), ErrUnknown)

	_, err = g.Load("${file:" + path + ".none}")
	require.Error(t, err)
	rewrite(t, path, other, time.Unix(1, 0))
	_, err = g.Refresh()
	require.NoError(t, err)
	_, err = who(t, g, "Bearer "+token)
	require.ErrorIs(t, err, ErrUnknown)
}

func TestATokenMustMatchItsWholeHash(t *testing.T) {
	token := NewToken()
	hash, err := Hash(token)
	require.NoError(t, err)
	for _, i := range []int{len(hashPrefix), len(hash) - 1} {
		digit := "0"
		if hash[i] == '0' {
			digit = "1"
		}
		g, _ := authorizerOf(t, fmt.Sprintf("- {name: a, hash: %q, allow: [viewer]}", hash[:i]+digit+hash[i+1:]))
		_, err = who(t, g, "Bearer "+token)
		require.ErrorIs(t, err, ErrUnknown)
	}
}

func TestEachFieldOfACertificateMatchesOnlyItself(t *testing.T) {
	values := map[string]string{"name": "ada", "cn": "n1", "uri": "penstock://prod/client/ada", "dns": "a.example", "email": "a@example", "ou": "platform", "o": "acme"}
	r := withCertificate(t, "n1", values["uri"])
	cert := r.TLS.VerifiedChains[0][0]
	cert.DNSNames, cert.EmailAddresses, cert.Subject.Organization = []string{values["dns"]}, []string{values["email"]}, []string{values["o"]}
	for field := range values {
		for of, value := range values {
			g := running(t, nil, fmt.Sprintf("certificates: [{match: {%s: %q}, allow: [admin]}]", field, value))
			require.Equal(t, field == of, g.Recognize(r).Known(), "%s: %s", field, value)
		}
	}
	require.False(t, running(t, nil, `oidc: [{match: {cn: n1}, allow: [admin]}]`).Recognize(r).Known(), "an entry for OIDC tokens")
}

func TestACertificateCountsOnlyAsANamedClientWithoutAnyHeader(t *testing.T) {
	g := running(t, nil, `certificates: [{match: {ou: platform}, allow: [admin]}]`)

	for _, header := range []string{"", "Basic abc", "Bearer "} {
		r := withCertificate(t, "n1")
		r.Header.Set("Authorization", header)
		require.False(t, g.Recognize(r).Known(), "%q", header)
	}

	for _, uris := range [][]string{{"spiffe://acme/x", "penstock://prod/node/n1"}, {"penstock://prod2/client/ada"}, {"penstock://prod/client"}} {
		require.False(t, g.Recognize(withCertificate(t, "n1", uris...)).Known(), uris)
	}

	r := withCertificate(t, "")
	require.False(t, g.Recognize(r).Known())

	cert := r.TLS.VerifiedChains[0][0]
	cert.EmailAddresses = []string{"a@example"}
	require.Equal(t, "cert:a@example", g.Recognize(r).Name)
	cert.DNSNames = []string{"a.example"}
	require.Equal(t, "cert:a.example", g.Recognize(r).Name)
}

func TestAGrantCarriesTheClaimsThatDenyOrLimitItsCaller(t *testing.T) {
	g := running(t, nil, `
certificates:
  - {match: {ou: interns}, deny: [admin]}
  - {match: {ou: platform}, allow: [admin, operator]}
  - {match: {cn: n1}, deny: [viewer]}`)
	r := withCertificate(t, "n1")
	r.TLS.VerifiedChains[0][0].Subject.OrganizationalUnit = []string{"platform", "interns"}
	a := g.Recognize(r)

	for role, want := range map[Role]error{Operator: nil, Admin: ErrForbidden, Viewer: ErrForbidden} {
		require.ErrorIs(t, admit(g, grantOf(t, g, a, NeedAny(role), "")), want, role)
	}

	require.ErrorIs(t, admit(g, []byte(`{"actor":"x","need":{"any":["admin"]},"via":"cert","claims":{"ou":["platform"]}}`)), ErrUnknown, "without an expiry")
	require.ErrorIs(t, admit(g, []byte(`{"actor":"x","via":"token","expires":4102444800}`)), ErrForbidden, "without a token")
}

func TestOIDCCallersOfOneNameHaveSeparateQuotas(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		g := running(t, nil, `
oidc: [{match: {g: a}, allow: [viewer], quota: {events: 1}}]
certificates: [{match: {cn: ada}, allow: [viewer], quota: {events: 1}}]`)
		login := func(subject string) Actor {
			a, err := g.resolve(g.oidcActor(&oidc.Identity{Subject: subject, Claims: claims{"g": {"a"}, "email": {"same"}}}))
			require.NoError(t, err)
			return a
		}

		require.Nil(t, g.Charge(login("ada"), 10, 0))
		require.NotNil(t, g.Charge(login("ada"), 0, 0), "a new token starts no new quota")
		require.Nil(t, g.Charge(login("bob"), 0, 0))
		require.Nil(t, g.Charge(g.Recognize(withCertificate(t, "ada")), 0, 0))
	})
}

func TestWithoutTokensEachSignOfAnotherSiteSufficesAlone(t *testing.T) {
	g, err := Open(Config{Addresses: []string{"n1.example:7070"}})
	require.NoError(t, err)

	for _, c := range []struct {
		host, site string
		origins    []string
	}{
		{"localhost:7070", "same-site", nil},
		{"localhost:7070", "", []string{"http://localhost:3000"}},
		{"localhost:7070", "same-origin", []string{"http://localhost:7070.evil.example"}},
		{"localhost:7070", "", []string{"http://localhost:7070", "https://evil.example"}},
		{"localhost.evil.example:7070", "", nil},
		{"evil.localhost:7070", "", nil},
		{"n1.example.evil.example", "", nil},
		{"evil-n1.example:7070", "", nil},
	} {
		r := httptest.NewRequest("POST", "/", nil)
		r.RemoteAddr, r.Host, r.Header["Origin"] = "127.0.0.1:9", c.host, c.origins
		r.Header.Set("Sec-Fetch-Site", c.site)
		_, err := g.Identify(r)
		require.ErrorIs(t, err, ErrForbidden, "%+v", c)
	}

	for _, need := range []Need{NeedAny(Operator), NeedAny(Admin), {Any: []Role{Operator}, Also: []Role{Consumer}}} {
		require.ErrorIs(t, g.Allow(Actor{}, need, "orders"), ErrForbidden, "%s from another machine", need)
	}
}

func TestAFailedReloadShowsUntilAFixThatLeavesSizeAndTimeAlone(t *testing.T) {
	_, old := entry(t, "shop", "viewer")
	_, text := entry(t, "shop", "viewer")
	loadedAt, damagedAt := time.Unix(1, 0), time.Unix(2, 0)
	for _, fixedAt := range []time.Time{loadedAt, damagedAt} {
		g, path := authorizerOf(t, old)
		rewrite(t, path, old, loadedAt)
		_, err := g.Refresh()
		require.NoError(t, err)
		require.False(t, g.ReloadFailing())

		rewrite(t, path, strings.Replace(text, "viewer", "viewes", 1), damagedAt)
		_, err = g.Refresh()
		require.Error(t, err)
		_, err = g.Refresh()
		require.NoError(t, err, "the error is reported once")
		require.True(t, g.ReloadFailing())

		rewrite(t, path, text, fixedAt)
		changes, err := g.Refresh()
		require.NoError(t, err)
		require.Equal(t, []string{"~shop"}, changes)
		require.False(t, g.ReloadFailing())
	}
}
