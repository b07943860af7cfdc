package webhook

import (
	"bufio"
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/http/httptrace"
	"net/netip"
	"net/url"
	"slices"
	"sync/atomic"

	"penstock/internal/delivery"
)

// With a tunnel (CONNECT), the proxy responds before anything of the request is sent, so its response can never pass for
// the destination's. forward.go says which requests get no tunnel.

// maxTargets bounds the addresses of one destination that a dial asks the proxy for.
const maxTargets = 4

// tunnel connects to address through the proxy.
func (d dialer) tunnel(ctx context.Context, address string) (c net.Conn, err error) {
	targets := []string{address}
	if d.denyPrivate {
		if targets, err = d.publicTargets(ctx, address); err != nil {
			return nil, &net.OpError{Op: "dial", Net: "tcp", Err: err}
		}
	}

	for _, target := range targets {
		if c, err = d.connect(ctx, target); err == nil || ctx.Err() != nil {
			break
		}
	}
	return c, err
}

// publicTargets resolves the host locally and returns its public addresses. If the proxy resolved the name, it could get a
// different address from the one that was checked.
func (d dialer) publicTargets(ctx context.Context, address string) (targets []string, err error) {
	host, port, _ := net.SplitHostPort(address) // net/http has joined them
	ips, err := d.lookUp(ctx, "ip", host)
	if err != nil {
		return nil, err
	}

	ips = slices.DeleteFunc(ips, func(ip netip.Addr) bool { return !public(ip) })
	if len(ips) == 0 {
		return nil, errPrivate
	}

	// IPv4 comes first, because this node cannot know whether the proxy has IPv6.
	slices.SortStableFunc(ips, func(a, b netip.Addr) int { return a.Unmap().BitLen() - b.Unmap().BitLen() })
	for _, ip := range ips[:min(len(ips), maxTargets)] {
		targets = append(targets, net.JoinHostPort(ip.WithZone("").Unmap().String(), port))
	}
	return targets, nil
}

// dialProxy connects to the proxy itself. The error is a *proxyError.
func (d dialer) dialProxy(ctx context.Context) (net.Conn, error) {
	c, err := d.network.Dial(ctx, d.Dialer, d.proxy.address)
	if err != nil {
		return nil, d.proxy.failed("cannot be reached: "+err.Error(), err)
	}

	if d.proxy.tls {
		if c, err = d.handshake(ctx, c, &tls.Config{}, d.proxy.address); err != nil {
			return nil, d.proxy.failed("failed in the TLS handshake, or its certificate is not trusted", err)
		}
	}
	return c, nil
}

// connect opens one tunnel. The error is a *proxyError.
func (d dialer) connect(ctx context.Context, target string) (net.Conn, error) {
	c, err := d.dialProxy(ctx)
	if err != nil {
		return nil, err
	}

	stop := context.AfterFunc(ctx, func() { _ = c.Close() })
	status, err := d.proxy.ask(c, target)
	switch {
	case !stop():
		err = d.proxy.failed(fmt.Sprintf("did not open a tunnel within %s", d.Timeout), ctx.Err())
	case err != nil: // its text may quote the proxy's response
		err = d.proxy.failed("did not send a valid HTTP response", err)
	case status/100 != 2:
		err = d.proxy.failed("responded to CONNECT with "+statusReason(status), nil)
	default:
		return c, nil
	}

	_ = c.Close()
	return nil, err
}

// ask sends CONNECT and returns the status. It drops the rest of the response, which could echo the credentials. No bytes
// from the destination can be lost that way, because in HTTP and TLS the client speaks first.
func (p *Proxy) ask(c net.Conn, target string) (status int, err error) {
	req := &http.Request{
		Method: http.MethodConnect,
		URL:    &url.URL{Opaque: target},
		Host:   target,
		Header: http.Header{"User-Agent": {"Penstock"}},
	}
	if p.authorization != "" {
		req.Header.Set("Proxy-Authorization", p.authorization)
	}

	if err := req.Write(c); err != nil {
		return 0, err
	}

	resp, err := http.ReadResponse(bufio.NewReader(io.LimitReader(c, drainedBytes)), req)
	if err != nil {
		return 0, err
	}
	return resp.StatusCode, nil // closing the body would read from the tunnel
}

// proxyError means that the proxy provided no connection. Its text quotes nothing from the proxy, so viewers may read it.
type proxyError struct {
	text  string
	cause error
}

func (e *proxyError) Error() string { return delivery.NothingSent + e.text }
func (e *proxyError) Unwrap() error { return e.cause }

func (p *Proxy) failed(what string, cause error) error {
	return &proxyError{fmt.Sprintf("the proxy %s %s", p.address, what), cause}
}

// roundTrip sends the request. If its time ends while it still waits for a tunnel, the error names the proxy. p may
// be nil.
func (p *Proxy) roundTrip(t *http.Transport, req *http.Request) (*http.Response, error) {
	if p == nil {
		return t.RoundTrip(req)
	}

	var connected atomic.Bool
	ctx := httptrace.WithClientTrace(req.Context(), &httptrace.ClientTrace{GotConn: func(httptrace.GotConnInfo) { connected.Store(true) }})
	resp, err := t.RoundTrip(req.WithContext(ctx))
	if err != nil && !connected.Load() && errors.Is(context.Cause(ctx), errTimeout) {
		err = p.failed("gave no connection to the destination within webhook.timeout", err)
	}
	return resp, err
}
