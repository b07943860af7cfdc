package kafka

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"net/http"
	"net/url"
	"sync"
	"time"

	"penstock/connect/internal/config"
	"penstock/plugin"
	"penstock/plugin/signin"
)

const (
	// tokenTimeout is below retryTimeout, so that the node learns that the token server is at fault.
	tokenTimeout = 4 * time.Second
	// maxTokenReuse bounds how long new connections try a token that was revoked, or whose life is unknown.
	maxTokenReuse = time.Minute
)

// tokenSource has the settings of OAUTHBEARER, with the keys of a webhook's oauth2. All connections of a source or sink
// share its token. It is safe for concurrent use.
type tokenSource struct {
	TokenURL     string            `json:"token_url"`
	ClientID     string            `json:"client_id"`
	ClientSecret string            `json:"client_secret"`
	Scopes       []string          `json:"scopes"`
	Params       map[string]string `json:"params"`
	Style        string            `json:"style"`

	setUp sync.Once
	cache signin.Cache[string]
}

func (s *tokenSource) validate() error {
	if s == nil || s.ClientID == "" || s.ClientSecret == "" {
		return errors.New("sasl.oauth2: want token_url, client_id and client_secret")
	}
	if u, err := url.Parse(s.TokenURL); err != nil || u.Host == "" || (u.Scheme != "http" && u.Scheme != "https") {
		return errors.New("sasl.oauth2.token_url: want an absolute URL with http or https")
	}
	if s.Style == "" {
		return nil
	}
	return oneOf("sasl.oauth2.style", s.Style, "basic", "post")
}

// get returns a token for one login. Its errors are auth errors and never contain a token.
func (s *tokenSource) get(ctx context.Context, brokers *config.TLS) (string, error) {
	s.setUp.Do(func() {
		s.cache.Timeout = tokenTimeout
		s.cache.MaxAge = maxTokenReuse
	})

	// A login waits a little longer than one request, so that it can report how the request ended.
	ctx, cancel := context.WithTimeout(ctx, tokenTimeout+time.Second/2)
	defer cancel()

	token, err := s.cache.Get(ctx, "", func(ctx context.Context) (string, time.Duration, error) {
		return s.fetch(ctx, brokers)
	})
	if err != nil {
		// Don't wrap err. The Kafka client would mistake a network error for a broker failure, and retry it silently.
		return "", plugin.Auth(fmt.Errorf("get a token: %v", err))
	}
	return token, nil
}

func (s *tokenSource) fetch(ctx context.Context, brokers *config.TLS) (token string, life time.Duration, err error) {
	tlsConfig, err := tokenServerTLS(brokers)
	if err != nil {
		return "", 0, err
	}
	transport := &http.Transport{
		Proxy:             http.ProxyFromEnvironment,
		TLSClientConfig:   tlsConfig,
		DisableKeepAlives: true,
	}

	grant := signin.Grant{
		TokenURL:     s.TokenURL,
		ClientID:     s.ClientID,
		ClientSecret: s.ClientSecret,
		Scopes:       s.Scopes,
		Params:       s.Params,
		SecretInBody: s.Style == "post",
	}
	return grant.Token(ctx, transport)
}

// tokenServerTLS adds the brokers' CAs to those of the system, because private brokers often have a public token server.
func tokenServerTLS(brokers *config.TLS) (*tls.Config, error) {
	c, err := brokers.Client()
	if c == nil {
		return nil, err
	}

	c.ServerName = ""
	if system, err := x509.SystemCertPool(); err == nil {
		system.AppendCertsFromPEM([]byte(brokers.CA))
		c.RootCAs = system
	}
	return c, nil
}
