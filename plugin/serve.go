package plugin

import (
	"context"
	"errors"
	"log/slog"
	"math"
	"os"
	"slices"

	"github.com/hashicorp/go-hclog"
	goplugin "github.com/hashicorp/go-plugin"
	"google.golang.org/grpc"
	"google.golang.org/grpc/experimental"

	"penstock/plugin/pluginv1"
	"penstock/plugin/wire"
)

// streamWorkers is the number of goroutines that are kept for calls, because a new one must grow its stack first.
// Further calls get goroutines of their own.
const streamWorkers = 16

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
				grpc.ForceServerCodecV2(wire.Codec{}), experimental.BufferPool(wire.Buffers),
				grpc.StaticStreamWindowSize(wire.WindowBytes), grpc.StaticConnWindowSize(wire.WindowBytes),
				grpc.NumStreamWorkers(streamWorkers), grpc.ReadBufferSize(wire.BufferBytes), grpc.WriteBufferSize(wire.BufferBytes))...)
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
	g.RegisterService(sinkDescription(), sinkService{server: p.server})
	pluginv1.RegisterSchemaServer(g, schemaService{server: p.server})
	return nil
}

// sinkDescription returns the generated service description, modified so that Deliver decodes its batch into pooled memory.
func sinkDescription() *grpc.ServiceDesc {
	// Work on a copy, because the generated description is a global.
	d := pluginv1.Sink_ServiceDesc
	d.Methods = slices.Clone(d.Methods)

	i := slices.IndexFunc(d.Methods, func(m grpc.MethodDesc) bool { return m.MethodName == "Deliver" })
	generatedHandler := d.Methods[i].Handler
	d.Methods[i].Handler = func(service any, ctx context.Context, decode func(any) error, interceptor grpc.UnaryServerInterceptor) (any, error) {
		// The codec uses pooled memory when it is asked to decode into a Loan, so wrap the batch in one.
		var loan wire.Loan
		decodeIntoLoan := func(batch any) error {
			loan.Batch = batch.(*SinkBatch)
			return decode(&loan)
		}
		response, err := generatedHandler(service, ctx, decodeIntoLoan, interceptor)

		// Only the memory of a successful call is reused. After an error, it is left to the garbage collector.
		if err == nil {
			loan.Return()
		}
		return response, err
	}
	return &d
}

func (services) GRPCClient(context.Context, *goplugin.GRPCBroker, *grpc.ClientConn) (any, error) {
	return nil, errors.ErrUnsupported
}
