package pluginsink

import (
	"context"

	"google.golang.org/grpc/metadata"

	"penstock/event"
)

// withTrace puts t into the metadata of a call, where OpenTelemetry's libraries for gRPC look for it.
func withTrace(ctx context.Context, t event.Trace) context.Context {
	if t.Parent != "" {
		ctx = metadata.AppendToOutgoingContext(ctx, event.ExtensionTraceParent, t.Parent)
	}
	if t.State != "" {
		ctx = metadata.AppendToOutgoingContext(ctx, event.ExtensionTraceState, t.State)
	}
	return ctx
}
