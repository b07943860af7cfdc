package pluginhost

import (
	"context"
	"errors"
	"fmt"
	"net"
	"path"
	"strings"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/connectivity"
	"google.golang.org/grpc/experimental"
	"google.golang.org/grpc/status"

	"penstock/internal/loop"
	"penstock/plugin"
	"penstock/plugin/pluginv1"
	"penstock/plugin/wire"
)

// The limits of a response, in bytes.
const (
	maxResponse    = 1 << 20
	maxSourceBatch = 64 << 20
	maxResult      = 1 << 10 // added to maxResponse for each delivery
)

// exitWait is how long a call with a broken connection waits for the exit status, which explains more.
const exitWait = 2 * time.Second

func (p *Process) dialOptions() []grpc.DialOption {
	return []grpc.DialOption{
		grpc.WithContextDialer(func(ctx context.Context, _ string) (net.Conn, error) { return dialSocket(ctx, p.socket) }),
		grpc.WithDefaultCallOptions(grpc.MaxCallRecvMsgSize(maxResponse), grpc.ForceCodecV2(codec{end: p.end})),
		experimental.WithBufferPool(wire.Buffers),
		grpc.WithMaxHeaderListSize(maxResponse),
		grpc.WithStaticStreamWindowSize(wire.WindowBytes), grpc.WithStaticConnWindowSize(wire.WindowBytes),
		grpc.WithReadBufferSize(wire.BufferBytes), grpc.WithWriteBufferSize(wire.BufferBytes),
		grpc.WithStreamInterceptor(onlyOutput),
	}
}

// onlyOutput rejects go-plugin's broker stream, because every message on it would start a goroutine in the node.
func onlyOutput(ctx context.Context, d *grpc.StreamDesc, cc *grpc.ClientConn, method string, open grpc.Streamer, opts ...grpc.CallOption) (grpc.ClientStream, error) {
	if method != "/plugin.GRPCStdio/StreamStdio" {
		return nil, errors.ErrUnsupported
	}
	return open(ctx, d, cc, method, opts...)
}

// Invoke makes one call. It ends the process if the response is late, too large or malformed. plugin.ClassOf classifies
// its errors. They quote the plugin's words: see untrusted.In.
func (p *Process) Invoke(ctx context.Context, method string, request, response any, opts ...grpc.CallOption) error {
	if err := p.Err(); err != nil {
		return err
	}

	deadline := time.Now().Add(p.spec.Timeout.Duration())
	limit := responseLimit(request)
	callCtx, cancel := context.WithDeadline(ctx, deadline)
	defer cancel()
	err := p.conn.Invoke(callCtx, method, request, response, append([]grpc.CallOption{grpc.MaxCallRecvMsgSize(limit)}, opts...)...)

	s := status.Convert(err)
	name := path.Base(method)
	switch {
	case err == nil:
		return nil
	case ctx.Err() != nil:
		return fmt.Errorf("plugin %s: %s: %w", p.spec.Name, name, ctx.Err())
	case !time.Now().Before(deadline):
		p.end(fmt.Errorf("no response to %s within its timeout of %v", name, p.spec.Timeout))
	case s.Code() == codes.ResourceExhausted && strings.HasPrefix(s.Message(), "grpc: received message larger"):
		p.end(fmt.Errorf("its response to %s has more than %d bytes", name, limit))
	case s.Code() == codes.Unavailable:
		if loop.Sleep(p.life, exitWait) && p.conn.GetState() != connectivity.Ready {
			p.end(p.Text(s.Message()).Quote(errors.New("its connection broke")))
		}
	}

	if err := p.Err(); err != nil {
		return err
	}
	return callError{p.Failure(s.Message()), s.Code()}
}

func responseLimit(request any) int {
	switch r := request.(type) {
	case *pluginv1.ReadRequest:
		return maxSourceBatch
	case *plugin.SinkBatch:
		return maxResponse + maxResult*len(r.Deliveries)
	}
	return maxResponse
}

// NewStream fails, because the protocol has no streams.
func (p *Process) NewStream(context.Context, *grpc.StreamDesc, string, ...grpc.CallOption) (grpc.ClientStream, error) {
	return nil, errors.ErrUnsupported
}

// callError is an error that the plugin returned.
type callError struct {
	error
	code codes.Code
}

func (e callError) Unwrap() error              { return e.error }
func (e callError) GRPCStatus() *status.Status { return status.New(e.code, e.Error()) }

// Transient returns err without the class that the plugin gave it.
func Transient(err error) error { return callError{err, codes.Unknown} }
