package peer

import (
	"bufio"
	"context"
	"net"
	"sync"
	"time"
)

const (
	maxControl = 256              // small requests one node serves at once, over all peers
	maxBulk    = 2048             // proposals and the methods of other packages
	peerWrite  = 5 * time.Second  // for one frame to go out
	MaxTimeout = 60 * time.Second // of one request
)

// Handler answers one peer request. body is the handler's to keep.
type Handler func(ctx context.Context, from string, body []byte) ([]byte, error)

// Server answers peer requests. The number at work is bounded; one too many is refused at once and was not started.
type Server struct {
	ctx   context.Context
	node  string
	admit func(Request) error // nil admits every request
	slots [2]chan struct{}    // by lane: proposals that wait do not keep a lease from being renewed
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

// NewServer makes the server of a node. Requests end with ctx; admit may refuse a request, and nil admits every one.
func NewServer(ctx context.Context, node string, admit func(Request) error) *Server {
	s := &Server{ctx: ctx, node: node, admit: admit}
	s.slots[LaneControl] = make(chan struct{}, maxControl)
	s.slots[LaneBulk] = make(chan struct{}, maxBulk)
	s.mu.methods = map[string]method{}
	return s
}

// Handle sets what answers the requests for one method, and on which lane they are counted.
func (s *Server) Handle(name string, l Lane, fn Handler) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.mu.methods[name] = method{fn, l}
}

// Method gives the handler of a method, for a node that calls itself.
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

// Serve runs one connection until it breaks. Requests already at work end by themselves; their answers go nowhere.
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

// Wait returns when no request is at work any more. Its connections must be closed.
func (s *Server) Wait() { s.wg.Wait() }
