package oidc

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"fmt"
	"io"
	"net/http"
	"strings"
	"time"

	gooidc "github.com/coreos/go-oidc/v3/oidc"
	"golang.org/x/oauth2"

	"penstock/internal/smallfile"
)

const (
	fetchTimeout     = 10 * time.Second // discovery and keys together
	maxResponseBytes = 1 << 20
)

// connect returns a context for requests to the issuer. It carries their timeout and their HTTP client, which the libraries
// look up in the context. connect rereads the CA file each time, so that the file can change without a restart.
func (c Config) connect(ctx context.Context) (_ context.Context, done func(), err error) {
	roots, err := readRoots(c.CAFile)
	if err != nil {
		return nil, nil, err
	}

	transport := &http.Transport{
		Proxy:                  http.ProxyFromEnvironment,
		TLSClientConfig:        &tls.Config{RootCAs: roots},
		TLSHandshakeTimeout:    fetchTimeout,
		MaxResponseHeaderBytes: maxResponseBytes,
	}
	client := &http.Client{Transport: strictTransport{next: transport, allowHTTP: strings.HasPrefix(c.Issuer, "http:")}}

	ctx, cancel := context.WithTimeout(gooidc.ClientContext(ctx, client), fetchTimeout)
	return ctx, func() { cancel(); transport.CloseIdleConnections() }, nil
}

// fetchKeys downloads the issuer's keys. It repeats the discovery each time, so that their address can change.
func (c Config) fetchKeys(ctx context.Context) (*keySet, error) {
	ctx, done, err := c.connect(ctx)
	if err != nil {
		return nil, err
	}
	defer done()

	provider, err := gooidc.NewProvider(ctx, c.Issuer)
	if err != nil {
		return nil, fmt.Errorf("discovery: %w", err)
	}
	var discovered struct {
		Keys string `json:"jwks_uri"`
	}
	if err := provider.Claims(&discovered); err != nil {
		return nil, fmt.Errorf("discovery: %w", err)
	}

	body, err := download(ctx, oauth2.NewClient(ctx, nil), discovered.Keys)
	if err != nil {
		return nil, fmt.Errorf("download the key set: %w", err)
	}
	return parseKeySet(body)
}

func download(ctx context.Context, client *http.Client, url string) ([]byte, error) {
	req, err := http.NewRequestWithContext(ctx, http.MethodGet, url, nil)
	if err != nil {
		return nil, err
	}
	req.Header.Set("Cache-Control", "no-cache")

	resp, err := client.Do(req)
	if err != nil {
		return nil, err
	}
	defer resp.Body.Close()

	if resp.StatusCode != http.StatusOK {
		return nil, fmt.Errorf("%s returned %d", url, resp.StatusCode)
	}
	return io.ReadAll(resp.Body)
}

// maxRootsBytes is several times the size of a bundle of all public CAs.
const maxRootsBytes = 1 << 20

// readRoots loads the CA certificates in a PEM file. For an empty path it returns nil, which means the system's roots.
func readRoots(path string) (*x509.CertPool, error) {
	if path == "" {
		return nil, nil
	}

	pem, err := smallfile.ReadOnce(path, maxRootsBytes)
	if err != nil {
		return nil, fmt.Errorf("auth.issuer_ca: %w", err)
	}

	roots := x509.NewCertPool()
	if !roots.AppendCertsFromPEM(pem) {
		return nil, fmt.Errorf("auth.issuer_ca: %s contains no PEM certificate", path)
	}
	return roots, nil
}

// strictTransport limits the size of responses, and keeps a redirect or a jwks_uri from leaving HTTPS.
type strictTransport struct {
	next      http.RoundTripper
	allowHTTP bool // on loopback
}

// RoundTrip implements http.RoundTripper.
func (t strictTransport) RoundTrip(req *http.Request) (*http.Response, error) {
	if !secure(req.URL) || (req.URL.Scheme != "https" && !t.allowHTTP) {
		return nil, fmt.Errorf("%.128q does not use HTTPS", req.URL.Redacted())
	}

	resp, err := t.next.RoundTrip(req)
	if err != nil {
		return nil, err
	}
	resp.Body = http.MaxBytesReader(nil, resp.Body, maxResponseBytes)
	return resp, nil
}
