package node

import (
	"net"
	"net/http"
	"time"
)

// startDebug serves pprof on the debug address, which the configuration keeps on loopback. "" is off.
func (n *Node) startDebug() (stop func(), err error) {
	if n.cfg.Node.Debug == "" {
		return func() {}, nil
	}
	listener, err := net.Listen("tcp", n.cfg.Node.Debug)
	if err != nil {
		return nil, listenError("node.debug", n.cfg.Node.Debug, err)
	}
	server := &http.Server{
		Handler: onConnection(n.api.Profiles(), n.clientName), ConnContext: connContext,
		ReadHeaderTimeout: 5 * time.Second, IdleTimeout: time.Minute,
	}
	limited := limitConnections(listener, connLimits{most: 8, extra: 1, each: 16})
	go func() { _ = server.Serve(limited) }()
	return func() { _ = server.Close() }, nil
}
