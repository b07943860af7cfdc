package telemetry

import (
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"penstock/fsm"
)

var pendingAgeDesc = prometheus.NewDesc("penstock_emit_oldest_pending_seconds",
	"Age of the oldest pending event, up to a minute too high; 0 if there is none. Every node reports it.",
	[]string{"channel", "emitter"}, nil)

// pendingAge reads the replicated state, so it also covers an emitter that is paused or has no owner.
type pendingAge struct {
	machine *fsm.Machine
	now     func() time.Time // the cluster's time
}

// Describe implements prometheus.Collector.
func (p pendingAge) Describe(ch chan<- *prometheus.Desc) { ch <- pendingAgeDesc }

// Collect implements prometheus.Collector.
func (p pendingAge) Collect(ch chan<- prometheus.Metric) {
	now := p.now()
	for _, e := range p.machine.Emitters() {
		var age time.Duration
		if stamp, ok := p.machine.OldestPending(e.EmitterRef); ok {
			age = max(0, now.Sub(time.Unix(0, stamp)))
		}
		ch <- prometheus.MustNewConstMetric(pendingAgeDesc, prometheus.GaugeValue, age.Seconds(), e.Channel, e.Emitter)
	}
}
