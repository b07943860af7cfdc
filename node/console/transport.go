package console

import (
	"context"
	"fmt"
	"io"
	"net/http"
	"time"

	"penstock/internal/limit/unauthenticated"
)

// transport passes a client's requests to the API's handler as if the browser had sent them. It forwards none of the
// browser's headers, because the console has already made its own cross-site check, which allows links from other sites.
type transport struct {
	api     http.Handler
	browser *http.Request
	to      http.ResponseWriter // to the browser
}

// RoundTrip implements http.RoundTripper. It waits for the handler's status even after the context has ended, so the
// outcome of a write is never lost on the way. Every handler has a deadline of its own.
func (t transport) RoundTrip(out *http.Request) (*http.Response, error) {
	// Don't start a handler for a cancelled request, because the node may be shutting down its components.
	if err := out.Context().Err(); err != nil {
		return nil, err
	}

	ctx, cancel := context.WithCancel(out.Context())
	in := out.Clone(ctx)
	in.RemoteAddr = t.browser.RemoteAddr
	in.Host = t.browser.Host
	in.TLS = t.browser.TLS
	in.RequestURI = out.URL.RequestURI()
	if unauthenticated.Proxied(t.browser) {
		in.Header.Set("Forwarded", "for=unknown") // or a node without tokens would take the visitor for a local admin
	}
	if in.Body == nil {
		in.Body = http.NoBody
	}

	bodyReader, bodyWriter := io.Pipe()
	w := &pipedResponse{
		header: http.Header{},
		body:   bodyWriter,
		conn:   http.NewResponseController(t.to),
		head:   make(chan *http.Response, 1),
	}
	done := make(chan struct{})
	go func() {
		defer close(done)
		w.serve(t.api, in)
	}()

	resp := <-w.head

	// A draining node closes the connection, so that the browser moves to another node.
	if resp.Header.Get("Connection") == "close" {
		t.to.Header().Set("Connection", "close")
	}
	resp.Request = out
	resp.Body = pipedBody{bodyReader, cancel, done}
	return resp, nil
}

// pipedResponse is an http.ResponseWriter without a buffer, so a backup flows at the speed of the browser.
type pipedResponse struct {
	header http.Header
	body   *io.PipeWriter
	conn   *http.ResponseController
	head   chan *http.Response
	begun  bool
}

// serve ends the body with an error if the handler aborts, as net/http would.
func (a *pipedResponse) serve(api http.Handler, r *http.Request) {
	defer func() {
		if p := recover(); p != nil {
			a.WriteHeader(http.StatusInternalServerError)
			a.body.CloseWithError(fmt.Errorf("the node has cut off its response: %v", p))
		}
	}()

	api.ServeHTTP(a, r)
	a.WriteHeader(http.StatusOK)
	a.body.CloseWithError(nil)
}

func (a *pipedResponse) Header() http.Header { return a.header }

func (a *pipedResponse) WriteHeader(status int) {
	if !a.begun {
		a.begun = true
		a.head <- &http.Response{StatusCode: status, Header: a.header.Clone(), ContentLength: -1}
	}
}

func (a *pipedResponse) Write(p []byte) (int, error) {
	a.WriteHeader(http.StatusOK)
	return a.body.Write(p)
}

// Flush lets the client see the status before the first byte of the body, which can come much later in an export.
func (a *pipedResponse) Flush() { a.WriteHeader(http.StatusOK) }

// SetWriteDeadline lets the API limit a download on the browser's connection: it extends the time while the browser
// reads, and ends it when the node stops.
func (a *pipedResponse) SetWriteDeadline(at time.Time) error { return a.conn.SetWriteDeadline(at) }

type pipedBody struct {
	*io.PipeReader
	cancel context.CancelFunc
	done   <-chan struct{}
}

// Close waits for the handler to return, so that it cannot interfere with the next request on the connection.
func (b pipedBody) Close() error {
	b.cancel()
	err := b.PipeReader.Close()
	<-b.done
	return err
}
