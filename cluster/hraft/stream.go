package hraft

import (
	"context"
	"errors"
	"net"
	"sync"
	"sync/atomic"
	"time"

	"penstock/cluster/peer"

	"github.com/hashicorp/raft"
)

// StreamLayer carries the connections of one Raft instance. Raft's addresses are voter ids, which dialNode
// resolves.
//
// Close closes incoming and outgoing connections. Raft's shutdown waits for RPCs in progress, and its
// transport never closes an accepted connection.
type StreamLayer struct {
	id       string
	dialNode func(ctx context.Context, node string) (net.Conn, error)
	accepted chan net.Conn
	done     chan struct{}

	mu struct {
		sync.Mutex
		closed bool
		conns  map[*trackedConn]struct{}
	}
}

// NewStreamLayer returns the stream layer of node id. dialNode connects to another node by its id.
func NewStreamLayer(id string, dialNode func(context.Context, string) (net.Conn, error)) *StreamLayer {
	s := &StreamLayer{id: id, dialNode: dialNode, accepted: make(chan net.Conn), done: make(chan struct{})}
	s.mu.conns = map[*trackedConn]struct{}{}
	return s
}

// Serve gives an accepted connection to Raft and returns when it is closed.
func (s *StreamLayer) Serve(conn net.Conn, h peer.Header) {
	tc := s.track(conn, h.From)
	if tc == nil {
		return
	}

	select {
	case s.accepted <- tc:
	case <-s.done:
		tc.Close()
	}
	<-tc.closed
}

// track registers a connection so that Drop and Close can find it. It returns nil if the layer is closed.
func (s *StreamLayer) track(conn net.Conn, peer string) *trackedConn {
	tc := &trackedConn{Conn: conn, peer: peer, stream: s, closed: make(chan struct{})}
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.mu.closed {
		return nil
	}
	s.mu.conns[tc] = struct{}{}
	return tc
}

// Accept implements net.Listener.
func (s *StreamLayer) Accept() (net.Conn, error) {
	select {
	case conn := <-s.accepted:
		return conn, nil
	case <-s.done:
		return nil, net.ErrClosed
	}
}

// Dial implements raft.StreamLayer; address is a voter id.
func (s *StreamLayer) Dial(address raft.ServerAddress, timeout time.Duration) (net.Conn, error) {
	ctx, cancel := context.WithTimeout(context.Background(), min(timeout, peer.DialTimeout))
	defer cancel()

	conn, err := s.dialNode(ctx, string(address))
	if err != nil {
		return nil, err
	}

	tc := s.track(conn, string(address))
	if tc == nil {
		conn.Close()
		return nil, net.ErrClosed
	}
	return tc, nil
}

// Drop closes the connections with one peer, given by its name or by one of its voter ids.
func (s *StreamLayer) Drop(id string) {
	for _, tc := range s.snapshot() {
		if tc.peer == id || peer.NameOf(tc.peer) == id {
			tc.Close()
		}
	}
}

func (s *StreamLayer) snapshot() []*trackedConn {
	s.mu.Lock()
	defer s.mu.Unlock()

	out := make([]*trackedConn, 0, len(s.mu.conns))
	for tc := range s.mu.conns {
		out = append(out, tc)
	}
	return out
}

// Close implements net.Listener. It may be called twice.
func (s *StreamLayer) Close() error {
	s.mu.Lock()
	if !s.mu.closed {
		s.mu.closed = true
		close(s.done)
	}
	s.mu.Unlock()

	for _, tc := range s.snapshot() {
		tc.Close()
	}
	return nil
}

// Addr implements net.Listener. It returns the voter id, under which Raft stores votes.
func (s *StreamLayer) Addr() net.Addr { return nodeAddr(s.id) }

type nodeAddr string

func (nodeAddr) Network() string  { return "node" }
func (a nodeAddr) String() string { return string(a) }

type trackedConn struct {
	net.Conn
	peer   string
	stream *StreamLayer
	once   sync.Once
	closed chan struct{}

	responded atomic.Bool // a read has returned since the last write
}

func (c *trackedConn) Close() error {
	err := errors.New("closed twice")
	c.once.Do(func() {
		err = c.Conn.Close()
		c.stream.mu.Lock()
		delete(c.stream.mu.conns, c)
		c.stream.mu.Unlock()
		close(c.closed)
	})
	return err
}
