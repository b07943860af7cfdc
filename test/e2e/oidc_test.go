package e2e

import (
	"encoding/base64"
	"fmt"
	"io"
	"net"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"penstock/client"
	"penstock/internal/testkit/systems"
	"penstock/internal/testkit/testcluster"
	"penstock/internal/testkit/testissuer"
	"penstock/internal/testkit/wait"
)

const (
	ordersEvents = "/v1/channels/orders/events"
	oidcRoles    = `oidc:
  - {match: {groups: platform}, allow: [admin]}
  - {match: {groups: shop}, allow: ["producer:orders", "consumer:orders"]}
`
)

// ssoCluster is three nodes that accept an issuer's tokens and the static token "root".
type ssoCluster struct {
	*group
	keys   *keys
	issuer *testissuer.Issuer
}

func startWithIssuer(t *testing.T) ssoCluster {
	c := ssoCluster{keys: newKeys(t, map[string][]string{"root": oneOfEach["root"]}), issuer: testissuer.Start(t)}
	c.group = newGroup(t, options{
		Token: c.keys.tokens["root"],
		Settings: fmt.Sprintf(
			"log: {level: debug}\nauth: {tokens: %q, issuer: %q, issuer_ca: %q, audience: %s, name_claim: email}\n",
			"${file:"+c.keys.dir+"/{id}.yaml}", c.issuer.URL, c.issuer.CAFile, testissuer.Audience),
	})
	for _, p := range c.nodes {
		c.setRoles(p, oidcRoles)
		p.Start()
	}
	for _, p := range c.nodes {
		p.WaitReady()
	}
	c.follower().expect(201, c.issuer.Login("ada", "platform"), "PUT", "/v1/channels/orders", string(channelSpec("orders", "")))
	return c
}

func (c ssoCluster) setRoles(p *process, roles string) {
	path := filepath.Join(c.keys.dir, p.ID+".yaml")
	require.NoError(c.t, os.WriteFile(path+".new", []byte(roles+"tokens:\n"+c.keys.lines["root"]), 0o600))
	require.NoError(c.t, os.Rename(path+".new", path))
}

// expect requires a status and returns the body. It retries only 503 and 504, which an election can cause.
func (p *process) expect(want int, token, method, path, body string) (response string) {
	p.g.t.Helper()
	var status int
	wait.For(p.g.t, "a response of "+p.ID, func() error {
		if status, response = p.ask(token, method, path, body); status != want && (status == 503 || status == 504) {
			return fmt.Errorf("%d %s", status, response)
		}
		return nil
	})
	require.Equal(p.g.t, want, status, "%s %s at %s: %s", method, path, p.ID, response)
	return response
}

// statusLineFor reads while it writes, because the node responds to an oversized header before the header ends.
func (p *process) statusLineFor(token string) string {
	conn, err := net.Dial("tcp", p.HTTP)
	require.NoError(p.g.t, err)
	defer conn.Close()
	require.NoError(p.g.t, conn.SetDeadline(time.Now().Add(time.Minute)))
	go fmt.Fprintf(conn, "GET /v1/cluster HTTP/1.1\r\nHost: x\r\nAuthorization: Bearer %s\r\n\r\n", token)
	line := make([]byte, len("HTTP/1.1 200"))
	_, err = io.ReadFull(conn, line)
	require.NoError(p.g.t, err)
	return string(line)
}

func TestOIDCRolesHoldThroughAnyNode(t *testing.T) {
	t.Parallel()
	c := startWithIssuer(t)
	admin, shop, guest := c.issuer.Login("ada", "platform"), c.issuer.Login("sam", "shop"), c.issuer.Login("eve", "admin")
	with := func(claim string, value any) string {
		return c.issuer.Sign(map[string]any{"groups": "shop", claim: value})
	}
	invalid := map[string]string{
		"this route requires": "",
		"expired":             with("exp", time.Now().Unix()-5),
		"audience":            with("aud", "wiki"),
		"the limit is 16384":  with("padding", strings.Repeat("x", 20<<10)),
		"RS256":               base64.RawURLEncoding.EncodeToString([]byte(`{"alg":"none"}`)) + "." + strings.Split(shop, ".")[1] + ".",
	}
	for _, p := range c.nodes {
		for reason, token := range invalid {
			require.Contains(t, p.expect(401, token, "POST", ordersEvents, "{}"), reason)
		}
		require.Equal(t, "HTTP/1.1 431", p.statusLineFor(with("padding", strings.Repeat("x", 1<<20))))
		p.expect(200, shop, "POST", ordersEvents, "{}")
		p.expect(200, shop, "GET", ordersEvents, "")
		p.expect(403, shop, "DELETE", "/v1/channels/orders", "")
		p.expect(201, admin, "PUT", "/v1/channels/"+p.ID, string(channelSpec(p.ID, "")))
		p.expect(403, admin, "POST", ordersEvents, "{}")
		p.expect(403, guest, "DELETE", "/v1/channels/orders", "")
	}
	trail := c.follower().expect(200, admin, "GET", "/v1/audit", "")
	require.Contains(t, trail, `"oidc:ada@example.com"`)
	require.NotContains(t, trail, "eve@", "a user without a role cannot write to the trail")

	// Only the leader restricts the shop to a source. The loop follows a change of leader.
	var restricted *process
	wait.For(t, "the leader rejects a request that a follower allows", func() error {
		if leader := c.leader(); leader != restricted {
			if restricted != nil {
				c.setRoles(restricted, oidcRoles)
			}
			restricted = leader
			c.setRoles(leader, strings.Replace(oidcRoles, "producer:orders", "producer:orders source=shop", 1))
		}
		status, response := c.follower().ask(shop, "POST", ordersEvents, "{}")
		if status != 403 || !strings.Contains(response, "on node "+restricted.ID) || !strings.Contains(response, "may only use") {
			return fmt.Errorf("%d %s", status, response)
		}
		return nil
	})
	for _, p := range c.nodes {
		require.NotContains(t, testcluster.Tail(p.Log, 1<<30), strings.Split(shop, ".")[1], "the log of %s has a token", p.ID)
	}
}

func TestOIDCKeyRotationAndIssuerOutage(t *testing.T) {
	systems.Only(t)
	t.Parallel()
	c := startWithIssuer(t)
	everywhere := func(want int, token string) {
		t.Helper()
		for _, p := range c.nodes {
			p.expect(want, token, "POST", ordersEvents, "{}")
		}
	}
	old := c.issuer.Login("sam", "shop")
	everywhere(200, old)
	c.issuer.Rotate()
	everywhere(200, c.issuer.Login("sam", "shop"))
	everywhere(401, old)

	unseen := c.issuer.Login("kim", "shop")
	c.issuer.Down.Store(true)
	everywhere(503, old) // its key is unknown, and might be a new one
	everywhere(200, unseen)

	p := c.follower()
	p.Kill()
	p.Start()
	p.WaitReady()
	require.Contains(t, p.expect(503, unseen, "POST", ordersEvents, "{}"), "issuer's keys")
	p.expect(401, "", "DELETE", "/v1/channels/orders", "")
	require.Contains(t, p.expect(200, c.cluster.Token, "GET", "/metrics", ""), "\npenstock_node_oidc_issuer_failing 1")
	c.issuer.Down.Store(false)
	everywhere(200, unseen)
}

func TestOIDCTokenExpiresDuringAWaitingRead(t *testing.T) {
	systems.Only(t)
	t.Parallel()
	c := startWithIssuer(t)
	p := c.follower()

	token := c.issuer.Sign(map[string]any{"groups": "shop", "exp": time.Now().Unix() + 10})
	reader, ended := p.ClientAs(token), make(chan error, 1)
	go func() {
		_, err := reader.Tail(t.Context(), "orders", client.TailOptions{Wait: time.Minute}, func(client.TailEvent) error { return nil })
		ended <- err
	}()

	wait.For(t, "the cached token expires", func() error {
		if status, response := p.ask(token, "GET", ordersEvents, ""); status != 401 {
			return fmt.Errorf("%d %s", status, response)
		}
		return nil
	})

	p.expect(200, c.cluster.Token, "POST", ordersEvents, "{}")
	require.ErrorContains(t, <-ended, "while this request waited")
}
