package audit

import (
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"penstock/fsm"
)

// metrics reads the open intents at each scrape.
type metrics struct {
	machine *fsm.Machine
	now     func() time.Time
}

var (
	openDesc   = prometheus.NewDesc("penstock_audit_open_intents", "Operators' actions without a recorded result.", nil, nil)
	oldestDesc = prometheus.NewDesc("penstock_audit_oldest_open_seconds", "Age of the oldest audited action without a recorded result; 0 if there is none.", nil, nil)
)

// NewMetrics returns the collector for the audit trail. now is the cluster's clock.
func NewMetrics(m *fsm.Machine, now func() time.Time) prometheus.Collector {
	return &metrics{machine: m, now: now}
}

// Describe implements prometheus.Collector.
func (c *metrics) Describe(ch chan<- *prometheus.Desc) {
	ch <- openDesc
	ch <- oldestDesc
}

// Collect implements prometheus.Collector.
func (c *metrics) Collect(ch chan<- prometheus.Metric) {
	n, oldest := c.machine.OpenIntents()
	age := 0.0
	if oldest > 0 {
		age = max(0, c.now().Sub(time.Unix(0, oldest)).Seconds())
	}
	ch <- prometheus.MustNewConstMetric(openDesc, prometheus.GaugeValue, float64(n))
	ch <- prometheus.MustNewConstMetric(oldestDesc, prometheus.GaugeValue, age)
}
