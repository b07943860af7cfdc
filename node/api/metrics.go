package api

import (
	"net/http"
	"strconv"
	"sync"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"penstock/fsm"
	"penstock/internal/limit/cores"
	"penstock/internal/limit/unauthenticated"
	"penstock/node/diagnose"
)

// metrics are the API's metrics. Labels come from the route table, status codes and the channels' specs,
// never from a request.
type metrics struct {
	requests   *prometheus.CounterVec
	seconds    *prometheus.HistogramVec
	rejections *rejections
	series     sync.Map // responseSeries by responseKey, because a lookup by labels costs several times as much
}

type responseKey struct {
	route  string
	status int
}

type responseSeries struct {
	requests prometheus.Counter
	seconds  prometheus.Observer
}

func (m *metrics) responded(route string, status int, took time.Duration) {
	found, ok := m.series.Load(responseKey{route, status})
	if !ok {
		found = responseSeries{m.requests.WithLabelValues(route, strconv.Itoa(status)), m.seconds.WithLabelValues(route)}
		m.series.Store(responseKey{route, status}, found)
	}

	s := found.(responseSeries)
	s.requests.Inc()
	s.seconds.Observe(took.Seconds())
}

func newMetrics(reg prometheus.Registerer, cpus *cores.Cores, machine *fsm.Machine) *metrics {
	m := &metrics{
		requests: prometheus.NewCounterVec(prometheus.CounterOpts{
			Name: "penstock_node_requests_total",
			Help: "HTTP requests by route and status code.",
		}, []string{"route", "code"}),
		seconds: prometheus.NewHistogramVec(prometheus.HistogramOpts{
			Name:    "penstock_node_request_seconds",
			Help:    "Time to respond to an HTTP request, by route.",
			Buckets: prometheus.ExponentialBuckets(0.0005, 2.5, 12),
		}, []string{"route"}),
	}
	m.rejections = newRejections(func(channel string) bool { _, ok := machine.Channel(channel); return ok })

	reg.MustRegister(m.requests, m.seconds, m.rejections,
		prometheus.NewGaugeFunc(prometheus.GaugeOpts{
			Name: "penstock_node_computing_requests",
			Help: "Heavy requests that use a core now. Further ones wait for their turn.",
		}, func() float64 { return float64(cpus.Busy()) }))
	return m
}

// metricsAPI serves the node's metrics.
type metricsAPI struct {
	*backend
	diagnosis *diagnose.Service
	gatherer  prometheus.Gatherer
	public    bool // no token is required
}

// withFindings brings the metrics of the findings up to date before a scrape.
func (a metricsAPI) withFindings(scrape http.HandlerFunc) http.HandlerFunc {
	return func(w http.ResponseWriter, r *http.Request) {
		if prob := readProblemOrNil(a.diagnosis.UpdateMetrics(r.Context())); prob != nil {
			prob.write(w)
			return
		}
		scrape(w, r)
	}
}

// scrapePrice is the CPU time that an unauthenticated caller pays for reading the metrics.
const scrapePrice = 10 * time.Millisecond

// paidScrape charges unauthenticated callers for the metrics, which auth.open_metrics lets them read.
func paidScrape(next http.HandlerFunc) http.HandlerFunc {
	return func(w http.ResponseWriter, r *http.Request) {
		if err := unauthenticated.Spend(r.Context(), scrapePrice); err != nil {
			busy(err).write(w)
			return
		}
		next(w, r)
	}
}
