package access

import (
	"crypto/tls"
	"crypto/x509"
	"crypto/x509/pkix"
	"fmt"
	"net/http"
	"net/http/httptest"
	"net/url"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"penstock/internal/testkit/testissuer"
	"penstock/node/access/oidc"
)

// running returns a running authorizer of the cluster "prod". Issuer and file are optional.
func running(t *testing.T, issuer *testissuer.Issuer, file string) *Authorizer {
	t.Helper()
	cfg := Config{Cluster: "prod", NameClaim: "email", Getenv: func(string) string { return file }}
	if file != "" {
		cfg.Tokens = "${env:TOKENS}"
	}
	if issuer != nil {
		cfg.OIDC = oidc.Config{Issuer: issuer.URL, Audience: testissuer.Audience, CAFile: issuer.CAFile}
	}
	g, err := Open(cfg)
	require.NoError(t, err)
	var wg sync.WaitGroup
	wg.Go(func() { g.Run(t.Context()) })
	t.Cleanup(wg.Wait)
	return g
}

func TestAnIssuerAloneDoesNotMakeLoopbackAdmin(t *testing.T) {
	t.Parallel()
	issuer := testissuer.Start(t)
	g := running(t, issuer, "")
	_, err := g.Load("") // as at SIGHUP
	require.NoError(t, err)

	local, err := who(t, g)
	require.ErrorIs(t, err, ErrUnknown)
	for _, role := range Roles {
		require.ErrorIs(t, g.Allow(local, NeedAny(role), "orders"), ErrUnknown)
	}
	require.ErrorIs(t, admit(g, grantOf(t, g, local, NeedAny(Admin), "")), ErrForbidden)

	user, err := who(t, g, "Bearer "+issuer.Login("ada", "admin"))
	require.ErrorContains(t, err, "matches no entry", "a group is not a role")
	require.False(t, user.Known())
}

func TestRolesComeFromClaims(t *testing.T) {
	t.Parallel()
	issuer := testissuer.Start(t)
	g := running(t, issuer, `
oidc:
  - {match: {groups: platform}, allow: [admin]}
  - {match: {groups: 0123}, allow: [admin]}
  - {match: {groups: interns}, deny: [admin]}
  - {match: {email: ada@example.com}, allow: [admin]}
  - {match: {realm_access.roles: boss}, allow: [admin]}
  - {match: {"https://example.com/id": 9007199254740993}, allow: [admin]}
  - {match: {scope: penstock.admin}, allow: [admin]}
  - {match: {repository: "acme/*", ref: main}, allow: [admin]}
certificates:
  - {match: {cn: root}, allow: [admin]}
`)

	type c = map[string]any
	for want, list := range map[bool][]c{
		true: {
			{"groups": []string{"x", "platform"}}, {"groups": "platform"}, {"groups": "0123"},
			{"email": "ada@example.com", "email_verified": true}, {"realm_access": c{"roles": []string{"boss"}}},
			{"https://example.com/id": int64(9007199254740993)}, {"scope": "openid penstock.admin"},
			{"repository": "acme/shop", "ref": "main"},
		},
		false: {
			{}, {"groups": "platform2"}, {"groups": "not platform"}, {"groups": "*"}, {"groups": "83"}, {"name": "platform"},
			{"groups": []string{"platform", "interns"}}, {"cn": "root"},
			{"email": "ada@example.com"}, {"email": "ada@example.com", "email_verified": false},
			{"https://example.com/id": int64(9007199254740992)}, {"repository": "acme/shop", "ref": "dev"},
		},
	} {
		for _, claims := range list {
			a, err := who(t, g, "Bearer "+issuer.Sign(claims))
			require.Equal(t, "oidc:ada", strings.TrimSuffix(a.Name, "@example.com"), "%v", err)
			require.Equal(t, want, g.Allow(a, NeedAny(Admin), "") == nil, "%v", claims)
			require.Equal(t, want, admit(g, grantOf(t, g, a, NeedAny(Admin), "")) == nil, "the leader on %v", claims)
		}
	}

	// A name loses its control characters and is cut short.
	a, _ := who(t, g, "Bearer "+issuer.Sign(c{"sub": "a\x1b\u202e" + strings.Repeat("b", 999)}))
	require.Regexp(t, `^oidc:a\?\?b{195}$`, a.Name)
}

func TestAGrantCarriesMatchingClaimsAndNeverTheToken(t *testing.T) {
	t.Parallel()
	issuer := testissuer.Start(t)
	const file = `oidc: [{match: {groups: "platform*"}, allow: [admin]}]`
	g, groups := running(t, issuer, file), []string{"platform"}
	for i := range 400 {
		groups = append(groups, fmt.Sprint("another-group-", i))
	}
	a, err := who(t, g, "Bearer "+issuer.Sign(map[string]any{"groups": groups, "exp": int64(4102444800)}))
	require.NoError(t, err)
	grant := grantOf(t, g, a, NeedAny(Admin), "")
	require.JSONEq(t, `{"actor":"oidc:ada","need":{"any":["admin"]},"via":"oidc","claims":{"groups":["platform"]},"expires":4102444800}`, string(grant))

	issuer.Down.Store(true)
	require.NoError(t, admit(running(t, issuer, file), grant), "the leader needs no keys")
	require.ErrorContains(t, admit(running(t, issuer, strings.Replace(file, "admin", "viewer", 1)), grant), "needs admin")
	require.ErrorContains(t, admit(running(t, nil, file), grant), "auth.issuer")

	a, err = who(t, g, "Bearer "+issuer.Sign(map[string]any{"groups": "platform" + strings.Repeat("x", 5000)}))
	require.NoError(t, err)
	_, err = g.Grant(a, NeedAny(Admin), "")
	require.ErrorContains(t, err, "the limit is 4096")
}

// Nodes from before OIDC send and expect exactly this grant.
func TestTheGrantOfAStaticTokenKeepsItsFormat(t *testing.T) {
	token, text := entry(t, "shop", "producer:orders")
	g, _ := authorizerOf(t, text)
	a, err := who(t, g, "Bearer "+token)
	require.NoError(t, err)
	hash, _ := Hash(token)
	old := `{"actor":"shop","token":"` + hash[7:39] + `","need":{"any":["producer"]},"channel":"orders"}`
	require.Equal(t, old, string(grantOf(t, g, a, NeedAny(Producer), "orders")))
	require.NoError(t, admit(g, []byte(old)))
}

const certificateFile = `
certificates:
  - {match: {name: ada}, allow: [admin]}
  - {match: {cn: n1, ou: platform}, allow: [admin]}
  - {match: {uri: "spiffe://acme/ops/*"}, allow: [admin]}
`

func withCertificate(t *testing.T, cn string, uris ...string) *http.Request {
	cert := &x509.Certificate{Subject: pkix.Name{CommonName: cn, OrganizationalUnit: []string{"platform"}}, NotAfter: time.Now().Add(time.Hour)}
	for _, s := range uris {
		u, err := url.Parse(s)
		require.NoError(t, err)
		cert.URIs = append(cert.URIs, u)
	}
	r := httptest.NewRequest("POST", "https://n1.example/", nil)
	r.TLS = &tls.ConnectionState{PeerCertificates: []*x509.Certificate{cert}, VerifiedChains: [][]*x509.Certificate{{cert}}}
	return r
}

func TestRolesComeFromClientCertificates(t *testing.T) {
	g := running(t, nil, certificateFile)

	for name, r := range map[string]*http.Request{
		"cert:ada":                  withCertificate(t, "ada", "penstock://prod/client/ada"),
		"cert:n1":                   withCertificate(t, "n1"),
		"cert:spiffe://acme/ops/ci": withCertificate(t, "", "spiffe://acme/ops/ci"),
	} {
		a, err := g.Identify(r)
		require.NoError(t, err)
		require.Equal(t, name, a.Name)
		require.NoError(t, admit(g, grantOf(t, g, a, NeedAny(Admin), "")))
		require.ErrorIs(t, g.Allow(a, NeedAny(Operator), ""), ErrForbidden)
	}

	header := func(name, value string) *http.Request {
		r := withCertificate(t, "n1")
		r.Header.Set(name, value)
		return r
	}
	unverified := withCertificate(t, "n1")
	unverified.TLS.VerifiedChains = nil

	for name, r := range map[string]*http.Request{
		"a node":                   withCertificate(t, "n1", "penstock://prod/node/n1"),
		"client and node":          withCertificate(t, "n1", "penstock://prod/client/ada", "penstock://prod/node/n1"),
		"another cluster's client": withCertificate(t, "n1", "penstock://test/client/ada"),
		"a CN is not a name":       withCertificate(t, "ada"),
		"nameless":                 withCertificate(t, ""),
		"unverified":               unverified,
		"a form of another site":   header("Origin", "https://evil.example"),
		"an image of another site": header("Sec-Fetch-Site", "cross-site"),
		"with a wrong token":       header("Authorization", "Bearer "+NewToken()),
	} {
		a, err := g.Identify(r)
		require.Error(t, err, name)
		require.False(t, a.Known(), name)
	}
}

func TestACredentialExpiresDuringARequest(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		g := running(t, nil, certificateFile)
		a, err := g.Identify(withCertificate(t, "n1"))
		require.NoError(t, err)
		grant := grantOf(t, g, a, NeedAny(Admin), "")
		require.NoError(t, g.Allow(a, NeedAny(Admin), ""))
		time.Sleep(time.Hour + time.Second)
		require.ErrorIs(t, g.Allow(a, NeedAny(Admin), ""), ErrUnknown)
		require.NoError(t, admit(g, grant), "work that has begun can still commit")
		time.Sleep(grantLeeway)
		require.ErrorIs(t, admit(g, grant), ErrUnknown)
	})
}

func TestAQuotaHoldsItsRateAtEveryBatchSize(t *testing.T) {
	for _, batch := range []int64{1, 30, 1000} {
		synctest.Test(t, func(t *testing.T) {
			g := running(t, nil, `
certificates:
  - {match: {ou: platform}, allow: ["producer:*"], quota: {events: 500, bytes: 1MiB}}
  - {match: {cn: "*"}, quota: {events: 100}}`)
			a, b := g.Recognize(withCertificate(t, "a")), g.Recognize(withCertificate(t, "b"))
			require.Nil(t, g.Charge(a, 0, 0))
			time.Sleep(time.Hour) // saves up one second, not an hour
			var sent int64
			for end := time.Now().Add(time.Minute); time.Now().Before(end) && sent < 1e5; {
				if over := g.Charge(a, batch, 10); over != nil {
					require.Contains(t, over.Reason, "100 events per second")
					require.Nil(t, g.Charge(b, 0, 0), "each caller has its own quota")
					time.Sleep(over.RetryAfter)
					require.Nil(t, g.Charge(a, batch, 10), "RetryAfter is long enough")
				}
				sent += batch
			}
			require.InDelta(t, 6100, sent, float64(2*batch))

			require.Nil(t, g.Charge(b, 1, 4<<20))
			require.Equal(t, &OverQuota{"cert:b is over its quota of 1MiB per second on this node", 3 * time.Second}, g.Charge(b, 0, 0))
		})
	}
}
