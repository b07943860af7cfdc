package api

import (
	"context"
	"io"
	"net/http"
	"sync"
	"sync/atomic"
	"time"

	"penstock/client/apitype"
)

// drainState lets a shutdown respond to every accepted request. New writes are rejected, and running ones finish.
// Unfinished uploads are interrupted and reported as not committed. Inbound webhooks are exempt from all this.
type drainState struct {
	// begun ends when the drain starts. idle is closed when the last accepted request has ended after that.
	begun     context.Context
	start     context.CancelFunc
	idle      chan struct{}
	announced atomic.Bool // the drain is about to start

	mu struct {
		sync.Mutex
		closing bool
		cut     bool // also interrupt uploads that start from now on
		bodies  map[*http.ResponseController]struct{}
		active  int // accepted writes
		running int // handlers of any kind
		quiet   chan struct{}
	}
}

func (d *drainState) init() {
	d.begun, d.start = context.WithCancel(context.Background())
	d.idle = make(chan struct{})
	d.mu.bodies = make(map[*http.ResponseController]struct{})
}

func (d *drainState) draining() bool {
	d.mu.Lock()
	defer d.mu.Unlock()
	return d.mu.closing
}

// enter registers a write. It returns false once the drain has started.
func (d *drainState) enter() bool {
	d.mu.Lock()
	defer d.mu.Unlock()
	if d.mu.closing {
		return false
	}

	d.mu.active++
	return true
}

func (d *drainState) leave() {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.mu.active--
	if d.mu.closing && d.mu.active == 0 {
		close(d.idle)
	}
}

// reading registers an upload for cutBodies until done is called.
func (d *drainState) reading(rc *http.ResponseController, deadline time.Time) (done func()) {
	d.mu.Lock()
	defer d.mu.Unlock()

	d.mu.bodies[rc] = struct{}{}
	d.setDeadline(rc, deadline)
	return func() {
		d.mu.Lock()
		defer d.mu.Unlock()
		delete(d.mu.bodies, rc)
	}
}

// extend moves the deadline of an upload.
func (d *drainState) extend(rc *http.ResponseController, deadline time.Time) {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.setDeadline(rc, deadline)
}

func (d *drainState) setDeadline(rc *http.ResponseController, deadline time.Time) {
	if d.mu.cut {
		deadline = time.Now()
	}
	_ = rc.SetReadDeadline(deadline) // fails only without a connection
}

// begin rejects new requests from now on.
func (d *drainState) begin() {
	d.mu.Lock()
	defer d.mu.Unlock()
	if d.mu.closing {
		return
	}

	d.mu.closing = true
	d.start()
	if d.mu.active == 0 {
		close(d.idle)
	}
}

// cutBodies interrupts all current and future uploads.
func (d *drainState) cutBodies() {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.mu.cut = true
	for rc := range d.mu.bodies {
		_ = rc.SetReadDeadline(time.Now())
	}
}

func (d *drainState) handlerBegins() {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.mu.running++
}

func (d *drainState) handlerEnds() {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.mu.running--
	if d.mu.running == 0 && d.mu.quiet != nil {
		close(d.mu.quiet)
		d.mu.quiet = nil
	}
}

// quiet returns a channel that is closed when no handler is running.
func (d *drainState) quiet() <-chan struct{} {
	d.mu.Lock()
	defer d.mu.Unlock()
	if d.mu.running == 0 {
		closed := make(chan struct{})
		close(closed)
		return closed
	}

	if d.mu.quiet == nil {
		d.mu.quiet = make(chan struct{})
	}
	return d.mu.quiet
}

// accepted wraps the handler of a write. The node responds to an accepted write before it stops, and accepts none
// during a drain.
func (a *API) accepted(h http.HandlerFunc) http.HandlerFunc {
	h = a.paced(h, &a.drain)
	return func(w http.ResponseWriter, r *http.Request) {
		if !a.drain.enter() {
			w.Header().Set("Connection", "close") // the body is not read
			newProblem(http.StatusServiceUnavailable, apitype.KindShuttingDown, "shutting down",
				"this node is shutting down; try another node").notCommitted().write(w)
			return
		}
		defer a.drain.leave()

		h(w, r)
	}
}

// paced wraps a handler whose body must arrive within the request's timeout. drain may interrupt the upload, unless it is nil.
func (a *API) paced(h http.HandlerFunc, drain *drainState) http.HandlerFunc {
	return func(w http.ResponseWriter, r *http.Request) {
		timeout, err := timeoutOf(r, a.timeout())
		if err != nil {
			badRequest(err.Error()).notCommitted().write(w)
			return
		}

		if hasBody(r) {
			body := &pacedBody{
				ReadCloser: r.Body,
				drain:      drain,
				rc:         http.NewResponseController(w),
				begun:      time.Now(),
				timeout:    timeout,
			}
			defer body.begin()()
			r.Body = body
		}

		h(w, r)
	}
}

// minUploadRate is the rate, in bytes per second, at which an upload earns more time.
const minUploadRate = 16 << 10

// pacedBody gives an upload half of the request's timeout, and more as bytes arrive. A trickling client
// therefore holds its admission for less time than an honest one.
type pacedBody struct {
	io.ReadCloser
	drain   *drainState // nil if no drain interrupts the upload
	rc      *http.ResponseController
	begun   time.Time
	timeout time.Duration

	bytesRead  int64
	extendedAt int64 // the value of bytesRead when the deadline was last set
}

func (b *pacedBody) deadline() time.Time {
	earned := time.Duration(b.bytesRead) * time.Second / minUploadRate
	return b.begun.Add(min(b.timeout, b.timeout/2+earned))
}

// begin sets the first deadline. The caller must call done when the request ends.
func (b *pacedBody) begin() (done func()) {
	if b.drain != nil {
		return b.drain.reading(b.rc, b.deadline())
	}

	b.setDeadline()
	return func() {}
}

func (b *pacedBody) setDeadline() {
	if b.drain != nil {
		b.drain.extend(b.rc, b.deadline())
		return
	}
	_ = b.rc.SetReadDeadline(b.deadline()) // fails only without a connection
}

func (b *pacedBody) Read(p []byte) (int, error) {
	n, err := b.ReadCloser.Read(p)
	b.bytesRead += int64(n)

	if b.bytesRead-b.extendedAt >= minUploadRate/8 && err == nil {
		b.extendedAt = b.bytesRead
		b.setDeadline()
	}
	return n, err
}

// AnnounceStop makes /readyz fail, and closes each connection after its next response. All requests are still served.
func (a *API) AnnounceStop() { a.drain.announced.Store(true) }

// BeginDrain does what AnnounceStop does, rejects new writes with 503, and ends waiting tails. Inbound webhooks are still served.
func (a *API) BeginDrain() {
	a.AnnounceStop()
	a.drain.begin()
}

// CutBodies interrupts running uploads, except those of inbound webhooks. Each gets a 503 and is certainly not committed.
func (a *API) CutBodies() { a.drain.cutBodies() }

// WaitDrained returns once every accepted request has got its response, or with ctx's error.
func (a *API) WaitDrained(ctx context.Context) error {
	select {
	case <-a.drain.idle:
		return nil
	case <-ctx.Done():
		return ctx.Err()
	}
}

// WaitQuiet waits until no handler is running or ctx ends. If it returns nil, the Deps may be closed.
func (a *API) WaitQuiet(ctx context.Context) error {
	select {
	case <-a.drain.quiet():
		return nil
	case <-ctx.Done():
		return ctx.Err()
	}
}
