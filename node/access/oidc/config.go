package oidc

import (
	"errors"
	"fmt"
	"log/slog"
	"net"
	"net/url"
	"slices"
	"strings"
)

// Config describes the issuer whose tokens a node accepts.
type Config struct {
	Issuer     string       // must equal the iss claim; see CheckIssuer
	Audience   string       // must be in the aud claim
	Algorithms []string     // the accepted signature algorithms; default: RS256 and ES256
	CAFile     string       // PEM file that replaces the system's roots for the issuer; optional
	Logger     *slog.Logger // optional
}

var (
	defaultAlgorithms = []string{"RS256", "ES256"}
	// Only public-key algorithms: with "none" or HMAC, anyone who can verify a token could also create one.
	supportedAlgorithms = []string{"RS256", "RS384", "RS512", "PS256", "PS384", "PS512", "ES256", "ES384", "ES512", "EdDSA"}
)

// CheckIssuer validates an issuer's URL. Plain HTTP is allowed on loopback only.
func CheckIssuer(issuer string) error {
	u, err := url.Parse(issuer)
	if err != nil || u.Host == "" || u.User != nil || u.RawQuery != "" || u.Fragment != "" || !secure(u) {
		return errors.New("want an https:// URL without user, query or fragment (http:// only on loopback)")
	}
	return nil
}

func secure(u *url.URL) bool {
	loopback := u.Hostname() == "localhost" || net.ParseIP(u.Hostname()).IsLoopback()
	return u.Scheme == "https" || (u.Scheme == "http" && loopback)
}

// CheckAlgorithms validates a list of signature algorithms.
func CheckAlgorithms(names []string) error {
	for i, name := range names {
		if !slices.Contains(supportedAlgorithms, name) {
			return fmt.Errorf("item %d is not supported, want any of %s", i+1, strings.Join(supportedAlgorithms, ", "))
		}
	}
	return nil
}
