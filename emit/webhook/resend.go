package webhook

import (
	"context"
	"fmt"
	"io"
	"net/http"
	"net/url"
	"sync/atomic"
)

// triedKey finds the flag that says whether net/http has already looked for a connection for a request.
type triedKey struct{}

var errNotResent = fmt.Errorf("the request is not sent again: %w", io.ErrUnexpectedEOF)

// preventResend keeps net/http from resending a request that the destination may have read, which would break at-most-once.
// The transport does that for any method with one of these headers, in exactly this spelling, if a reused connection breaks.
func preventResend(req *http.Request) *http.Request {
	if req.Header["Idempotency-Key"] == nil && req.Header["X-Idempotency-Key"] == nil {
		return req
	}
	return req.WithContext(context.WithValue(req.Context(), triedKey{}, new(atomic.Bool)))
}

// route is the Proxy of an http.Transport. It also enforces preventResend, because it is the only function that the transport
// calls before each try and that can stop it.
func (d dialer) route(req *http.Request) (*url.URL, error) {
	if tried, ok := req.Context().Value(triedKey{}).(*atomic.Bool); ok && tried.Swap(true) {
		return nil, errNotResent
	}
	return d.forwardingProxy(), nil
}
