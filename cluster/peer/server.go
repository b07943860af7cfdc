package peer

import (
	"bufio"
	"context"
	"net"
	"sync"
	"time"
)

const (
	maxControl = 256              // small requests in progress, from all peers
	maxBulk    = 2048             // proposals and the methods of other packages
	peerWrite  = 5 * time.Second  // to write one frame
	MaxTimeout = 60 * time.Second // the longest that a request may take
)

// Handler answers one request from the node from. It may keep body.
type Handler func(ctx context.Context, from string, body []byte) ([]byte, error)

// Server answers requests from other nodes. It refuses a request at once if its lane is full. It is safe for
// concurrent use.
type Server struct {
	ctx   context.Context
	node  string
	admit func(Request) error // nil admits every request
	slots [2]chan struct{}    // by lane, so that waiting proposals cannot block a lease renewal
	wg    sync.WaitGroup

	mu struct {
		sync.RWMutex
		methods map[string]method
	}
}

type method struct {
	fn   Handler
	lane Lane
}

// NewServer returns a server whose requests end with ctx. admit may refuse a request; nil accepts all.
func NewServer(ctx context.Context, node string, admit func(Request) error) *Server {
	s := &Server{ctx: ctx, node: node, admit: admit}
	s.slots[LaneControl] = make(chan struct{}, maxControl)
	s.slots[LaneBulk] = make(chan struct{}, maxBulk)
	s.mu.methods = map[string]method{}
	return s
}

// Handle sets the handler of a method, and the lane whose limit applies to it.
func (s *Server) Handle(name string, l Lane, fn Handler) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.mu.methods[name] = method{fn, l}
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

// Serve reads requests until the connection breaks. Requests in progress then finish, but their answers are
// lost.
func (s *Server) Serve(conn net.Conn, h Header) {
	r := bufio.NewReaderSize(conn, 64<<10)
	out := &answerWriter{conn: conn, w: bufio.NewWriterSize(conn, 64<<10)}
	for {
		b, err := readFrame(r)
		if err != nil {
			return
		}
		q, err := parseRequest(b)
		if err != nil {
			return
		}
		m, ok := s.method(q.method)
		if !ok {
			out.send(answer{id: q.id, status: statusUnknown, body: []byte(q.method)})
			continue
		}
		select {
		case s.slots[m.lane] <- struct{}{}:
		default:
			out.send(answer{id: q.id, status: statusBusy, body: []byte("too many requests")})
			continue
		}
		s.wg.Go(func() {
			defer func() { <-s.slots[m.lane] }()
			out.send(s.run(m.fn, h.From, q))
		})
	}
}

func (s *Server) run(fn Handler, from string, q request) answer {
	timeout := time.Duration(q.millis) * time.Millisecond
	ctx, cancel := context.WithTimeout(s.ctx, min(timeout, MaxTimeout))
	defer cancel()
	if err := Admit(s.admit, Request{From: from, Method: q.method, Grant: q.grant, Body: q.body}, s.node); err != nil {
		return answer{id: q.id, status: statusRefused, body: []byte(err.Error())}
	}
	body, err := fn(WithGrant(ctx, q.grant), from, q.body)
	if err != nil {
		return answer{id: q.id, status: statusError, body: []byte(err.Error())}
	}
	return answer{id: q.id, status: statusOK, body: body}
}

// answerWriter lets several requests answer over one connection. A failed write closes it, which ends the reader too.
type answerWriter struct {
	mu   sync.Mutex
	conn net.Conn
	w    *bufio.Writer
}

func (o *answerWriter) send(a answer) {
	if len(a.body)+10 > maxFrame {
		a.status, a.body = statusError, []byte("answer too large")
	}
	o.mu.Lock()
	defer o.mu.Unlock()
	o.conn.SetWriteDeadline(time.Now().Add(peerWrite))
	if err := a.writeTo(o.w); err != nil {
		o.conn.Close()
	}
}

// Wait waits for all requests in progress. The caller must close the connections first.
func (s *Server) Wait() { s.wg.Wait() }
