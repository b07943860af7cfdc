package certs

import (
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/pem"
	"errors"
	"fmt"
	"net"
	"net/url"
	"regexp"
	"slices"
	"time"
)

// backdate makes a new certificate valid on a machine whose clock is behind.
const backdate = time.Hour

var (
	nodeName   = regexp.MustCompile(`^[a-z0-9][a-z0-9._-]{0,62}$`) // as node.id and cluster.name
	clientName = regexp.MustCompile(`^[A-Za-z0-9][A-Za-z0-9._@-]{0,62}$`)
	hostName   = regexp.MustCompile(`^(\*\.)?[\w-]{1,63}(\.[\w-]{1,63})*$`)
)

// Pair is a certificate and its private key, both in PEM.
type Pair struct{ Cert, Key []byte }

// Authority is a CA for one cluster. All its keys are ECDSA P-256.
type Authority struct {
	Pair
	Cluster string
	signer  tls.Certificate
}

// NewAuthority creates a self-signed CA. Its certificate records the cluster's name as penstock://CLUSTER.
func NewAuthority(cluster string, notAfter time.Time) (*Authority, error) {
	if !nodeName.MatchString(cluster) {
		return nil, fmt.Errorf("cluster name %q: want 1 to 63 of a-z 0-9 . _ -, starting with a letter or digit", cluster)
	}

	pair, err := sign(&x509.Certificate{
		// The random part tells the old CA from the new one during a rotation.
		Subject:        pkix.Name{Organization: []string{cluster}, CommonName: "Penstock CA " + rand.Text()[:8]},
		URIs:           []*url.URL{{Scheme: scheme, Host: cluster}},
		NotAfter:       notAfter,
		KeyUsage:       x509.KeyUsageCertSign,
		IsCA:           true,
		MaxPathLenZero: true,
	}, nil)
	if err != nil {
		return nil, err
	}
	return ParseAuthority(pair)
}

// ParseAuthority reads a CA that NewAuthority created.
func ParseAuthority(pair Pair) (*Authority, error) {
	signer, err := tls.X509KeyPair(pair.Cert, pair.Key)
	if err != nil {
		return nil, fmt.Errorf("read the CA: %w", err)
	}

	ca := signer.Leaf
	if !ca.IsCA || len(ca.URIs) != 1 || ca.URIs[0].Scheme != scheme {
		return nil, errors.New("read the CA: it was not created by `penstock tls init`")
	}
	return &Authority{Pair: pair, Cluster: ca.URIs[0].Host, signer: signer}, nil
}

// Issue creates a key and a certificate that expires at notAfter, or with the CA if that is earlier. hosts are the
// DNS names and IP addresses of a node's HTTP port. Loopback is always included, for local health checks.
func (a *Authority) Issue(kind Kind, name string, hosts []string, notAfter time.Time) (Pair, error) {
	caExpiry := a.signer.Leaf.NotAfter
	cert := &x509.Certificate{
		Subject:     pkix.Name{CommonName: name},
		URIs:        []*url.URL{Identity{a.Cluster, kind, name}.uri()},
		NotAfter:    slices.MinFunc([]time.Time{notAfter, caExpiry}, time.Time.Compare),
		KeyUsage:    x509.KeyUsageDigitalSignature,
		ExtKeyUsage: []x509.ExtKeyUsage{x509.ExtKeyUsageClientAuth},
	}

	switch {
	case time.Now().After(caExpiry):
		return Pair{}, fmt.Errorf("the CA expired at %s", caExpiry.Format(time.RFC3339))
	case kind == Client && !clientName.MatchString(name):
		return Pair{}, fmt.Errorf("client name %q: want 1 to 63 of A-Z a-z 0-9 . _ @ -, starting with a letter or digit", name)
	case kind == Client && len(hosts) > 0:
		return Pair{}, fmt.Errorf("client %s: only a node's certificate has hosts", name)
	case kind == Client:
		return sign(cert, &a.signer)
	case kind != Node:
		return Pair{}, fmt.Errorf("kind %q: want node or client", kind)
	case !nodeName.MatchString(name):
		return Pair{}, fmt.Errorf("node id %q: want 1 to 63 of a-z 0-9 . _ -, starting with a letter or digit", name)
	}

	cert.ExtKeyUsage = append(cert.ExtKeyUsage, x509.ExtKeyUsageServerAuth)
	hosts = append([]string{"localhost", "127.0.0.1", "::1"}, hosts...)
	slices.Sort(hosts)
	for _, host := range slices.Compact(hosts) {
		switch ip := net.ParseIP(host); {
		case ip != nil:
			cert.IPAddresses = append(cert.IPAddresses, ip)
		case hostName.MatchString(host):
			cert.DNSNames = append(cert.DNSNames, host)
		default:
			return Pair{}, fmt.Errorf("node %s: host %q: want a DNS name or an IP address, without a port", name, host)
		}
	}

	return sign(cert, &a.signer)
}

// sign creates a key and its certificate. Without an issuer the certificate is self-signed.
func sign(cert *x509.Certificate, issuer *tls.Certificate) (Pair, error) {
	key, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	if err != nil {
		return Pair{}, fmt.Errorf("generate a key: %w", err)
	}

	if issuer == nil {
		issuer = &tls.Certificate{Leaf: cert, PrivateKey: key}
	}
	cert.NotBefore = time.Now().Add(-backdate)
	cert.BasicConstraintsValid = true

	certDER, err := x509.CreateCertificate(rand.Reader, cert, issuer.Leaf, key.Public(), issuer.PrivateKey)
	if err != nil {
		return Pair{}, fmt.Errorf("sign a certificate: %w", err)
	}

	keyDER, err := x509.MarshalPKCS8PrivateKey(key)
	if err != nil {
		return Pair{}, fmt.Errorf("encode a key: %w", err)
	}

	return Pair{
		Cert: pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: certDER}),
		Key:  pem.EncodeToMemory(&pem.Block{Type: "PRIVATE KEY", Bytes: keyDER}),
	}, nil
}
