package config

import (
	"net/url"
	"strings"

	"penstock/internal/secret"
	"penstock/node/access/oidc"
)

// Console configures the pages for browsers (docs/operate/console.md).
type Console struct {
	Enabled      bool   `yaml:"enabled" doc:"serve the console at /console"`
	URL          string `yaml:"url" sample:"# https://penstock.example/console" doc:"the console's address in browsers; turns on the login through auth.issuer"`
	ClientSecret string `yaml:"client_secret" sample:"# ${file:/etc/penstock/oidc.secret}" doc:"of the OIDC client whose id is auth.audience; a public client has none"`
	TraceURL     string `yaml:"trace_url" sample:"# https://jaeger.example/trace/{trace_id}" doc:"where an event's page links to its trace (docs/operate/traces.md)"`
}

func (k *checker) console() {
	c := k.Console

	// Hide the value in the error, because it may be the secret itself.
	if c.ClientSecret != "" && (c.URL == "" || !secret.HasReference(c.ClientSecret)) {
		k.errs = append(k.errs, &Fault{
			Where:   k.origins["console.client_secret"].where,
			Key:     "console.client_secret",
			Value:   "...",
			Allowed: "want a reference, ${file:/path} or ${env:NAME}, together with console.url",
		})
	}

	if c.TraceURL != "" && !validTraceURL(c.TraceURL) {
		k.bad("console.trace_url", c.TraceURL, "want a URL with http or https, without a user, and with {trace_id} after the host")
	}

	if c.URL == "" {
		return
	}

	// The issuer sends its authorization codes to this URL, so the same rules apply as for the issuer's own.
	if err := oidc.CheckIssuer(c.URL); err != nil {
		k.bad("console.url", c.URL, err.Error())
	} else if !strings.HasSuffix(strings.TrimSuffix(c.URL, "/"), "/console") {
		k.bad("console.url", c.URL, "must end in /console")
	}
	if k.Auth.Issuer == "" {
		k.bad("console.url", c.URL, "means nothing without auth.issuer; a login by token needs no address")
	}
}

// validTraceURL reports whether template is an HTTP URL with a {trace_id} placeholder. It must not contain a password,
// because every viewer sees the link.
func validTraceURL(template string) bool {
	u, err := url.Parse(template) // a host cannot have braces
	return err == nil && (u.Scheme == "http" || u.Scheme == "https") && u.Host != "" && u.User == nil && strings.Contains(template, "{trace_id}")
}
