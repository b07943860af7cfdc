package certs

import (
	"bytes"
	"crypto/tls"
	"crypto/x509"
	"encoding/pem"
	"errors"
	"fmt"

	"penstock/internal/smallfile"
)

const maxFileBytes = 1 << 20

// ReadCertificates returns the certificates in a PEM file of at most 1 MiB. A file without any is an error.
func ReadCertificates(path string) ([]*x509.Certificate, error) {
	text, err := smallfile.Read(path, maxFileBytes)
	if err != nil {
		return nil, err
	}
	list, err := parseCertificates(text)
	if err != nil {
		return nil, fmt.Errorf("%s: %w", path, err)
	}
	return list, nil
}

// parseCertificates parses a list of PEM certificates. It is stricter than x509.CertPool, so that a half-written file is
// not mistaken for a shorter list of CAs.
func parseCertificates(text []byte) ([]*x509.Certificate, error) {
	var list []*x509.Certificate
	for block, rest := pem.Decode(text); block != nil; block, rest = pem.Decode(rest) {
		if block.Type != "CERTIFICATE" {
			continue
		}
		cert, err := x509.ParseCertificate(block.Bytes)
		if err != nil {
			return nil, fmt.Errorf("certificate %d: %w", len(list)+1, err)
		}
		list = append(list, cert)
	}

	if bytes.Count(text, []byte("-----BEGIN CERTIFICATE-----")) != len(list) {
		return nil, errors.New("a PEM certificate is incomplete")
	}
	if len(list) == 0 {
		return nil, errors.New("found no PEM certificate")
	}
	return list, nil
}

func poolOf(list []*x509.Certificate) *x509.CertPool {
	pool := x509.NewCertPool()
	for _, cert := range list {
		pool.AddCert(cert)
	}
	return pool
}

// ClientConfig returns the configuration of an HTTPS client. Without caFile the client trusts the system's CAs.
// Without certFile and keyFile it presents no certificate.
func ClientConfig(caFile, certFile, keyFile string) (*tls.Config, error) {
	cfg := &tls.Config{MinVersion: tls.VersionTLS12}
	if caFile != "" {
		cas, err := ReadCertificates(caFile)
		if err != nil {
			return nil, fmt.Errorf("read the CA: %w", err)
		}
		cfg.RootCAs = poolOf(cas)
	}

	if certFile == "" && keyFile == "" {
		return cfg, nil
	}
	pair, err := readKeyPair(certFile, keyFile)
	if err != nil {
		return nil, fmt.Errorf("read the client certificate %s and its key %s: %w", certFile, keyFile, err)
	}
	cfg.GetClientCertificate = alwaysPresent(&pair)
	return cfg, nil
}

// readKeyPair accepts pipes, so that a key need not be on a disk.
func readKeyPair(certFile, keyFile string) (tls.Certificate, error) {
	cert, err := smallfile.ReadOnce(certFile, maxFileBytes)
	if err != nil {
		return tls.Certificate{}, err
	}
	key, err := smallfile.ReadOnce(keyFile, maxFileBytes)
	if err != nil {
		return tls.Certificate{}, err
	}
	return tls.X509KeyPair(cert, key)
}

// alwaysPresent presents a certificate even if the server does not list its CA. By default Go would send none, and the
// error would hide the real cause.
func alwaysPresent(pair *tls.Certificate) func(*tls.CertificateRequestInfo) (*tls.Certificate, error) {
	return func(*tls.CertificateRequestInfo) (*tls.Certificate, error) { return pair, nil }
}
