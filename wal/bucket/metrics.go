package bucket

import (
	"cmp"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/promauto"
)

const (
	methodPut    = "put"
	methodGet    = "get"
	methodList   = "list"
	methodDelete = "delete"
)

// The list prices of S3 Standard in us-east-1, in dollars. DELETE is free.
var requestPrice = map[string]float64{methodPut: 5e-6, methodList: 5e-6, methodGet: 0.4e-6}

const (
	bytePrice = 0.023 / (1 << 30) // for a month
	month     = 30 * 24 * time.Hour
	// The estimate covers the current period and the previous one.
	costPeriod = 30 * time.Minute
)

// Metrics are the metrics penstock_bucket_*.
type Metrics struct {
	requests, failures, bytes *prometheus.CounterVec
	seconds                   *prometheus.HistogramVec
	active, epoch             prometheus.Gauge
	stored                    atomic.Int64

	mu                sync.Mutex
	newest            time.Time
	previous, current spending
}

type spending struct {
	since   time.Time
	dollars float64
}

// NewMetrics registers the metrics, unless r is nil.
func NewMetrics(r prometheus.Registerer) *Metrics {
	const prefix = "penstock_bucket_"
	with := promauto.With(r)
	now := time.Now()

	counter := func(name, help string) *prometheus.CounterVec {
		return with.NewCounterVec(prometheus.CounterOpts{Name: prefix + name, Help: help}, []string{"method", "kind"})
	}
	gauge := func(name, help string) prometheus.GaugeOpts {
		return prometheus.GaugeOpts{Name: prefix + name, Help: help}
	}

	m := &Metrics{
		requests: counter("requests_total", "Requests to the bucket, by method and kind of object. Each retry counts."),
		failures: counter("failed_requests_total", "Requests that failed or timed out, and were retried."),
		bytes:    counter("bytes_total", "Bytes of objects sent and received."),
		seconds: with.NewHistogramVec(prometheus.HistogramOpts{
			Name:    prefix + "request_seconds",
			Help:    "Duration of one request.",
			Buckets: prometheus.ExponentialBuckets(0.005, 2, 12),
		}, []string{"method", "kind"}),
		active:   with.NewGauge(gauge("active", "1 on the active node, 0 on a standby.")),
		epoch:    with.NewGauge(gauge("epoch", "The active node's epoch. It rises with each take-over.")),
		newest:   now,
		previous: spending{since: now},
		current:  spending{since: now},
	}

	with.NewGaugeFunc(gauge("stored_bytes", "Size of all objects, as of the last time this node deleted old ones."), func() float64 { return float64(m.stored.Load()) })
	with.NewGaugeFunc(gauge("newest_object_age_seconds", "Time since this node wrote the head or a log object, or saw a new head."), m.newestAge)
	with.NewGaugeFunc(gauge("estimated_monthly_dollars", "Cost of 30 days like the last hour, at the prices of S3 Standard."), m.monthlyDollars)
	return m
}

// request records the size, duration and cost of one request to the bucket.
func (m *Metrics) request(method, key string, bytes int, took time.Duration, failed bool) {
	kind, _, _ := strings.Cut(cmp.Or(key, "all"), "/")
	m.requests.WithLabelValues(method, kind).Inc()
	m.bytes.WithLabelValues(method, kind).Add(float64(bytes))
	m.seconds.WithLabelValues(method, kind).Observe(took.Seconds())

	// Look the counter up even on success, so that it is exported from zero.
	failures := m.failures.WithLabelValues(method, kind)
	if failed {
		failures.Inc()
	}

	m.mu.Lock()
	defer m.mu.Unlock()
	if time.Since(m.current.since) >= costPeriod {
		m.previous, m.current = m.current, spending{since: time.Now()}
	}
	m.current.dollars += requestPrice[method]
}

func (m *Metrics) sawNewObject(epoch uint64) {
	m.epoch.Set(float64(epoch))

	m.mu.Lock()
	defer m.mu.Unlock()
	m.newest = time.Now()
}

func (m *Metrics) newestAge() float64 {
	m.mu.Lock()
	defer m.mu.Unlock()
	return time.Since(m.newest).Seconds()
}

func (m *Metrics) monthlyDollars() float64 {
	m.mu.Lock()
	defer m.mu.Unlock()

	// Average over at least a minute, so that the requests at startup don't dominate.
	observed := max(time.Since(m.previous.since), time.Minute)
	return (m.previous.dollars+m.current.dollars)*float64(month)/float64(observed) + float64(m.stored.Load())*bytePrice
}
