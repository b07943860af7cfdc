package client

import (
	"bytes"
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/http/httptrace"
	"net/url"
	"strings"
	"sync"
	"sync/atomic"
	"time"
	"unicode"

	"penstock/client/apitype"
)

// Config configures a Client.
type Config struct {
	// Addresses lists one or more nodes, each as host:port or as an http or https URL.
	Addresses []string
	// Timeout limits one attempt at one node, not counting any wait that the request asks for. The default of
	// 15s exceeds the server's deadline, so that the server's definite response arrives first. With several
	// addresses, an attempt ends after about 2s if the node does not respond to a probe either.
	Timeout time.Duration
	// Token is sent with each request, unless it is empty. It never appears in errors.
	Token string
	// Stale makes reads return the node's local state, which needs no quorum but may be out of date.
	Stale bool
	// TLS configures the default transport. If it is set, an address without a scheme means https.
	TLS *tls.Config

	// Transport defaults to a clone of http.DefaultTransport that follows HTTPS_PROXY and NO_PROXY. A custom transport must
	// not retry requests. Unless it reports GetConn and GotConn to httptrace, as http.Transport does, the client cannot
	// prove that a request was never sent, so every write that fails in the transport has an unknown outcome.
	Transport http.RoundTripper
}

// Client talks to one cluster. To send events, call [Client.Producer], because most other methods are for operating the
// cluster. A Client is safe for concurrent use.
type Client struct {
	bases   []string
	timeout time.Duration
	token   string
	stale   bool
	http    *http.Client
	current atomic.Int64 // index into bases of the node that responded last
	left    departures

	mu     sync.Mutex
	probes map[string]*probe // the latest for each base
}

// maxResponse is the maximum size of a response that is read into memory.
const maxResponse = 64 << 20

// New returns a client. It does not connect yet.
func New(cfg Config) (*Client, error) {
	if len(cfg.Addresses) == 0 {
		return nil, errors.New("client: no address given")
	}

	// Reject a token that net/http would never send, because retrying could not help.
	if cfg.Transport == nil && strings.ContainsFunc(cfg.Token, unicode.IsControl) {
		return nil, errors.New("client: the token has a line break or another control character")
	}

	c := &Client{timeout: cfg.Timeout, token: cfg.Token, stale: cfg.Stale, probes: map[string]*probe{}}
	if c.timeout <= 0 {
		c.timeout = 15 * time.Second
	}

	for _, a := range cfg.Addresses {
		base, err := baseURL(a, cfg.TLS != nil)
		if err != nil {
			return nil, err
		}
		c.bases = append(c.bases, base)
	}
	c.left.bases = c.bases

	transport := cfg.Transport
	if transport == nil {
		t := http.DefaultTransport.(*http.Transport).Clone()
		t.MaxIdleConnsPerHost = 32
		t.DialContext = (&net.Dialer{Timeout: 3 * time.Second}).DialContext
		t.TLSClientConfig = cfg.TLS.Clone()
		t.DisableCompression = true
		t.Proxy = proxyForTLS
		transport = t
	}
	c.http = &http.Client{
		Transport:     transport,
		CheckRedirect: func(*http.Request, []*http.Request) error { return http.ErrUseLastResponse },
	}
	return c, nil
}

// proxyForTLS follows HTTPS_PROXY and NO_PROXY. It ignores HTTP_PROXY, because without TLS a proxy could read the token.
func proxyForTLS(r *http.Request) (*url.URL, error) {
	if r.URL.Scheme != "https" {
		return nil, nil
	}
	return http.ProxyFromEnvironment(r)
}

// SplitAddresses splits a comma-separated list of addresses, as used by --addr and PENSTOCK_ADDR.
func SplitAddresses(list string) []string {
	var out []string
	for a := range strings.SplitSeq(list, ",") {
		if a = strings.TrimSpace(a); a != "" {
			out = append(out, a)
		}
	}
	return out
}

func baseURL(a string, secure bool) (string, error) {
	// Check this first, because the errors below quote the address and would reveal a password.
	if strings.Contains(a, "@") {
		return "", errors.New("client: an address has a user or a password: pass the token by itself")
	}

	raw := a
	if !strings.Contains(a, "://") {
		raw = "http://" + a
	}
	u, err := url.Parse(raw)
	if err != nil || u.Host == "" || (u.Scheme != "http" && u.Scheme != "https") || strings.Trim(u.Path, "/") != "" || u.RawQuery != "" {
		return "", fmt.Errorf("client: address %q: want host:port or http(s)://host:port", a)
	}
	if u.Port() == "" && u.Scheme == "http" {
		return "", fmt.Errorf("client: address %q: want host:port, it has no port", a)
	}

	if secure && raw != a {
		u.Scheme = "https"
	}
	return u.Scheme + "://" + u.Host, nil
}

// Close drops idle connections.
func (c *Client) Close() { c.http.CloseIdleConnections() }

// request is one call of the API, before a node is chosen.
type request struct {
	method     string
	path       string // escaped
	query      url.Values
	header     http.Header
	body       []byte
	write      bool          // may change state, so it is not retried once sent
	idempotent bool          // the write may be retried anyway
	wait       time.Duration // how long the server was asked to wait
	stream     bool          // the response has no deadline as long as data keeps arriving
}

// do tries each node at most once, starting with the one that responded last. On success the status is 2xx and
// the caller must close the body.
//
// A read fails over after any node failure. A write fails over only if it is idempotent or was certainly not
// committed. Once an outcome is unknown, only a later success changes that.
func (c *Client) do(ctx context.Context, r request) (*http.Response, error) {
	start := int(c.current.Load())
	var first, unknown error
	for i := range c.bases {
		n := (start + i) % len(c.bases)
		resp, err := c.attempt(ctx, c.bases[n], &c.left, r)
		if err == nil && r.idempotent {
			err = bufferBody(resp)
		}
		if err == nil {
			c.current.Store(int64(n))
			return resp, nil
		}

		err = fmt.Errorf("%s: %w", c.bases[n], err)
		if first == nil || errors.Is(first, errNotSent) {
			first = err // a node's response is more useful than a connection error
		}

		// Even if this request can't fail over, the next one must not go to a vanished node.
		next := int64((n + 1) % len(c.bases))
		if c.left.within(c.bases[n], skipVanishedFor) {
			c.current.Store(next)
		}

		canFailOver := mayTryNextNode(err, r.write) || (r.idempotent && Unknown(err))
		if ctx.Err() != nil || !canFailOver {
			return nil, stillUnknown(err, unknown)
		}

		if unknown == nil && Unknown(err) {
			unknown = err
		}
		c.current.Store(next)
	}

	if unknown != nil {
		return nil, unknown
	}
	return nil, first
}

// bufferBody reads the entire response into memory, so that a truncated one fails the attempt.
func bufferBody(resp *http.Response) error {
	b, err := io.ReadAll(io.LimitReader(resp.Body, maxResponse))
	err = errors.Join(err, resp.Body.Close())
	resp.Body = io.NopCloser(bytes.NewReader(b))
	if err != nil {
		return &UnknownError{Err: fmt.Errorf("read response: %w", err)}
	}
	return nil
}

// stillUnknown marks err as unknown if an earlier attempt's outcome was unknown. A later rejection does not
// prove that the earlier attempt was not committed.
func stillUnknown(err, unknown error) error {
	if unknown == nil || Unknown(err) {
		return err
	}
	return &UnknownError{Err: fmt.Errorf("%w (before that %w)", err, unknown)}
}

// errNotSent means that no byte of the request can have reached the node.
var errNotSent = errors.New("not sent")

// mayTryNextNode reports whether the next node may be asked after err.
func mayTryNextNode(err error, write bool) bool {
	var p *Problem
	if errors.As(err, &p) {
		// These come from the leader, so every node would say the same.
		if p.Kind() == apitype.KindNotYet || p.Kind() == apitype.KindUnknownNode {
			return false
		}

		unavailableOrFull := p.Status == http.StatusServiceUnavailable || p.Status == http.StatusInsufficientStorage
		return (unavailableOrFull && p.fromNode) || (!write && p.Status >= 500)
	}
	return errors.Is(err, errNotSent) || !write
}

// attempt sends the request to one node, and notes in left if that node vanishes. On success, the caller must close the
// response body.
func (c *Client) attempt(ctx context.Context, base string, left *departures, r request) (*http.Response, error) {
	ctx, progress, stopDeadline := attemptContext(ctx, c.timeout+r.wait, r.stream)
	ctx, abandon := context.WithCancelCause(ctx)
	stopWatching := c.watch(base, left, r.wait, abandon)
	cancel := func() {
		stopWatching()
		stopDeadline()
	}

	// A stream is meant to last, so only its headers can be late.
	if r.stream {
		defer stopWatching()
	}

	u := base + r.path
	if len(r.query) > 0 {
		u += "?" + r.query.Encode()
	}

	// Once the request has a connection, the node may act on it. WroteHeaders would be too late, because HTTP/2 can return
	// from a cancelled request while another goroutine is still writing it.
	var traced, connected atomic.Bool
	ctx = httptrace.WithClientTrace(ctx, &httptrace.ClientTrace{
		GetConn: func(string) { traced.Store(true) },
		GotConn: func(httptrace.GotConnInfo) { connected.Store(true) },
	})
	req, err := http.NewRequestWithContext(ctx, r.method, u, bytes.NewReader(r.body))
	if err != nil {
		cancel()
		return nil, fmt.Errorf("make request: %w", err)
	}
	if r.body == nil {
		req.Body, req.ContentLength = nil, 0
	}

	// Keep net/http from resending the request by itself, as it otherwise would if there is an Idempotency-Key.
	req.GetBody = nil

	for k, v := range r.header {
		req.Header[k] = v
	}
	if c.token != "" {
		req.Header.Set("Authorization", "Bearer "+c.token)
	}

	resp, err := c.http.Do(req)
	if err != nil {
		cancel()

		// The lack of a connection is proof only if the transport would have reported one.
		_, isStandard := c.http.Transport.(*http.Transport)
		unsent := (isStandard || traced.Load()) && !connected.Load()
		return nil, transportError(err, r.write, unsent, c.token)
	}

	resp.Body = &cancelBody{ReadCloser: resp.Body, ctx: ctx, token: c.token, progress: progress, cancel: cancel}
	if resp.StatusCode >= 200 && resp.StatusCode < 300 {
		return resp, nil
	}

	defer resp.Body.Close()
	return nil, readProblem(resp, r.write, c.token)
}

// attemptContext sets the deadline of an attempt. For a stream, each call of progress restarts it.
func attemptContext(parent context.Context, d time.Duration, stream bool) (ctx context.Context, progress, cancel func()) {
	if !stream {
		ctx, stop := context.WithTimeout(parent, d)
		return ctx, func() {}, stop
	}

	ctx, end := context.WithCancelCause(parent)
	timer := time.AfterFunc(d, func() { end(fmt.Errorf("no data received for %s", d)) })
	return ctx, func() { timer.Reset(d) }, func() { timer.Stop(); end(context.Canceled) }
}

// cancelBody is a response body that reports progress as it is read, and cancels the attempt's context when it is closed.
type cancelBody struct {
	io.ReadCloser
	ctx      context.Context
	token    string
	progress func()
	cancel   func()
}

func (b *cancelBody) Read(p []byte) (int, error) {
	n, err := b.ReadCloser.Read(p)
	if n > 0 && err == nil {
		b.progress()
	}

	if err == nil || err == io.EOF {
		return n, err
	}
	if b.ctx.Err() != nil {
		return n, context.Cause(b.ctx)
	}
	return n, redactError(err, b.token)
}

func (b *cancelBody) Close() error {
	err := b.ReadCloser.Close()
	b.cancel()
	return err
}

// transportError distinguishes a request that was never sent from one with an unknown outcome.
func transportError(err error, write, unsent bool, token string) error {
	var u *url.Error
	if errors.As(err, &u) {
		err = u.Err // the caller adds the address
	}
	err = redactError(err, token)

	switch {
	case unsent:
		return fmt.Errorf("%w: %w", errNotSent, err)
	case write:
		return &UnknownError{Err: err}
	}
	return err
}
