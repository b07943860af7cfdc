package plugin

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/status"

	"penstock/plugin/pluginv1"
)

var errNotOpen = errors.New("the connector is not open")

// server holds the one source or sink of this process.
type server struct {
	connectors map[string]Connector
	source     atomic.Pointer[Source]
	sink       atomic.Pointer[Sink]
	calls      sync.RWMutex // each call holds it for reading, so that close can wait for them
}

// track intercepts every call. It lets close wait for the call, shortens its deadline, and adds the error code to its error
// message.
func (s *server) track(ctx context.Context, req any, _ *grpc.UnaryServerInfo, handle grpc.UnaryHandler) (any, error) {
	s.calls.RLock()
	defer s.calls.RUnlock()

	// The node kills a plugin that misses the deadline. Giving up earlier lets the connector report the reason.
	if deadline, ok := ctx.Deadline(); ok {
		var cancel context.CancelFunc
		ctx, cancel = context.WithTimeout(ctx, time.Until(deadline)/10*9)
		defer cancel()
	}

	response, err := handle(ctx, req)
	if codeOf(err) != "" {
		err = status.Error(status.Code(err), codedMessage(err))
	}
	return response, err
}

func (s *server) close() error {
	s.calls.Lock()
	defer s.calls.Unlock()

	if source := s.source.Swap(nil); source != nil {
		return (*source).Close()
	}
	if sink := s.sink.Swap(nil); sink != nil {
		return (*sink).Close()
	}
	return nil
}

// find returns the instance's connector, if it can play the role.
func (s *server) find(in *Instance, role pluginv1.Role) (Connector, error) {
	c, ok := s.connectors[in.GetConnector()]
	switch {
	case !ok:
		return c, Permanent(fmt.Errorf("no connector %q: this executable has %q", in.GetConnector(), slices.Sorted(maps.Keys(s.connectors))))
	case role == RoleSource && c.Source == nil:
		return c, Permanent(fmt.Errorf("connector %q is not a source", in.GetConnector()))
	case role != RoleSource && c.Sink == nil:
		return c, Permanent(fmt.Errorf("connector %q is not a sink", in.GetConnector()))
	}
	return c, nil
}

type connectorService struct {
	pluginv1.UnimplementedConnectorServer
	*server
}

func (s connectorService) checker(in *Instance) (Checker, error) {
	c, err := s.find(in, in.Role)
	if in.Role == RoleSource {
		return c.Source, err
	}
	return c.Sink, err
}

func (s connectorService) Describe(_ context.Context, in *Instance) (*Description, error) {
	c, err := s.checker(in)
	if err != nil {
		return nil, err
	}

	d, err := c.Describe(in)
	if err != nil {
		// Describe depends on the configuration alone, so it would fail again.
		return nil, Permanent(errors.New(message(err)))
	}
	return d, nil
}

func (s connectorService) Check(ctx context.Context, in *Instance) (*pluginv1.CheckResponse, error) {
	c, err := s.checker(in)
	if err != nil {
		return nil, err
	}

	response := &pluginv1.CheckResponse{Findings: c.Check(ctx, in)}

	// Skip the outline if the first step, such as the login, has failed. Trying again would only double the wait.
	firstStepOK := len(response.Findings) == 0 || response.Findings[0].GetOk()
	if o, ok := c.(Outliner); ok && in.Role == RoleSource && firstStepOK {
		if response.Outline, err = o.Outline(ctx, in); err != nil {
			response.Findings = append(response.Findings, Warning("outline", err))
		}
	}
	return response, nil
}

func (connectorService) Gauges(context.Context, *pluginv1.Empty) (*pluginv1.GaugesResponse, error) {
	return &pluginv1.GaugesResponse{Gauges: Gauges()}, nil
}

type sourceService struct {
	pluginv1.UnimplementedSourceServer
	*server
}

func (s sourceService) Open(ctx context.Context, req *OpenSourceRequest) (*pluginv1.Empty, error) {
	c, err := s.find(req.Instance, RoleSource)
	if err != nil {
		return nil, err
	}

	source, err := c.Source.Open(ctx, req)
	if err != nil {
		return nil, err
	}

	s.source.Store(&source)
	return &pluginv1.Empty{}, nil
}

func (s sourceService) Read(ctx context.Context, req *ReadRequest) (*SourceBatch, error) {
	source := s.source.Load()
	if source == nil {
		return nil, errNotOpen
	}
	return (*source).Read(ctx, req)
}

func (s sourceService) Ack(ctx context.Context, req *AckRequest) (*pluginv1.Empty, error) {
	source := s.source.Load()
	if source == nil {
		return nil, errNotOpen
	}
	return &pluginv1.Empty{}, (*source).Ack(ctx, req)
}

func (s sourceService) Cleanup(ctx context.Context, in *Instance) (*pluginv1.Empty, error) {
	c, err := s.find(in, RoleSource)
	if err != nil {
		return nil, err
	}
	return &pluginv1.Empty{}, c.Source.Cleanup(ctx, in)
}

type sinkService struct {
	pluginv1.UnimplementedSinkServer
	*server
}

func (s sinkService) Open(ctx context.Context, in *Instance) (*pluginv1.Empty, error) {
	c, err := s.find(in, RoleSink)
	if err != nil {
		return nil, err
	}

	sink, err := c.Sink.Open(ctx, in)
	if err != nil {
		return nil, err
	}

	s.sink.Store(&sink)
	return &pluginv1.Empty{}, nil
}

func (s sinkService) Deliver(ctx context.Context, batch *SinkBatch) (*pluginv1.DeliverResponse, error) {
	sink := s.sink.Load()
	if sink == nil {
		return nil, errNotOpen
	}

	results, err := (*sink).Deliver(ctx, batch)
	return &pluginv1.DeliverResponse{Results: results}, err
}

type schemaService struct {
	pluginv1.UnimplementedSchemaServer
	*server
}

func (s schemaService) Prepare(ctx context.Context, version *SchemaVersion) (*pluginv1.Empty, error) {
	sink := s.sink.Load()
	if sink == nil {
		return nil, errNotOpen
	}
	return &pluginv1.Empty{}, (*sink).Prepare(ctx, version)
}
