// Package config has the settings that are written the same way for every connector.
//
// The node resolves references to secrets before a connector sees them, except in Describe.
package config

import (
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"time"

	"penstock/client/apitype"
	"penstock/plugin"
)

// Duration is a positive time with a unit, such as "10s".
type Duration time.Duration

// UnmarshalText implements encoding.TextUnmarshaler.
func (d *Duration) UnmarshalText(text []byte) error {
	v, err := apitype.ParseDuration(string(text))
	if err != nil || v <= 0 {
		return fmt.Errorf("%q is not a positive duration such as 10s", text)
	}

	*d = Duration(v)
	return nil
}

// TLS is the "tls" section of a configuration. An empty section verifies the server against the system's CAs.
type TLS struct {
	CA         string `json:"ca"`   // PEM: the only CAs to trust
	Cert       string `json:"cert"` // PEM: the client certificate
	Key        string `json:"key"`  // PEM: its private key
	ServerName string `json:"server_name"`
}

// Client returns the configuration for connections, or nil if t is nil. Errors have the class auth, so that a
// rotation that is half done loses no events. Do not call it in Describe, because it needs resolved secrets.
func (t *TLS) Client() (*tls.Config, error) {
	if t == nil {
		return nil, nil
	}

	c := &tls.Config{MinVersion: tls.VersionTLS12, ServerName: t.ServerName}
	if t.CA != "" {
		c.RootCAs = x509.NewCertPool()
		if !c.RootCAs.AppendCertsFromPEM([]byte(t.CA)) {
			return nil, plugin.Auth(errors.New("tls.ca has no PEM certificate: name a file as ${file:/path}"))
		}
	}

	if t.Cert == "" && t.Key == "" {
		return c, nil
	}

	pair, err := tls.X509KeyPair([]byte(t.Cert), []byte(t.Key))
	if err != nil {
		return nil, plugin.Auth(fmt.Errorf("read tls.cert and tls.key: %w", err))
	}
	c.Certificates = []tls.Certificate{pair}
	return c, nil
}
