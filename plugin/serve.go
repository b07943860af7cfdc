package plugin

import (
	"context"
	"errors"
	"log/slog"
	"math"
	"os"

	"github.com/hashicorp/go-hclog"
	goplugin "github.com/hashicorp/go-plugin"
	"google.golang.org/grpc"

	"penstock/plugin/pluginv1"
)

// These let a usual batch arrive in a few system calls, and without waiting for a window update.
const (
	windowBytes = 4 << 20
	bufferBytes = 256 << 10
)

// Serve serves the connectors, by name, until the node stops the process. Lines written with log/slog appear in the
// node's log. Nothing may be written to standard output before Serve.
func Serve(connectors map[string]Connector) {
	slog.SetDefault(slog.New(slog.NewJSONHandler(os.Stderr, nil)))
	s := &server{connectors: connectors}
	goplugin.Serve(&goplugin.ServeConfig{
		HandshakeConfig: goplugin.HandshakeConfig{
			ProtocolVersion:  pluginv1.ProtocolVersion,
			MagicCookieKey:   pluginv1.CookieKey,
			MagicCookieValue: pluginv1.CookieValue,
		},
		Plugins: goplugin.PluginSet{"connector": services{server: s}},
		Logger:  hclog.New(&hclog.LoggerOptions{Level: hclog.Error}),
		GRPCServer: func(opts []grpc.ServerOption) *grpc.Server {
			// The emitter's spec bounds the size of a batch.
			return grpc.NewServer(append(opts, grpc.MaxRecvMsgSize(math.MaxInt32), grpc.UnaryInterceptor(s.track),
				grpc.StaticStreamWindowSize(windowBytes), grpc.StaticConnWindowSize(windowBytes),
				grpc.ReadBufferSize(bufferBytes), grpc.WriteBufferSize(bufferBytes))...)
		},
	})
	if err := s.close(); err != nil {
		slog.Warn("close failed", "error", err)
	}
}

// services registers the server with go-plugin.
type services struct {
	goplugin.NetRPCUnsupportedPlugin
	server *server
}

func (p services) GRPCServer(_ *goplugin.GRPCBroker, g *grpc.Server) error {
	pluginv1.RegisterConnectorServer(g, connectorService{server: p.server})
	pluginv1.RegisterSourceServer(g, sourceService{server: p.server})
	pluginv1.RegisterSinkServer(g, sinkService{server: p.server})
	pluginv1.RegisterSchemaServer(g, schemaService{server: p.server})
	return nil
}

func (services) GRPCClient(context.Context, *goplugin.GRPCBroker, *grpc.ClientConn) (any, error) {
	return nil, errors.ErrUnsupported
}
