package peer

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"maps"
	"net"
	"slices"
	"strings"
	"sync"
	"time"
)

const (
	maxPeerPending = 4096             // requests waiting on one connection
	DefaultCall    = 10 * time.Second // for a call without a deadline
	connectTimeout = DialTimeout + headerDeadline
)

// CallError says why a request to another node failed, and how far it got.
type CallError struct {
	Node, Method string
	// Started is false only when the other node certainly did not begin to work on the request.
	Started bool
	// Remote is true when the other node responded, with this error.
	Remote bool
	Err    error
}

func (e *CallError) Error() string {
	return fmt.Sprintf("call %s on %s: %v", e.Method, e.Node, e.Err)
}

func (e *CallError) Unwrap() error { return e.Err }

var (
	// ErrClosed means that this node has shut down.
	ErrClosed = errors.New("cluster closed")
	// ErrBusy means that too many requests are in flight. This one was not started.
	ErrBusy = errors.New("too many requests")
	// ErrNoMethod means that the other node does not know the method.
	ErrNoMethod = errors.New("no such method")
	// ErrConnClosed means that the connection ended before the response arrived.
	ErrConnClosed = errors.New("connection lost")
	errAbandoned  = errors.New("the leader changed before the response arrived")
)

// Lane is one of two connections to a peer. Small, urgent requests never queue behind large ones.
type Lane uint8

// The lanes.
const (
	LaneControl Lane = iota // small requests
	LaneBulk                // proposals, and requests with large bodies or responses
)

type laneKey struct {
	node string
	lane Lane
}

// Client keeps one connection per peer and lane, and dials on demand. It is safe for concurrent use.
type Client struct {
	dial   func(ctx context.Context, node string) (net.Conn, error)
	ctx    context.Context // canceled by Close, to abort dials
	cancel context.CancelFunc
	wg     sync.WaitGroup

	mu struct {
		sync.Mutex
		closed bool
		lanes  map[laneKey]*peerConn
		dials  map[laneKey]*dialling
		// A retired connection closes after its last response.
		retired []*peerConn
	}
}

// NewClient returns a client that reaches nodes through dial. The caller must close it.
func NewClient(dial func(ctx context.Context, node string) (net.Conn, error)) *Client {
	c := &Client{dial: dial}
	c.ctx, c.cancel = context.WithCancel(context.Background())
	c.mu.lanes = map[laneKey]*peerConn{}
	c.mu.dials = map[laneKey]*dialling{}
	return c
}

// Call sends one request. It returns when the response arrives, the context ends or the connection breaks.
// Every error is a *CallError.
func (c *Client) Call(ctx context.Context, lane Lane, node, method string, body []byte) ([]byte, error) {
	fail := func(started bool, err error) ([]byte, error) {
		return nil, &CallError{Node: node, Method: method, Started: started, Err: err}
	}

	grant := GrantOf(ctx)
	if len(body)+len(grant)+len(method)+requestFixed > maxFrame || len(grant) > maxGrant {
		return fail(false, fmt.Errorf("%w: body of %d bytes, grant of %d", ErrFrame, len(body), len(grant)))
	}

	if deadline, ok := ctx.Deadline(); !ok || time.Until(deadline) > MaxTimeout {
		var cancel context.CancelFunc
		ctx, cancel = context.WithTimeout(ctx, TimeLeft(ctx))
		defer cancel()
	}

	pc, id, reply, err := c.register(ctx, laneKey{node, lane}, method)
	if err != nil {
		return fail(false, err)
	}
	defer pc.forget(id)

	deadline, _ := ctx.Deadline()
	millis := max(1, time.Until(deadline).Milliseconds())
	req := &request{id: id, millis: uint32(millis), method: method, grant: grant, body: body}
	if started, err := pc.send(ctx, req); err != nil {
		return fail(started, err)
	}

	select {
	case resp := <-reply:
		return resp.result(node, method)
	case <-pc.done:
		// The response may have arrived just before the connection broke.
		select {
		case resp := <-reply:
			return resp.result(node, method)
		default:
		}
		return fail(true, ErrConnClosed)
	case <-ctx.Done():
		return fail(true, ctx.Err())
	}
}

// TimeLeft returns the time until the context's deadline, at most MaxTimeout. Without a deadline it returns
// DefaultCall.
func TimeLeft(ctx context.Context) time.Duration {
	if deadline, ok := ctx.Deadline(); ok {
		return min(time.Until(deadline), MaxTimeout)
	}
	return DefaultCall
}

func (r response) result(node, method string) ([]byte, error) {
	e := &CallError{Node: node, Method: method}
	switch r.status {
	case statusOK:
		return r.body, nil
	case statusBusy:
		e.Err = ErrBusy
	case statusUnknown:
		e.Err = ErrNoMethod
	case statusRejected:
		e.Remote = true
		e.Err = fmt.Errorf("%w: %s", ErrForbidden, strings.TrimPrefix(string(r.body), ErrForbidden.Error()+" "))
	case statusNotMember:
		e.Remote = true
		e.Err = fmt.Errorf("%w: %s", ErrNotMember, strings.TrimPrefix(string(r.body), ErrNotMember.Error()+": "))
	case statusAbandoned:
		e.Started = true
		e.Err = errAbandoned
	default:
		e.Started = true
		e.Remote = true
		e.Err = errors.New(string(r.body))
	}
	return nil, e
}

// register reserves a request id on the lane's connection, and dials if needed.
func (c *Client) register(ctx context.Context, key laneKey, method string) (*peerConn, uint64, chan response, error) {
	for {
		pc, err := c.conn(ctx, key)
		if err != nil {
			return nil, 0, nil, err
		}
		if id, reply, err := pc.register(method); !errors.Is(err, ErrRetired) {
			return pc, id, reply, err
		}
	}
}

// dialling is a dial that all requests for a lane share. After a change of leader there may be hundreds, and
// a connection for each would exceed the peer's limit.
type dialling struct {
	done chan struct{}
	pc   *peerConn
	err  error
}

func (c *Client) conn(ctx context.Context, key laneKey) (*peerConn, error) {
	pc, d, err := c.existing(key)
	if pc != nil || err != nil {
		return pc, err
	}

	select {
	case <-d.done:
		return d.pc, d.err
	case <-ctx.Done():
		return nil, ctx.Err()
	}
}

// connect dials a lane. It ignores the context of the first request, because others wait for it too.
func (c *Client) connect(key laneKey) (*peerConn, error) {
	ctx, cancel := context.WithTimeout(c.ctx, connectTimeout)
	defer cancel()

	conn, err := c.dial(ctx, key.node)
	if err != nil {
		return nil, err
	}

	pc := &peerConn{node: key.node, conn: conn, out: newFrameWriter(conn), done: make(chan struct{})}
	pc.mu.waiting = map[uint64]waitingCall{}

	c.mu.Lock()
	defer c.mu.Unlock()
	if c.mu.closed {
		conn.Close()
		return nil, ErrClosed
	}
	c.mu.lanes[key] = pc
	c.wg.Go(pc.read)
	return pc, nil
}

// existing returns the lane's usable connection. If there is none, it starts or joins a dial.
func (c *Client) existing(key laneKey) (*peerConn, *dialling, error) {
	c.mu.Lock()
	defer c.mu.Unlock()

	if c.mu.closed {
		return nil, nil, ErrClosed
	}

	if pc := c.mu.lanes[key]; pc != nil && !pc.broken() {
		if !Retired(pc.conn) {
			return pc, nil, nil
		}
		delete(c.mu.lanes, key)
		c.mu.retired = append(slices.DeleteFunc(c.mu.retired, (*peerConn).broken), pc)
		pc.retire()
	}

	if d := c.mu.dials[key]; d != nil {
		return nil, d, nil
	}

	d := &dialling{done: make(chan struct{})}
	c.mu.dials[key] = d
	c.wg.Go(func() {
		d.pc, d.err = c.connect(key)
		c.mu.Lock()
		delete(c.mu.dials, key)
		c.mu.Unlock()
		close(d.done)
	})
	return nil, d, nil
}

// connsLocked returns the connections to one peer, including the retired ones.
func (c *Client) connsLocked(node string) []*peerConn {
	all := append(slices.Collect(maps.Values(c.mu.lanes)), c.mu.retired...)
	return slices.DeleteFunc(all, func(pc *peerConn) bool { return pc.node != node })
}

// Drop closes the connections to a peer whose address has changed.
func (c *Client) Drop(node string) {
	c.mu.Lock()
	defer c.mu.Unlock()
	for _, pc := range c.connsLocked(node) {
		pc.conn.Close()
	}
	maps.DeleteFunc(c.mu.lanes, func(key laneKey, _ *peerConn) bool { return key.node == node })
}

// Close ends every connection and waits for their goroutines.
func (c *Client) Close() {
	c.cancel()

	c.mu.Lock()
	c.mu.closed = true
	for _, pc := range c.mu.lanes {
		pc.conn.Close()
	}
	for _, pc := range c.mu.retired {
		pc.conn.Close()
	}
	c.mu.Unlock()

	c.wg.Wait()
}

// peerConn is one connection to a peer. Its reader ends when the connection breaks, and closes done.
type peerConn struct {
	node string
	conn net.Conn
	done chan struct{}
	out  *frameWriter

	mu struct {
		sync.Mutex
		next    uint64
		waiting map[uint64]waitingCall
		retired bool
	}
}

func (p *peerConn) broken() bool {
	select {
	case <-p.done:
		return true
	default:
		return false
	}
}

// register adds a waiting call, and returns its id and the channel on which its response will arrive.
func (p *peerConn) register(method string) (uint64, chan response, error) {
	p.mu.Lock()
	defer p.mu.Unlock()

	if p.mu.retired {
		return 0, nil, ErrRetired
	}
	if len(p.mu.waiting) >= maxPeerPending {
		return 0, nil, ErrBusy
	}

	p.mu.next++
	reply := make(chan response, 1)
	p.mu.waiting[p.mu.next] = waitingCall{method, reply}
	return p.mu.next, reply, nil
}

// waitingCall is a request without a response yet. Only the goroutine that removes it from the map may reply.
type waitingCall struct {
	method string
	reply  chan response // capacity 1
}

// Abandon fails the waiting calls of one method to one node, with an unknown outcome. Other calls continue.
func (c *Client) Abandon(node, method string) {
	c.mu.Lock()
	defer c.mu.Unlock()

	for _, pc := range c.connsLocked(node) {
		pc.mu.Lock()
		for id, call := range pc.mu.waiting {
			if call.method == method {
				delete(pc.mu.waiting, id)
				call.reply <- response{id: id, status: statusAbandoned}
			}
		}
		pc.mu.Unlock()
	}
}

func (p *peerConn) forget(id uint64) {
	p.mu.Lock()
	defer p.mu.Unlock()
	delete(p.mu.waiting, id)
	p.endIdleLocked()
}

func (p *peerConn) retire() {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.mu.retired = true
	p.endIdleLocked()
}

// endIdleLocked closes a retired connection once no request is waiting.
func (p *peerConn) endIdleLocked() {
	if p.mu.retired && len(p.mu.waiting) == 0 {
		p.conn.Close()
	}
}

// send writes a request. It reports whether any byte of it may have left this node.
func (p *peerConn) send(ctx context.Context, req *request) (started bool, err error) {
	if p.broken() {
		return false, ErrConnClosed
	}

	p.mu.Lock()
	others := len(p.mu.waiting) > 1
	p.mu.Unlock()
	return p.out.send(ctx, req.writeTo, others)
}

// read hands responses to the waiting calls until the connection breaks.
func (p *peerConn) read() {
	defer close(p.done)
	defer p.conn.Close()

	r := bufio.NewReaderSize(p.conn, 64<<10)
	for {
		b, err := readFrame(r)
		if err != nil {
			return
		}
		resp, err := parseResponse(b)
		if err != nil {
			return
		}

		p.mu.Lock()
		call, ok := p.mu.waiting[resp.id]
		delete(p.mu.waiting, resp.id)
		p.mu.Unlock()

		if ok {
			call.reply <- resp
		}
	}
}
