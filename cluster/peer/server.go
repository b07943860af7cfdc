package peer

import (
	"bufio"
	"context"
	"errors"
	"net"
	"sync"
	"sync/atomic"
	"time"

	"penstock/internal/loop"
)

const (
	writeTimeout = 5 * time.Second  // to write one frame
	MaxTimeout   = 60 * time.Second // the longest that a request may take
)

// The usual numbers of requests in progress for one method, from all peers.
const (
	FewSlots  = 256
	ManySlots = 2048 // for proposals
)

// Handler responds to one request from the node from. It may keep body.
type Handler func(ctx context.Context, from string, body []byte) ([]byte, error)

// Server responds to requests from other nodes. Each method has slots of its own, so that nothing can starve an owner
// lease's renewal. The server rejects a request at once if it gets no slot. It is safe for concurrent use.
type Server struct {
	ctx     context.Context
	node    string
	admit   func(Request) error    // nil admits every request
	owners  func(Request) []string // see Slots; may be nil
	workers *loop.Workers

	mu struct {
		sync.RWMutex
		methods map[string]method
	}
}

type method struct {
	fn    Handler
	slots *Slots
}

// NewServer returns a server whose requests end with ctx. admit may reject a request; nil accepts all. owners names
// the clients for which a request takes its slot; nil names none. Neither may block.
func NewServer(ctx context.Context, node string, admit func(Request) error, owners func(Request) []string) *Server {
	s := &Server{ctx: ctx, node: node, admit: admit, owners: owners, workers: loop.NewWorkers(FewSlots)}
	s.mu.methods = map[string]method{}
	return s
}

// Handle sets the handler of a method, and the number of its slots.
func (s *Server) Handle(name string, slots int64, fn Handler) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.mu.methods[name] = method{fn, NewSlots(slots)}
}

// Method returns the handler of a method, for a node that calls itself.
func (s *Server) Method(name string) (Handler, bool) {
	m, ok := s.method(name)
	return m.fn, ok
}

func (s *Server) method(name string) (method, bool) {
	s.mu.RLock()
	defer s.mu.RUnlock()
	m, ok := s.mu.methods[name]
	return m, ok
}

// Serve reads requests until the connection breaks. Requests in progress then finish, but their responses are
// lost.
func (s *Server) Serve(conn net.Conn, h Header) {
	r := bufio.NewReaderSize(conn, 64<<10)
	out := &responseWriter{frames: newFrameWriter(conn)}

	for {
		b, err := readFrame(r)
		if err != nil {
			return
		}
		req, err := parseRequest(b)
		if err != nil {
			return
		}

		out.owed.Add(1)
		m, ok := s.method(req.method)
		if !ok {
			out.send(response{id: req.id, status: statusUnknown, body: []byte(req.method)})
			continue
		}

		info := Request{From: h.From, Method: req.method, Grant: req.grant, Body: req.body}
		leave, ok := m.slots.Enter(1, h.From, s.ownersOf(info))
		if !ok {
			out.send(response{id: req.id, status: statusBusy, body: []byte("too many requests")})
			continue
		}

		s.workers.Go(func() {
			defer leave()
			out.send(s.run(m.fn, info, req))
		})
	}
}

func (s *Server) ownersOf(q Request) []string {
	if s.owners == nil {
		return nil
	}
	return s.owners(q)
}

func (s *Server) run(fn Handler, info Request, req request) response {
	timeout := time.Duration(req.millis) * time.Millisecond
	ctx, cancel := context.WithTimeout(s.ctx, min(timeout, MaxTimeout))
	defer cancel()

	switch err := Admit(s.admit, info, s.node); {
	case errors.Is(err, ErrNotMember):
		return response{id: req.id, status: statusNotMember, body: []byte(err.Error())}
	case err != nil:
		return response{id: req.id, status: statusRejected, body: []byte(err.Error())}
	}

	body, err := fn(WithGrant(ctx, req.grant), info.From, req.body)
	if err != nil {
		return response{id: req.id, status: statusError, body: []byte(err.Error())}
	}
	return response{id: req.id, status: statusOK, body: body}
}

// responseWriter sends the responses of one connection.
type responseWriter struct {
	frames *frameWriter
	owed   atomic.Int64 // requests without a response
}

func (o *responseWriter) send(resp response) {
	if len(resp.body)+10 > maxFrame {
		resp.status = statusError
		resp.body = []byte("response too large")
	}

	// The error can be ignored, because a failed write closes the connection.
	morePending := o.owed.Add(-1) > 0
	_, _ = o.frames.send(context.Background(), resp.writeTo, morePending)
}

// Wait waits for all requests in progress. The caller must close the connections first.
func (s *Server) Wait() { s.workers.Close() }
