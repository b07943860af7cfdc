package emit

import (
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"maps"
	"net/http"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"google.golang.org/grpc"
	"google.golang.org/grpc/connectivity"
	health "google.golang.org/grpc/health/grpc_health_v1"

	"penstock/emit/pluginsink"
	"penstock/internal/calendar"
	"penstock/internal/delivery"
	"penstock/internal/pluginhost"
	"penstock/internal/spec"
	"penstock/internal/testkit/bubble"
	"penstock/internal/testkit/systems"
	"penstock/plugin"
	"penstock/plugin/pluginv1"
)

// passingFailure is one way in which a destination can fail for a while. One of its fields is set.
type passingFailure struct {
	webhook http.HandlerFunc
	plugin  pluginFailure
}

// pluginFailure returns the result for each event of an attempt, or an error for the whole call. exit ends the plugin.
type pluginFailure func(ctx context.Context, exit context.CancelCauseFunc) (*plugin.Result, error)

func passingFailures() map[string]passingFailure {
	errDown := errors.New("the database is down")
	all := map[string]passingFailure{
		"webhook hangs":       {webhook: func(_ http.ResponseWriter, r *http.Request) { <-r.Context().Done() }},
		"webhook disconnects": {webhook: func(http.ResponseWriter, *http.Request) { panic(http.ErrAbortHandler) }},
		"plugin fails the call": {plugin: func(context.Context, context.CancelCauseFunc) (*plugin.Result, error) {
			return nil, errDown
		}},
		"plugin fails each event": {plugin: func(context.Context, context.CancelCauseFunc) (*plugin.Result, error) {
			return plugin.Failed(plugin.ClassTransient, errDown), nil
		}},
		"plugin cannot sign in": {plugin: func(context.Context, context.CancelCauseFunc) (*plugin.Result, error) {
			return plugin.Failed(plugin.ClassAuth, errDown), nil
		}},
		"plugin hangs": {plugin: func(ctx context.Context, _ context.CancelCauseFunc) (*plugin.Result, error) {
			<-ctx.Done()
			return nil, ctx.Err()
		}},
		"plugin crashes": {plugin: func(_ context.Context, exit context.CancelCauseFunc) (*plugin.Result, error) {
			exit(errDown)
			return nil, errDown
		}},
	}

	for _, status := range []int{302, 307, 401, 403, 404, 405, 408, 423, 425, 429, 500, 503} {
		all[fmt.Sprint(status)] = passingFailure{webhook: func(w http.ResponseWriter, _ *http.Request) { w.WriteHeader(status) }}
	}
	for _, status := range []int{403, 409, 429} {
		all[fmt.Sprint(status, " with Retry-After")] = passingFailure{webhook: func(w http.ResponseWriter, _ *http.Request) {
			w.Header().Set("Retry-After", "30")
			w.WriteHeader(status)
		}}
	}
	return all
}

func TestOutagesHealWithDefaultSettings(t *testing.T) {
	requireOutagesHeal(t, time.Minute, passingFailures())
	requireOutagesHeal(t, time.Hour, passingFailures())
}

func TestOutagesOfTwoDaysHealWithDefaultSettings(t *testing.T) {
	systems.Only(t)

	// The whole table takes minutes, so only "make soak" runs it. The shorter outages always have every row.
	failures := passingFailures()
	if !systems.Full() {
		sample := []string{"401", "503", "plugin crashes"}
		maps.DeleteFunc(failures, func(name string, _ passingFailure) bool { return !slices.Contains(sample, name) })
		require.Len(t, failures, len(sample))
	}
	requireOutagesHeal(t, 48*time.Hour, failures)
}

func requireOutagesHeal(t *testing.T, outage time.Duration, failures map[string]passingFailure) {
	// A busy emitter has enough failures to open both breakers.
	traffic := map[string]int{"quiet": 1, "busy": 120}

	for name, failure := range failures {
		for _, order := range []spec.Order{spec.OrderNone, spec.OrderKey} {
			for load, events := range traffic {
				bubble.Run(t, fmt.Sprintf("%s/%s/order %s/%s", outage, name, order, load), func(t *testing.T) {
					w := newHarness(t)
					w.forgetful = true
					cfg, s := failure.emitterWithDefaults(t, order, time.Now().Add(outage))
					defer stopCleanly(t, w.startWith(cfg, s))

					for i := range events {
						require.Zero(t, w.countOutcomes(delivery.Delivered), "the destination is down")
						w.addEventWithKey(uint64(1 + i%40))
						time.Sleep(outage / time.Duration(events))
					}

					// Allow for the longest backoff and the longest pause between probes.
					time.Sleep(7 * time.Minute)
					require.Equal(t, events, w.countOutcomes(delivery.Delivered))
				})
			}
		}
	}
}

// emitterWithDefaults returns an emitter whose spec names only its destination, which fails until the given time.
func (f passingFailure) emitterWithDefaults(t *testing.T, order spec.Order, until time.Time) (Config, Sink) {
	e := spec.Emitter{Kind: spec.KindPlugin, Plugin: &spec.Plugin{Name: "db"}}
	if f.webhook != nil {
		server := bubble.Server(t, http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			_, _ = io.Copy(io.Discard, r.Body)
			if time.Now().Before(until) {
				f.webhook(w, r)
			}
		}))
		e = spec.Emitter{Kind: spec.KindWebhook, Webhook: &spec.Webhook{URL: server.URL}}
	}

	channel := spec.Channel{Semantics: spec.AtLeastOnce, Order: order, Emitters: []spec.Emitter{e}}
	channel.ApplyDefaults()
	cfg := config()
	cfg.Order = order
	cfg.Emitter = channel.Emitters[0]
	if f.webhook != nil {
		return cfg, webhookSink(t, cfg)
	}

	host := pluginhost.New(pluginhost.Config{
		Logger: slog.New(slog.DiscardHandler),
		StandIn: func(life context.Context, exit context.CancelCauseFunc) pluginhost.Conn {
			return &failingPlugin{life: life, exit: exit, fail: f.plugin, until: until}
		},
	})
	s := pluginsink.New(host, pluginsink.Config{
		Emitter:      cfg.Emitter,
		Instance:     &plugin.Instance{Role: plugin.RoleSink},
		Channel:      func() spec.Channel { return channel },
		SettledBelow: func() uint64 { return 0 },
		Marks:        func() pluginsink.Marks { return plainMarks{} },
		MaySend:      func() bool { return true },
		Calendar:     func() calendar.Calendar { return calendar.Calendar{} },
	})
	t.Cleanup(func() { require.NoError(t, s.Close()) })
	return cfg, s
}

// failingPlugin stands in for the process of a sink, which could not run in virtual time.
type failingPlugin struct {
	life  context.Context
	exit  context.CancelCauseFunc
	fail  pluginFailure
	until time.Time
}

func (*failingPlugin) GetState() connectivity.State { return connectivity.Ready }

func (p *failingPlugin) Invoke(ctx context.Context, method string, request, response any, _ ...grpc.CallOption) (err error) {
	if strings.HasSuffix(method, "/Shutdown") {
		p.exit(errors.New("it has exited"))
	}
	if p.life.Err() != nil {
		return context.Cause(p.life)
	}

	switch response := response.(type) {
	case *health.HealthCheckResponse:
		response.Status = health.HealthCheckResponse_SERVING
	case *plugin.Description:
		response.Exactness = plugin.ExactnessTransaction
		response.JoinsBatches = true
	case *pluginv1.DeliverResponse:
		result := plugin.Delivered()
		if time.Now().Before(p.until) {
			result, err = p.fail(ctx, p.exit)
		}
		for range request.(*plugin.SinkBatch).Deliveries {
			response.Results = append(response.Results, result)
		}
	}
	return err
}

// plainMarks are those of a channel without timelines.
type plainMarks struct{}

func (plainMarks) Of(seq uint64) uint64 { return seq }
