package main

import (
	"crypto/tls"
	"crypto/x509"
	"errors"
	"net/http"
	"strings"

	"github.com/spf13/cobra"

	"penstock/internal/certs"
)

// tlsFlags are the files with which every verb connects.
type tlsFlags struct{ ca, cert, key string }

func (a *app) addTLSFlags(root *cobra.Command) {
	f := root.PersistentFlags()
	f.StringVar(&a.tls.ca, "ca", a.getenv("PENSTOCK_CA"), "connect with TLS and trust the CAs in this file (or $PENSTOCK_CA)")
	f.StringVar(&a.tls.cert, "cert", a.getenv("PENSTOCK_CERT"), "file with a client certificate (or $PENSTOCK_CERT)")
	f.StringVar(&a.tls.key, "key", a.getenv("PENSTOCK_KEY"), "file with the key of --cert (or $PENSTOCK_KEY)")
}

// tlsConfig returns nil if neither a flag nor an https address asks for TLS.
func (a *app) tlsConfig() (*tls.Config, error) {
	if a.tls == (tlsFlags{}) && !strings.Contains(a.addr, "https://") {
		return nil, nil
	}
	if (a.tls.cert == "") != (a.tls.key == "") {
		return nil, usageError{errors.New("--cert and --key must be set together")}
	}
	return certs.ClientConfig(a.tls.ca, a.tls.cert, a.tls.key)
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
