package pluginhost

import (
	"context"
	"errors"
	"log/slog"
	"testing"
	"testing/synctest"

	"github.com/stretchr/testify/require"
	"google.golang.org/grpc"
	"google.golang.org/grpc/connectivity"

	"penstock/internal/spec"
	"penstock/plugin"
	"penstock/plugin/pluginv1"
)

// failingPlugin responds to every call with an error.
type failingPlugin struct{ err error }

func (failingPlugin) GetState() connectivity.State { return connectivity.Ready }

func (f failingPlugin) Invoke(context.Context, string, any, any, ...grpc.CallOption) error {
	return f.err
}

func TestASourceThatStopsItselfForACriticalReasonHasNotFailedAsAPlugin(t *testing.T) {
	const runs = 5
	for name, c := range map[string]struct {
		err      error
		failures uint64
	}{
		"critical": {plugin.Critical(errors.New("the server would wait for this source")), 0},
		"ordinary": {errors.New("broken"), runs},
	} {
		synctest.Test(t, func(t *testing.T) {
			host := New(Config{
				Logger:  slog.New(slog.DiscardHandler),
				StandIn: func(context.Context, context.CancelCauseFunc) Conn { return failingPlugin{c.err} },
			})
			g := spec.Plugin{Name: "p", Timeout: spec.DefaultPluginTimeout, MaxMemory: spec.DefaultPluginMemory}
			s := host.Supervise(g, &plugin.Instance{Role: plugin.RoleSource, Channel: "c", Name: "in"})
			defer s.Close()

			// A source's runner ends the process after any error.
			for range runs {
				p, err := s.Process(t.Context())
				require.NoError(t, err)
				p.Kill(p.Invoke(t.Context(), "Read", new(pluginv1.ReadRequest), new(pluginv1.SourceBatch)))
			}

			synctest.Wait()
			require.Equal(t, c.failures, s.failures.Load(), name)
		})
	}
}
