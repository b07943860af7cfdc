package webhook

import (
	"cmp"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"net/http"
	"sync"
	"time"

	"penstock/internal/spec"
)

// rotationGrace is how long the previous TLS settings stay in use while the new ones are invalid. Certificate
// and key are separate files, so they do not match for a moment during a rotation.
const rotationGrace = time.Minute

const (
	// connectTimeout bounds a dial with its TLS handshake, unless webhook.timeout is shorter.
	connectTimeout = 10 * time.Second

	// idleTimeout is below the 5 s keep-alive timeout of Node and Apache, because a request fails if the server closes the
	// connection just as it is sent.
	idleTimeout = 4 * time.Second
	// atMostOnceIdleTimeout replaces it where such a failure loses the event. Some servers close much earlier, as gunicorn
	// does after 2 s, so only a busy emitter reuses its connections.
	atMostOnceIdleTimeout = 50 * time.Millisecond
	// maxAge is how long a connection gets new requests. A busy one would otherwise never follow a DNS change.
	maxAge = time.Minute
	// After renewFailures consecutive failures the pool reconnects early, at most once per renewPause.
	renewFailures = 2
	renewPause    = 10 * time.Second
)

// pool holds the connections of one sink. It replaces them when they are old, when attempts keep failing, and
// when the CA or the client certificate changes.
type pool struct {
	refs   spec.WebhookTLS // as in the spec
	dialer dialer
	// withSystemRoots makes refs.CA add to the system's CAs, instead of replacing them.
	withSystemRoots bool

	mu           sync.Mutex
	transport    *http.Transport
	loaded       bool
	pems         spec.WebhookTLS // the resolved values that transport uses, once loaded
	invalidSince time.Time
	renewed      time.Time
	renewedEarly time.Time
	failures     int // consecutive
}

func newPool(cfg Config, timeout time.Duration) *pool {
	concurrency := cmp.Or(max(cfg.Concurrency, 0), 16)
	dialer := newDialer(cfg, timeout)

	idle := idleTimeout
	if cfg.AtMostOnce {
		idle = atMostOnceIdleTimeout
	}

	return &pool{
		refs:   cfg.Webhook.TLS,
		dialer: dialer,
		transport: &http.Transport{
			Proxy:                  dialer.route,
			DialContext:            dialer.with(nil),
			MaxConnsPerHost:        concurrency,
			MaxIdleConns:           concurrency,
			MaxIdleConnsPerHost:    concurrency,
			IdleConnTimeout:        idle,
			MaxResponseHeaderBytes: 64 << 10,
			DisableCompression:     true,
		},
	}
}

// transportFor returns a transport that uses the given PEM texts. Attempts that are running on the previous
// transport finish there.
func (p *pool) transportFor(pems spec.WebhookTLS) (*http.Transport, error) {
	p.mu.Lock()
	defer p.mu.Unlock()

	if time.Since(p.renewed) >= maxAge {
		p.renew()
	}

	if !p.loaded || pems != p.pems {
		config, err := p.tlsConfig(pems)
		if err != nil {
			p.invalidSince = cmp.Or(p.invalidSince, time.Now())
			if p.loaded && time.Since(p.invalidSince) < rotationGrace {
				return p.transport, nil
			}
			return nil, err
		}
		p.renew()
		p.transport.DialTLSContext = p.dialer.with(config)
	}

	p.loaded = true
	p.pems = pems
	p.invalidSince = time.Time{}
	return p.transport, nil
}

// renew makes later attempts use new connections. The caller holds mu.
func (p *pool) renew() {
	p.transport.CloseIdleConnections() // also closes the busy ones once they become idle
	p.transport = p.transport.Clone()
	p.renewed = time.Now()
}

// noteAttempt counts the failures that a server at an outdated address could cause.
func (p *pool) noteAttempt(failed bool) {
	p.mu.Lock()
	defer p.mu.Unlock()

	if !failed {
		p.failures = 0
		return
	}

	p.failures++
	if p.failures >= renewFailures && time.Since(p.renewedEarly) >= renewPause {
		p.renew()
		p.renewedEarly = p.renewed
	}
}

// tlsConfig decides by the references which parts are required, so that an empty file is an error and never
// means the system's roots.
func (p *pool) tlsConfig(pems spec.WebhookTLS) (*tls.Config, error) {
	// A quiet webhook opens a connection for nearly every event, and resuming halves the cost of that. The sessions belong
	// to this configuration, so none outlives the CA or the client certificate that it was made with.
	config := &tls.Config{ClientSessionCache: tls.NewLRUClientSessionCache(1)}

	if p.refs.CA != "" {
		config.RootCAs = x509.NewCertPool()
		if p.withSystemRoots {
			if system, err := x509.SystemCertPool(); err == nil {
				config.RootCAs = system
			}
		}
		if !config.RootCAs.AppendCertsFromPEM([]byte(pems.CA)) {
			return nil, errors.New("webhook.tls.ca contains no PEM certificate")
		}
	}

	if p.refs.Cert != "" {
		pair, err := tls.X509KeyPair([]byte(pems.Cert), []byte(pems.Key))
		if err != nil {
			return nil, fmt.Errorf("webhook.tls.cert and key: %w", err)
		}
		config.Certificates = []tls.Certificate{pair}
	}
	return config, nil
}

func (p *pool) closeIdle() {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.transport.CloseIdleConnections()
}
