package api

import (
	"context"
	"encoding/json"
	"errors"
	"io"
	"log/slog"
	"net/http"
	"net/http/httptest"
	"runtime"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/stretchr/testify/require"
	"go.uber.org/goleak"

	"penstock/client/apitype"
	"penstock/dlq"
	"penstock/emit"
	"penstock/emit/factory"
	"penstock/event"
	"penstock/fsm"
	"penstock/internal/accesslog"
	"penstock/internal/delivery"
	"penstock/internal/limit/cores"
	"penstock/internal/secret"
	"penstock/internal/spec"
	"penstock/internal/testkit/bubble"
	"penstock/internal/vfs/memfs"
	"penstock/node/access"
	"penstock/node/audit"
	"penstock/node/diagnose"
	"penstock/node/dispatch/deadletter"
	"penstock/node/dispatch/job"
	"penstock/node/dispatch/owner"
	"penstock/node/dispatch/pending"
	"penstock/node/dispatch/routing"
	"penstock/node/explain"
	"penstock/node/history"
	"penstock/node/ingest"
	"penstock/node/ingest/source"
	"penstock/node/internal/testbed"
	"penstock/node/search"
	"penstock/node/storage/backup"
	"penstock/node/storage/logread"
	"penstock/node/storage/retention"
)

func TestMain(m *testing.M) { goleak.VerifyTestMain(m) }

// surface is an API over a bed. Its requests come from loopback unless they say otherwise.
type surface struct {
	*testbed.Bed
	t    testing.TB
	api  *API
	deps Deps

	duringReport func() // runs while the node writes its report for the findings
}

var errNotReady = errors.New("catching up")

// limits are the settings that a test can change.
type limits struct {
	ingest.Config
	Timeout time.Duration
}

func newSurface(t testing.TB, change ...func(*limits)) *surface {
	return surfaceOn(t, testbed.New(t), change...)
}

func surfaceOn(t testing.TB, b *testbed.Bed, change ...func(*limits)) *surface {
	cfg := limits{ingest.Config{Limits: event.Limits{}.WithDefaults(), InFlight: 100, InFlightBytes: 64 << 20}, 5 * time.Second}
	for _, c := range change {
		c(&cfg)
	}
	registry := prometheus.NewRegistry()
	open, err := access.Open(access.Config{})
	require.NoError(t, err)
	volume, err := dlq.Open("/dlq", dlq.Config{NodeID: "n1", FS: memfs.New()})
	require.NoError(t, err)
	t.Cleanup(func() { require.NoError(t, volume.Close()) })
	log := slog.New(slog.DiscardHandler)
	auditor := audit.New(b, b.Machine, 24*time.Hour, log)
	filters := routing.NewWorkers()
	deliveries := pending.New(pending.Deps{
		NodeID:   "n1",
		Name:     "n1",
		Machine:  b.Machine,
		Reader:   logread.New(b.Log, b.Machine, 1<<20),
		Cluster:  b,
		Control:  func(delivery.EmitterRef) *emit.Control { return nil },
		Current:  notRunning,
		SentUpTo: func(*fsm.EmitterInfo) (uint64, bool) { return 0, false },
		Outdated: func(*fsm.EmitterInfo) bool { return false },
		Logger:   log,
	})
	letters := deadletter.New(deadletter.Deps{NodeID: "n1", Pending: deliveries, Current: notRunning, Machine: b.Machine, Cluster: b, Audit: auditor, Filters: filters, Volume: volume, Logger: log})
	places, secrets := cores.New(runtime.GOMAXPROCS(0)), secret.NewStore(secret.Policy{Env: []string{"TEST_*"}})
	service := ingest.New(cfg.Config, ingest.Deps{
		MaxOpen: 1_000_000,
		Machine: b.Machine,
		Cluster: b,
		Log:     b.Log,
		Cores:   places,
		Secrets: secrets,
		Metrics: registry,
		Logger:  log,
	})
	reader := logread.New(b.Log, b.Machine, 1<<20)
	catalog := deadletter.NewCatalog(deadletter.CatalogDeps{Machine: b.Machine, Reader: reader, Cores: places})
	forecast := retention.NewForecast(b.Machine, b.Log, 1000)
	s := &surface{Bed: b, t: t, duringReport: func() {}}
	ready := func() error {
		s.duringReport()
		return nil
	}
	diagnosis := diagnose.New(diagnose.Deps{
		NodeID:   "n1",
		Name:     "n1",
		Cluster:  b,
		Machine:  b.Machine,
		Runners:  owner.New(owner.Deps{NodeID: "n1"}),
		Catalog:  catalog,
		Forecast: forecast,
		Cores:    places,
		Sources:  func(string) map[uint64]source.Health { return nil },
		Ready:    ready,
		Rings:    new(history.Rings),
		Backups:  func() backup.State { return backup.State{} },
		Reader:   reader,
		Filters:  filters,
		Webhooks: service,
	})
	registry.MustRegister(diagnosis)
	panics := prometheus.NewCounter(prometheus.CounterOpts{Name: "penstock_node_panics_total"})
	registry.MustRegister(panics)
	s.deps = Deps{
		Pending:       deliveries,
		Catalog:       catalog,
		Diagnosis:     diagnosis,
		AccessLog:     accesslog.New(log, registry),
		NodeID:        "n1",
		Access:        open,
		Audit:         auditor,
		DeadLetters:   letters,
		Volume:        volume,
		Backups:       fixedBackup{},
		Sources:       noSources{},
		Secrets:       secrets,
		Ingest:        service,
		Cores:         places,
		Cluster:       b,
		Machine:       b.Machine,
		Reader:        reader,
		Log:           b.Log,
		Explain:       explain.New(b.Machine, reader, deliveries, letters, time.Now),
		Jobs:          job.New(job.Deps{NodeID: "n1", Machine: b.Machine, Log: b.Log, Reader: logread.New(b.Log, b.Machine, 1<<20), Cluster: b, Filters: filters, Logger: log}),
		Search:        search.New(b.Machine, reader, filters),
		Alive:         filters.Check,
		Forecast:      forecast,
		CheckSettings: func(*spec.Channel) error { return nil },
		InDataDir:     factory.Deps{DataDir: "/data"}.InDataDir,
		Ready:         func() error { return errNotReady },
		Gatherer:      registry,
		Metrics:       registry,
		Panics:        panics,
		Logger:        slog.New(slog.DiscardHandler),
	}
	s.api = New(cfg.Timeout, s.deps)
	return s
}

// rewire replaces parts of the node, and undoes stubs. No request may be running.
func (s *surface) rewire(change func(*Deps)) {
	change(&s.deps)
	s.api.wire(s.deps)
}

// reserved returns the running requests of producers, and their reserved bytes.
func (s *surface) reserved() (requests int, bytes int64) { return s.deps.Ingest.Producers.Load() }

func (s *surface) requireNothingReserved() {
	s.t.Helper()
	requests, bytes := s.reserved()
	require.Zero(s.t, requests)
	require.Zero(s.t, bytes)
}

// stub replaces the handler of a route.
func (s *surface) stub(pattern string, h http.HandlerFunc) {
	routes := s.api.routes
	routes[slices.IndexFunc(routes, func(r route) bool { return r.pattern == pattern })].handle.serve = h
	s.api.mux = s.api.newMux(routes)
}

func orders() spec.Channel {
	return spec.Channel{Name: "orders", Semantics: spec.AtLeastOnce, Order: spec.OrderNone, Retention: spec.Retention{Keep: spec.Duration(time.Hour)}}
}

func hook(name string) spec.Emitter {
	return spec.Emitter{Name: name, Kind: spec.KindWebhook, Webhook: &spec.Webhook{URL: "http://127.0.0.1:1/"}}
}

type response struct {
	t      testing.TB
	code   int
	header http.Header
	body   string
}

// call makes one request, and requires a response that the OpenAPI document allows. headers are "Name: value".
func (s *surface) call(method, path, body string, headers ...string) response {
	s.t.Helper()
	r := httptest.NewRequest(method, path, strings.NewReader(body))
	r.RemoteAddr, r.Host = "127.0.0.1:5555", "localhost:7070"
	for _, h := range headers {
		name, value, _ := strings.Cut(h, ": ")
		if name == "RemoteAddr" {
			r.RemoteAddr = value
			continue
		}
		if name == "Host" {
			r.Host = value
			continue
		}
		r.Header.Set(name, value)
	}
	w := httptest.NewRecorder()
	s.api.ServeHTTP(w, r)
	a := response{t: s.t, code: w.Code, header: w.Header(), body: w.Body.String()}
	if _, pattern := s.api.mux.Handler(r); method != http.MethodHead {
		a.requireDocumented(pattern)
	}
	return a
}

func (s *surface) get(path string) response { s.t.Helper(); return s.call("GET", path, "") }

const batchType = "Content-Type: application/cloudevents-batch+json"

// batch is a CloudEvents batch of events with these ids.
func batch(ids ...string) string {
	var all []string
	for _, id := range ids {
		id, data, _ := strings.Cut(id, "=")
		all = append(all, `{"specversion":"1.0","id":"`+id+`","source":"/s","type":"t","data":"`+data+`"}`)
	}
	return "[" + strings.Join(all, ",") + "]"
}

func (a response) ok(into any) response {
	a.t.Helper()
	require.Contains(a.t, []int{200, 201}, a.code, a.body)
	if into != nil {
		require.NoError(a.t, json.Unmarshal([]byte(a.body), into), a.body)
	}
	return a
}

// problem checks the status, the kind, and the format common to all problems.
func (a response) problem(status int, kind string) problem {
	a.t.Helper()
	require.Equal(a.t, status, a.code, a.body)
	require.Equal(a.t, "application/problem+json", a.header.Get("Content-Type"), a.body)
	var p problem
	d := json.NewDecoder(strings.NewReader(a.body))
	d.DisallowUnknownFields()
	require.NoError(a.t, d.Decode(&p), a.body)
	require.Equal(a.t, apitype.ProblemPrefix+kind, p.Type, a.body)
	require.Equal(a.t, status, p.Status)
	require.NotEmpty(a.t, p.Title)
	if status == 429 || status == 503 {
		require.NotEmpty(a.t, a.header.Get("Retry-After"), "P8: status %d needs Retry-After", status)
		require.Positive(a.t, p.RetryAfterSeconds)
	}
	return p
}

// serve runs the surface behind an HTTP server on the test's network.
func (s *surface) serve() *httptest.Server { return bubble.Server(s.t, s.api) }

func responseOf(t testing.TB, resp *http.Response, err error) response {
	t.Helper()
	require.NoError(t, err)
	defer resp.Body.Close()
	b, err := io.ReadAll(resp.Body)
	require.NoError(t, err)
	return response{t: t, code: resp.StatusCode, header: resp.Header, body: string(b)}
}

type noSources struct{}

func (noSources) Status(context.Context, string, bool) []apitype.Source { return nil }

// notRunning stands for the runners of a node that runs no emitter.
func notRunning(context.Context, delivery.EmitterRef) (*emit.Control, error) {
	return nil, errors.New("the emitter is not running on n1")
}
