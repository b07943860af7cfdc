package config

import (
	"log/slog"
	"net/url"
	"regexp"
	"slices"

	"penstock/node/access"
	"penstock/node/access/oidc"
)

// Auth configures how clients authenticate (docs/operate/access.md). Only Tokens can change without a restart.
type Auth struct {
	Tokens         string   `yaml:"tokens" reload:"true" sample:"# ${file:/etc/penstock/tokens.yaml}" doc:"the token file: roles of static tokens, OIDC users and client certificates"`
	OpenMetrics    bool     `yaml:"open_metrics" doc:"serve /metrics without authentication"`
	Issuer         string   `yaml:"issuer" sample:"# https://id.example" doc:"accept OIDC tokens of this issuer"`
	Audience       string   `yaml:"audience" sample:"# penstock" doc:"required in the aud claim of an OIDC token"`
	IssuerCA       string   `yaml:"issuer_ca" sample:"# /etc/penstock/issuer-ca.pem" doc:"CA of the issuer's HTTPS certificate; default: the system's roots"`
	Algorithms     []string `yaml:"algorithms" sample:"# RS256, ES256" doc:"accepted signature algorithms; these two are the default"`
	NameClaim      string   `yaml:"name_claim" sample:"# email" doc:"names an OIDC user in the audit trail; default: sub"`
	AllowedHosts   []string `yaml:"allowed_hosts" sample:"# penstock.example" doc:"further names under which clients reach a node without tokens; it rejects other names"`
	AllowAnonymous bool     `yaml:"allow_anonymous" sample:"# true" doc:"lets a node without tokens listen beyond loopback, as node.insecure_plaintext does"`
}

// Required reports whether clients must authenticate.
func (a Auth) Required() bool { return access.Required(a.Tokens, a.Issuer) }

// UnguardedPort returns the setting of a port that would serve the whole network without tokens, or "" if there is none or the
// configuration says that this is meant.
func (c *Config) UnguardedPort() string {
	switch {
	case c.Auth.Required(), c.Auth.AllowAnonymous, c.Node.InsecurePlaintext:
		return ""
	case beyondLoopback(c.Node.HTTP):
		return "node.http"
	case beyondLoopback(c.Node.SQS):
		return "node.sqs"
	}
	return ""
}

// Access returns the configuration of the node's authorizer. log may be nil.
func (c *Config) Access(getenv func(string) string, log *slog.Logger) access.Config {
	a := c.Auth
	hosts := slices.Clone(a.AllowedHosts)
	if u, err := url.Parse(c.Node.SQSURL); err == nil && u.Host != "" {
		hosts = append(hosts, u.Hostname())
	}

	return access.Config{
		Tokens:    a.Tokens,
		Getenv:    getenv,
		NameClaim: a.NameClaim,
		Cluster:   c.Cluster.Name,
		OIDC: oidc.Config{
			Issuer:     a.Issuer,
			Audience:   a.Audience,
			Algorithms: a.Algorithms,
			CAFile:     a.IssuerCA,
			Logger:     log,
		},
		Addresses: []string{c.Node.HTTP, c.Node.SQS, c.HTTPAdvertise(), c.RaftAdvertise()},
		Hosts:     hosts,
	}
}

var allowedHost = regexp.MustCompile(`^[\w-]+(\.[\w-]+)*$`)

func (k *checker) auth() {
	a := k.Auth

	// Hide the value in the error, because it may be a token.
	if err := access.CheckSource(a.Tokens); err != nil {
		k.errs = append(k.errs, &Fault{
			Where:   k.origins["auth.tokens"].where,
			Key:     "auth.tokens",
			Value:   "...",
			Allowed: err.Error(),
		})
	}

	for _, host := range a.AllowedHosts {
		if !allowedHost.MatchString(host) {
			k.bad("auth.allowed_hosts", host, "want a host name, without a scheme, a port or a wildcard")
		}
	}

	if a.OpenMetrics && !a.Required() {
		k.bad("auth.open_metrics", "true", "means nothing without auth.tokens or auth.issuer, because everything is open")
	}
	if k.TLS.ClientCA != "" && !a.Required() {
		k.bad("tls.client_ca", k.TLS.ClientCA, "needs auth.tokens to give certificates roles; without it the node is open to everyone")
	}

	if a.Issuer == "" {
		if a.Audience+a.IssuerCA+a.NameClaim != "" || len(a.Algorithms) > 0 {
			k.bad("auth.issuer", "", "must be set if audience, issuer_ca, algorithms or name_claim is set")
		}
		return
	}
	if err := oidc.CheckIssuer(a.Issuer); err != nil {
		k.bad("auth.issuer", a.Issuer, err.Error())
	}
	if a.Audience == "" {
		k.bad("auth.audience", "", "must be set with auth.issuer, so that tokens for other services are rejected")
	}
	if err := oidc.CheckAlgorithms(a.Algorithms); err != nil {
		k.bad("auth.algorithms", "", err.Error())
	}
}
