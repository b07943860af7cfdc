package source

import (
	"context"
	"log/slog"
	"testing"
	"testing/synctest"

	"github.com/stretchr/testify/require"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/connectivity"
	"google.golang.org/grpc/status"

	"penstock/internal/pluginhost"
	"penstock/internal/spec"
	"penstock/internal/untrusted"
	"penstock/plugin"
	"penstock/plugin/pluginv1"
)

// standIn is the connection to a plugin without a process.
type standIn func(request, response any) error

func (standIn) GetState() connectivity.State { return connectivity.Ready }

func (s standIn) Invoke(_ context.Context, _ string, request, response any, _ ...grpc.CallOption) error {
	return s(request, response)
}

func withHosted(t *testing.T, conn standIn, test func(*testing.T, Hosted, Plugin)) {
	synctest.Test(t, func(t *testing.T) {
		host := pluginhost.New(pluginhost.Config{
			Logger:  slog.New(slog.DiscardHandler),
			StandIn: func(context.Context, context.CancelCauseFunc) pluginhost.Conn { return conn },
		})
		g := spec.Plugin{Name: "p", Timeout: spec.DefaultPluginTimeout, MaxMemory: spec.DefaultPluginMemory}
		h := Hosted{host.Supervise(g, &plugin.Instance{Role: plugin.RoleSource, Channel: "c", Name: "in"})}
		defer h.Close()
		p, err := h.Next(t.Context())
		require.NoError(t, err)
		test(t, h, p)
	})
}

func TestEachFailureOfAHostedPluginReachesItsSource(t *testing.T) {
	withHosted(t, func(_, _ any) error { return status.Error(codes.Unknown, "broken") }, func(t *testing.T, h Hosted, p Plugin) {
		ctx := t.Context()
		_, read := p.Read(ctx, new(pluginv1.ReadRequest))
		for i, err := range []error{read, p.Open(ctx, new(pluginv1.OpenSourceRequest)), p.Ack(ctx, new(pluginv1.AckRequest)), p.Cleanup(ctx)} {
			require.Error(t, err, i)
			require.Contains(t, untrusted.Reveal(err), "broken", i)
		}
		h.Close()
		_, err := h.Next(ctx)
		require.Error(t, err)
	})
}

func TestAHostedPluginLearnsItsNameAndItsPoisonStaysPoisonWithACleanReason(t *testing.T) {
	var name string
	withHosted(t, func(request, response any) error {
		switch request := request.(type) {
		case *pluginv1.OpenSourceRequest:
			name = request.Instance.GetName()
		case *pluginv1.ReadRequest:
			response.(*pluginv1.SourceBatch).Records = []*pluginv1.Record{{}, {Poison: "two\nlines"}, {Poison: "\xff"}}
		}
		return nil
	}, func(t *testing.T, _ Hosted, p Plugin) {
		require.NoError(t, p.Open(t.Context(), new(pluginv1.OpenSourceRequest)))
		require.Equal(t, "in", name)

		b, err := p.Read(t.Context(), new(pluginv1.ReadRequest))
		require.NoError(t, err)
		for i, want := range []string{"", "two lines", "no reason given"} {
			require.Equal(t, want, b.Records[i].Poison)
		}
	})
}
