package main

import (
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"net/http"
	"strings"

	"github.com/spf13/cobra"

	"penstock/internal/certs"
)

// tlsFlags holds the TLS settings that all client commands share.
type tlsFlags struct{ ca, cert, key, cluster string }

func (a *app) addTLSFlags(root *cobra.Command) {
	f := root.PersistentFlags()
	f.StringVar(&a.tls.ca, "ca", a.getenv("PENSTOCK_CA"), "connect with TLS and trust the CAs in this file (or $PENSTOCK_CA)")
	f.StringVar(&a.tls.cert, "cert", a.getenv("PENSTOCK_CERT"), "file with a client certificate (or $PENSTOCK_CERT)")
	f.StringVar(&a.tls.key, "key", a.getenv("PENSTOCK_KEY"), "file with the key of --cert (or $PENSTOCK_KEY)")
	f.StringVar(&a.tls.cluster, "expect-cluster", a.getenv("PENSTOCK_EXPECT_CLUSTER"),
		"connect only to nodes of this cluster (or $PENSTOCK_EXPECT_CLUSTER)")
}

// tlsConfig returns nil if neither a flag nor an https address asks for TLS.
func (a *app) tlsConfig() (*tls.Config, error) {
	if a.tls == (tlsFlags{}) && !strings.Contains(a.addr, "https://") {
		return nil, nil
	}

	if (a.tls.cert == "") != (a.tls.key == "") {
		return nil, usageError{errors.New("--cert and --key must be set together; --key is the file with a TLS private key, not an event's order key")}
	}
	if a.tls != (tlsFlags{}) && strings.Contains(a.addr, "http://") {
		return nil, usageError{errors.New("--ca, --cert and --expect-cluster (or their variables) need TLS, but --addr has an http:// address")}
	}

	cfg, err := certs.ClientConfig(a.tls.ca, a.tls.cert, a.tls.key)
	if err != nil || a.tls.cluster == "" {
		return cfg, err
	}

	// This runs after the standard checks, which cannot distinguish clusters that share a CA and a host name.
	cfg.VerifyConnection = func(s tls.ConnectionState) error {
		id, err := certs.IdentityOf(s.PeerCertificates[0])
		if err == nil && (id.Cluster != a.tls.cluster || id.Kind != certs.Node) {
			return fmt.Errorf("the server is %s, not a node of cluster %q", id, a.tls.cluster)
		}
		return err
	}
	return cfg, nil
}

// tlsHint returns advice for a failed handshake, or "".
func tlsHint(err error) string {
	switch {
	case errors.As(err, new(x509.UnknownAuthorityError)):
		return " (--ca or $PENSTOCK_CA must name the cluster's CA)"
	case errors.As(err, new(x509.HostnameError)):
		return " (`penstock tls issue node ID=HOST` puts a host into the node's certificate)"
	case errors.Is(err, http.ErrSchemeMismatch):
		return " (this node does not use TLS: leave out --ca and $PENSTOCK_CA)"
	}
	return ""
}
