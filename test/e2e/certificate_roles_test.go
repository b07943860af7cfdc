package e2e

import (
	"crypto/ed25519"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/pem"
	"fmt"
	"io"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"penstock/internal/certs"
	"penstock/internal/testkit/wait"
)

// companyCertificate writes a root CA, and returns a client certificate behind an intermediate CA.
func companyCertificate(t *testing.T, caFile string, subject pkix.Name) (out tls.Certificate) {
	var parent *x509.Certificate
	for i, name := range []pkix.Name{{CommonName: "root"}, {CommonName: "intermediate"}, subject} {
		public, key, err := ed25519.GenerateKey(nil)
		require.NoError(t, err)
		cert := &x509.Certificate{Subject: name, NotAfter: time.Now().Add(time.Hour), IsCA: i < 2, BasicConstraintsValid: true}
		if i == 0 {
			parent, out.PrivateKey = cert, key
		}
		der, err := x509.CreateCertificate(rand.Reader, cert, parent, public, out.PrivateKey)
		require.NoError(t, err)
		parent, out.PrivateKey, out.Certificate = cert, key, append([][]byte{der}, out.Certificate...)
	}
	require.NoError(t, os.WriteFile(caFile, pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: out.Certificate[2]}), 0o600))
	return out
}

func TestCertificateRolesAndQuotasThroughAnyNode(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	in := func(name string) string { return filepath.Join(dir, name) }
	runPenstock(t, 0, "", "tls", "init", "--dir", dir, "--cluster", "e2e", "n1", "n2", "n3")
	runPenstock(t, 0, "", "tls", "issue", "client", "ada", "--dir", dir)
	clients := map[string]*tls.Config{}
	for _, name := range []string{"ada", "n1"} {
		cfg, err := certs.ClientConfig(in("ca.pem"), in(name+".pem"), in(name+".key"))
		require.NoError(t, err)
		clients[name] = cfg
	}
	clients["anonymous"] = &tls.Config{RootCAs: clients["ada"].RootCAs}
	clients["shop"] = &tls.Config{
		RootCAs: clients["ada"].RootCAs,
		Certificates: []tls.Certificate{
			companyCertificate(t, in("company.pem"), pkix.Name{CommonName: "shop", OrganizationalUnit: []string{"Sales"}}),
		},
	}
	require.NoError(t, os.WriteFile(in("tokens.yaml"), []byte(`certificates:
  - {match: {name: ada}, allow: [admin]}
  - {match: {cn: n1}, allow: [admin]}
  - {match: {ou: Sales}, allow: ["producer:orders"]}
  - {match: {cn: shop}, quota: {bytes: 8KiB}}
`), 0o600))
	g := newGroup(t, options{Settings: fmt.Sprintf("tls: {cert: %q, key: %q, ca: %q, client_ca: %q}\nauth: {tokens: %q}\n",
		in("{id}.pem"), in("{id}.key"), in("ca.pem"), in("company.pem"), "${file:"+in("tokens.yaml")+"}")})
	for _, p := range g.nodes {
		p.Start()
	}

	// expect retries only while the node starts or has no leader.
	expect := func(want int, p *process, as, method, path, body string, origin ...string) (response []byte) {
		t.Helper()
		c := &http.Client{Timeout: 30 * time.Second, Transport: &http.Transport{TLSClientConfig: clients[as]}}
		defer c.CloseIdleConnections()
		wait.For(t, "a response of "+p.ID, func() error {
			req, err := http.NewRequest(method, "https://"+p.HTTP+path, strings.NewReader(body))
			require.NoError(t, err)
			req.Header = http.Header{"Content-Type": {"application/json"}, "Origin": origin}
			resp, err := c.Do(req)
			if err != nil {
				return err
			}
			defer resp.Body.Close()
			if response, err = io.ReadAll(resp.Body); err != nil || resp.StatusCode >= 503 {
				return fmt.Errorf("%s: %v", response, err)
			}
			require.Equal(t, want, resp.StatusCode, "%s %s as %s at %s: %s", method, path, as, p.ID, response)
			return nil
		})
		return response
	}
	const channel = "/v1/channels/orders"
	expect(201, g.nodes[0], "ada", "PUT", channel, `{"semantics":"at-least-once","order":"none","schema":{"type":"object"}}`)
	for _, p := range g.nodes {
		expect(401, p, "anonymous", "DELETE", channel, "")
		expect(401, p, "n1", "DELETE", channel, "")
		expect(403, p, "shop", "DELETE", channel, "")
		expect(403, p, "ada", "DELETE", channel, "", "https://evil.example")
		require.Contains(t, string(expect(200, p, "ada", "GET", "/v1/audit", "")), `"cert:ada"`)

		// The quota that was used up at the previous node does not count here. The large event fails the schema, so
		// it is charged exactly once even during an election.
		expect(200, p, "shop", "POST", ordersEvents, "{}")
		expect(400, p, "shop", "POST", ordersEvents, `"`+strings.Repeat("x", 900<<10)+`"`)
		require.Contains(t, string(expect(429, p, "shop", "POST", ordersEvents, "{}")), "cert:shop is over its quota of 8KiB")
	}
}
