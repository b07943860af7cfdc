package offsets

import (
	"errors"
	"sync/atomic"
	"time"

	"github.com/prometheus/client_golang/prometheus"
)

type metrics struct {
	writes   prometheus.Counter
	conflict prometheus.Gauge
	since    atomic.Pointer[time.Time] // the start of the first round that has not succeeded
}

func newMetrics(r prometheus.Registerer) *metrics {
	m := &metrics{
		writes: prometheus.NewCounter(prometheus.CounterOpts{
			Name: "penstock_offsets_writes_total",
			Help: "Writes that the offsets table has accepted, or rejected by their condition.",
		}),
		conflict: prometheus.NewGauge(prometheus.GaugeOpts{
			Name: "penstock_offsets_conflict",
			Help: "1 if this leader has stopped publishing, because the offsets table holds another history.",
		}),
	}

	r.MustRegister(m.writes, m.conflict, prometheus.NewGaugeFunc(prometheus.GaugeOpts{
		Name: "penstock_offsets_lag_seconds",
		Help: "How long this leader has been trying to bring the offsets table up to date.",
	}, m.lag))
	return m
}

func (m *metrics) lag() float64 {
	if since := m.since.Load(); since != nil {
		return time.Since(*since).Seconds()
	}
	return 0
}

func (m *metrics) begin() { m.since.CompareAndSwap(nil, new(time.Now())) }

func (m *metrics) end(err error) {
	if err == nil {
		m.since.Store(nil)
	}
	if errors.Is(err, errConflict) {
		m.conflict.Set(1)
	} else {
		m.conflict.Set(0)
	}
}
