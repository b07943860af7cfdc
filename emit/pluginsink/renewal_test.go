package pluginsink

import (
	"context"
	"errors"
	"io/fs"
	"log/slog"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
	"google.golang.org/grpc"
	"google.golang.org/grpc/connectivity"
	health "google.golang.org/grpc/health/grpc_health_v1"
	"google.golang.org/protobuf/proto"

	"penstock/emit/sink"
	"penstock/internal/calendar"
	"penstock/internal/loop"
	"penstock/internal/pluginhost"
	"penstock/internal/spec"
	"penstock/plugin"
	"penstock/plugin/pluginv1"
)

// renewalRig is a sink in virtual time whose plugin has two secrets, the files cert and key. Every attempt succeeds.
type renewalRig struct {
	*Sink
	t *testing.T

	mu          sync.Mutex
	files       map[string]string
	attemptTime time.Duration
	onStop      func()   // called when a process is asked to stop
	opened      []string // the configuration of each process that has had an attempt
}

func withRenewalRig(t *testing.T, test func(*renewalRig)) {
	synctest.Test(t, func(t *testing.T) {
		r := &renewalRig{t: t, files: map[string]string{"cert": "1", "key": "1"}, onStop: func() {}}
		channel := spec.Channel{Order: spec.OrderNone, Emitters: []spec.Emitter{{
			Kind:   spec.KindPlugin,
			Plugin: &spec.Plugin{Name: "test", Config: spec.RawJSON(`{"pair":"${file:cert}+${file:key}"}`)},
		}}}
		channel.ApplyDefaults()

		host := pluginhost.New(pluginhost.Config{
			Secrets: r,
			Logger:  slog.New(slog.DiscardHandler),
			StandIn: func(life context.Context, exit context.CancelCauseFunc) pluginhost.Conn {
				return renewedPlugin{r, life, exit}
			},
		})
		r.Sink = New(host, Config{
			Emitter:      channel.Emitters[0],
			Instance:     &plugin.Instance{Role: plugin.RoleSink},
			Channel:      func() spec.Channel { return channel },
			SettledBelow: func() uint64 { return 0 },
			Marks:        func() Marks { return testMarks },
			MaySend:      func() bool { return true },
			Calendar:     func() calendar.Calendar { return calendar.Calendar{} },
		})
		defer r.Close()

		r.deliverOne()
		test(r)
	})
}

// Read implements pluginhost.Secrets.
func (r *renewalRig) Read(_ context.Context, ref string) (string, error) {
	r.mu.Lock()
	defer r.mu.Unlock()

	value, exists := r.files[strings.TrimSuffix(strings.TrimPrefix(ref, "${file:"), "}")]
	if !exists {
		return "", fs.ErrNotExist
	}
	return value, nil
}

func (r *renewalRig) change(f func()) {
	r.mu.Lock()
	defer r.mu.Unlock()
	f()
}

func (r *renewalRig) write(file, value string) { r.change(func() { r.files[file] = value }) }

func (r *renewalRig) deliverOne() {
	result := r.Deliver(r.t.Context(), &sink.Batch{ID: "b", First: 1, Last: 1, Deliveries: []sink.Delivery{{Seq: 1}}})
	if !result.OK {
		r.t.Errorf("an attempt has failed: %s", result.Reason)
	}
}

// deliverFor makes one attempt after the other for some time.
func (r *renewalRig) deliverFor(d time.Duration) {
	for end := time.Now().Add(d); time.Now().Before(end); time.Sleep(100 * time.Millisecond) {
		r.deliverOne()
	}
}

func (r *renewalRig) requireOpened(pairs ...string) {
	r.t.Helper()
	var want []string
	for _, pair := range pairs {
		want = append(want, `{"pair":"`+pair+`"}`)
	}
	r.change(func() { require.Equal(r.t, want, r.opened) })
}

// renewedPlugin is one process of a renewalRig.
type renewedPlugin struct {
	rig  *renewalRig
	life context.Context
	exit context.CancelCauseFunc
}

func (renewedPlugin) GetState() connectivity.State { return connectivity.Ready }

func (p renewedPlugin) Invoke(_ context.Context, method string, request, response any, _ ...grpc.CallOption) error {
	r := p.rig
	switch method {
	case health.Health_Check_FullMethodName:
		response.(*health.HealthCheckResponse).Status = health.HealthCheckResponse_SERVING
	case pluginv1.Connector_Describe_FullMethodName:
		proto.Merge(response.(proto.Message), &plugin.Description{Version: "1", Exactness: plugin.ExactnessNone})
	case pluginv1.Sink_Open_FullMethodName:
		r.change(func() { r.opened = append(r.opened, string(request.(*plugin.Instance).Config)) })
	case pluginv1.Sink_Deliver_FullMethodName:
		var takes time.Duration
		r.change(func() { takes = r.attemptTime })
		loop.Sleep(p.life, takes)
		response.(*pluginv1.DeliverResponse).Results = []*plugin.Result{{Status: plugin.StatusDelivered}}
	case "/plugin.GRPCController/Shutdown":
		r.change(func() { r.onStop() })
		p.exit(errors.New("it has exited"))
	}
	return context.Cause(p.life)
}

func TestAWorkingSinkGetsARenewedCertificateOnlyTogetherWithItsKey(t *testing.T) {
	// Whenever the first file is written, a check may or may not fall between the two.
	for offset := range 10 {
		withRenewalRig(t, func(r *renewalRig) {
			r.deliverFor(time.Duration(offset) * time.Second)

			r.write("cert", "2")
			r.deliverFor(4 * time.Second)
			r.write("key", "2")
			r.deliverFor(11 * time.Second)

			r.requireOpened("1+1", "2+2")
		})
	}
}

func TestARestartForNewSecretsFailsNoAttempt(t *testing.T) {
	withRenewalRig(t, func(r *renewalRig) {
		r.change(func() { r.attemptTime = 3 * time.Second })
		r.write("key", "2")

		// The attempts overlap, so the plugin is never idle by itself.
		var senders sync.WaitGroup
		for range 4 {
			senders.Go(func() { r.deliverFor(time.Minute) })
			time.Sleep(700 * time.Millisecond)
		}
		senders.Wait()

		r.requireOpened("1+1", "1+2")
	})
}

func TestAMissingOrEmptySecretStopsNoWorkingSink(t *testing.T) {
	withRenewalRig(t, func(r *renewalRig) {
		r.write("cert", "2")
		r.write("key", "")
		r.deliverFor(time.Minute)
		r.change(func() { delete(r.files, "key") })
		r.deliverFor(time.Minute)
		r.requireOpened("1+1")

		// The file disappears again between the last check and the next start.
		r.change(func() { r.onStop = func() { delete(r.files, "key") } })
		r.write("key", "2")
		r.deliverFor(time.Minute)
		r.requireOpened("1+1", "2+2")
	})
}
