package node

import (
	"net"
	"net/http"
	"sync/atomic"
	"time"

	"penstock/internal/loop"
	"penstock/node/api"
	"penstock/node/api/listen"
)

const (
	// startHold is the longest that an inbound webhook waits for a starting node. GitHub gives up after ten seconds, which
	// leaves a proxy the time to try another node.
	startHold = 5 * time.Second
	// readyPoll is the time between two checks whether a starting node is ready.
	readyPoll = 20 * time.Millisecond
)

// httpPort is the node's HTTP port. It stays open from the start of the node to its drain, because reopening it would break
// the requests of that moment.
type httpPort struct {
	listener *listen.Listener
	server   *http.Server
	handler  atomic.Pointer[http.Handler]
	starting atomic.Bool // the node expects to be ready soon

	stopped chan struct{} // closed when the server has stopped accepting for good
	err     error         // why it has; set before stopped is closed
}

// openPort opens the HTTP port, and serves it with handler until setHandler replaces that.
func (n *Node) openPort(handler http.Handler) error {
	listener, err := n.opts.Network.Listen(net.ListenConfig{}, n.cfg.Node.HTTP)
	if err != nil {
		return listenError("node.http", n.cfg.Node.HTTP, err)
	}

	p := &httpPort{listener: listen.Limit(listener, listen.LimitsOf(n.cfg.Limits)), stopped: make(chan struct{})}
	p.server = n.server(p, n.clientName, api.LongestRequest(n.cfg.Limits.Request.Duration()))
	p.setHandler(handler)
	p.starting.Store(true)
	n.port = p

	go func() {
		defer close(p.stopped)
		p.err = n.tls.http.Serve(p.server, p.listener, listen.Serve)
	}()
	return nil
}

func (p *httpPort) setHandler(h http.Handler) { p.handler.Store(&h) }

// ServeHTTP makes an inbound webhook wait for a starting node. A proxy sends requests as soon as the port is open, and some
// senders never retry a 503.
func (p *httpPort) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	if p.starting.Load() && api.IsInbound(r) {
		deadline := time.Now().Add(startHold)
		for p.starting.Load() && time.Now().Before(deadline) && loop.Sleep(r.Context(), readyPoll) {
		}
	}

	(*p.handler.Load()).ServeHTTP(w, r)
}

// close frees the port, without waiting for requests.
func (p *httpPort) close() {
	_ = p.server.Close()
	<-p.stopped
}
