package certs

import (
	"bytes"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"slices"
	"time"
)

// ErrCertificate means that a certificate is not valid for the expected node.
var ErrCertificate = errors.New("certificate rejected")

// Credentials are one consistent version of a node's certificates, keys and trusted CAs. They never change.
type Credentials struct {
	cluster     string
	node, http  *tls.Certificate
	cas         []*x509.Certificate
	roots       *x509.CertPool      // never nil, because nil would mean the system's CAs
	clientCAs   []*x509.Certificate // cas, and those for HTTP clients only
	clientRoots *x509.CertPool
	expiry      map[string]time.Time
}

// newCredentials parses the files, whose content is given by path. Unless self is zero, it also verifies that the
// certificate is valid for that node.
func newCredentials(f Files, content map[string]string, self Identity) (*Credentials, error) {
	c := &Credentials{cluster: self.Cluster, expiry: map[string]time.Time{}}
	var err error

	if f.CA != "" {
		if c.cas, err = parseCertificates([]byte(content[f.CA])); err != nil {
			return nil, fmt.Errorf("%s: %w", f.CA, err)
		}
	}
	if f.ClientCA != "" {
		if c.clientCAs, err = parseCertificates([]byte(content[f.ClientCA])); err != nil {
			return nil, fmt.Errorf("%s: %w", f.ClientCA, err)
		}
	}
	c.clientCAs = append(c.clientCAs, c.cas...)
	c.roots, c.clientRoots = poolOf(c.cas), poolOf(c.clientCAs)

	var chain []*x509.Certificate
	if c.node, chain, err = parsePair(f.Cert, f.Key, content); err != nil {
		return nil, err
	}
	c.http = c.node
	c.expiry["node"] = c.node.Leaf.NotAfter

	if f.HTTPCert != "" {
		if c.http, _, err = parsePair(f.HTTPCert, f.HTTPKey, content); err != nil {
			return nil, err
		}
		c.expiry["http"] = c.http.Leaf.NotAfter
	}

	if self == (Identity{}) {
		return c, nil
	}
	// Apply the peers' checks to our own certificate, so that a mistake shows here and not as a partition.
	for _, usage := range []x509.ExtKeyUsage{x509.ExtKeyUsageServerAuth, x509.ExtKeyUsageClientAuth} {
		own, err := c.verifyNode(chain, usage, self.Name)
		if err != nil {
			return nil, fmt.Errorf("check %s against the CAs in %s: %w", f.Cert, f.CA, err)
		}
		if issuers := own.Chains[0][1:]; len(issuers) > 0 {
			c.expiry["ca"] = firstExpiry(issuers)
		}
	}
	return c, nil
}

func parsePair(certFile, keyFile string, content map[string]string) (*tls.Certificate, []*x509.Certificate, error) {
	chain, err := parseCertificates([]byte(content[certFile]))
	if err != nil {
		return nil, nil, fmt.Errorf("%s: %w", certFile, err)
	}

	pair, err := tls.X509KeyPair([]byte(content[certFile]), []byte(content[keyFile]))
	if err != nil {
		return nil, nil, fmt.Errorf("%s and %s: %w", certFile, keyFile, err)
	}

	now := time.Now().UTC()
	if leaf := pair.Leaf; now.Before(leaf.NotBefore) || now.After(leaf.NotAfter) {
		return nil, nil, fmt.Errorf("%s: the certificate is valid from %s to %s, and it is now %s", certFile,
			leaf.NotBefore.Format(time.RFC3339), leaf.NotAfter.Format(time.RFC3339), now.Format(time.RFC3339))
	}
	return &pair, chain, nil
}

func firstExpiry(chain []*x509.Certificate) time.Time {
	return slices.MinFunc(chain, func(a, b *x509.Certificate) int { return a.NotAfter.Compare(b.NotAfter) }).NotAfter
}

// Certificate returns the node's own certificate.
func (c *Credentials) Certificate() *x509.Certificate { return c.node.Leaf }

// Expiry returns when the certificates expire: "node", "ca" for its issuers, and "http" if that port has its own.
// The caller must not change the map.
func (c *Credentials) Expiry() map[string]time.Time { return c.expiry }

// Trusts reports whether one of the chains that a handshake verified is still good: it has not expired, and its
// root is still a trusted CA. It checks no signature, so it is cheap enough for every request.
func (c *Credentials) Trusts(chains [][]*x509.Certificate, now time.Time) bool {
	return trusted(c.cas, chains, now)
}

// trusted reports whether any of the chains is unexpired and ends at an unexpired CA in cas.
func trusted(cas []*x509.Certificate, chains [][]*x509.Certificate, now time.Time) bool {
	for _, chain := range chains {
		issued, root := chain[:len(chain)-1], chain[len(chain)-1]
		if len(issued) > 0 && now.After(firstExpiry(issued)) {
			continue
		}

		for _, ca := range cas {
			// Compare name and key, because a PKI may extend a CA by signing it again.
			sameKey := bytes.Equal(ca.RawSubjectPublicKeyInfo, root.RawSubjectPublicKeyInfo)
			if sameKey && bytes.Equal(ca.RawSubject, root.RawSubject) && !now.After(ca.NotAfter) {
				return true
			}
		}
	}
	return false
}

// Session is the result of a handshake between two nodes.
type Session struct {
	Peer   string                // the node id in the other side's certificate
	Chains [][]*x509.Certificate // from that certificate to a trusted CA; at least one
	Own    *Credentials          // the credentials that this side used
}

// verifyNode checks that a chain belongs to the node want of this cluster, or to any of its nodes if want is empty.
func (c *Credentials) verifyNode(chain []*x509.Certificate, usage x509.ExtKeyUsage, want string) (*Session, error) {
	if len(chain) == 0 {
		return nil, fmt.Errorf("%w: none was presented", ErrCertificate)
	}

	id, err := IdentityOf(chain[0])
	switch {
	case err != nil:
		return nil, fmt.Errorf("%w: %w", ErrCertificate, err)
	case id.Kind != Node || id.Cluster != c.cluster:
		return nil, fmt.Errorf("%w: it is for %s, want a node of cluster %q", ErrCertificate, id, c.cluster)
	case want != "" && id.Name != want:
		return nil, fmt.Errorf("%w: it is for node %q, want node %q", ErrCertificate, id.Name, want)
	}

	chains, err := verifyChain(chain, c.roots, usage)
	if err != nil {
		return nil, fmt.Errorf("%w: %s: %w", ErrCertificate, id, err)
	}
	return &Session{Peer: id.Name, Chains: chains, Own: c}, nil
}

// nodeConfig returns the configuration for either side of one handshake between nodes. verify replaces the
// standard verification, which would check a host name: a node keeps its identity when its address changes.
func (c *Credentials) nodeConfig(verify func(tls.ConnectionState) error) *tls.Config {
	return &tls.Config{
		MinVersion:                  tls.VersionTLS13,
		Certificates:                []tls.Certificate{*c.node},
		GetClientCertificate:        alwaysPresent(c.node),
		ClientAuth:                  tls.RequestClientCert,
		InsecureSkipVerify:          true,
		VerifyConnection:            verify,
		SessionTicketsDisabled:      true, // a resumed session would outlive a rotation
		DynamicRecordSizingDisabled: true, // small records only help browsers
	}
}

// httpConfig returns the configuration for one handshake, which sets in.chains and in.browser.
func (c *Credentials) httpConfig(in *incoming) *tls.Config {
	cfg := &tls.Config{
		MinVersion:             tls.VersionTLS12,
		Certificates:           []tls.Certificate{*c.http},
		NextProtos:             []string{"http/1.1"}, // the connection limits do not count HTTP/2 streams
		SessionTicketsDisabled: true,
		CipherSuites: []uint16{ // for TLS 1.2: Go's defaults without CBC
			tls.TLS_ECDHE_ECDSA_WITH_AES_128_GCM_SHA256, tls.TLS_ECDHE_RSA_WITH_AES_128_GCM_SHA256,
			tls.TLS_ECDHE_ECDSA_WITH_AES_256_GCM_SHA384, tls.TLS_ECDHE_RSA_WITH_AES_256_GCM_SHA384,
			tls.TLS_ECDHE_ECDSA_WITH_CHACHA20_POLY1305_SHA256, tls.TLS_ECDHE_RSA_WITH_CHACHA20_POLY1305_SHA256,
		},
	}

	cfg.GetConfigForClient = func(hello *tls.ClientHelloInfo) (*tls.Config, error) {
		in.browser = looksLikeBrowser(hello)
		return nil, nil
	}

	if len(c.clientCAs) > 0 {
		cfg.ClientAuth, cfg.ClientCAs = tls.RequestClientCert, c.clientRoots
		cfg.VerifyConnection = func(s tls.ConnectionState) (err error) {
			if len(s.PeerCertificates) > 0 {
				in.chains, err = verifyChain(s.PeerCertificates, c.clientRoots, x509.ExtKeyUsageClientAuth)
			}
			return err
		}
	}
	return cfg
}
