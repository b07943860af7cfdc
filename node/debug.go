package node

import (
	"net"
	"net/http"
	"time"

	"penstock/node/api/listen"
)

// startDebug serves pprof on the debug address, which the configuration keeps on loopback. "" is off.
func (n *Node) startDebug() (stop func(), err error) {
	if n.cfg.Node.Debug == "" {
		return func() {}, nil
	}
	listener, err := n.opts.Network.Listen(net.ListenConfig{}, n.cfg.Node.Debug)
	if err != nil {
		return nil, listenError("node.debug", n.cfg.Node.Debug, err)
	}
	server := &http.Server{
		Handler: listen.Handler(n.api.Profiles(), n.clientName), ConnContext: listen.ConnContext,
		ReadHeaderTimeout: 5 * time.Second, IdleTimeout: time.Minute,
	}
	limited := listen.Limit(listener, listen.Limits{Served: 8, Crowded: 1, PerAddress: 16})
	go func() { _ = listen.Serve(server, limited) }()
	return func() { _ = server.Close() }, nil
}
