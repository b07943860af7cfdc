package telemetry

import (
	"context"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"penstock/fsm"
	"penstock/internal/delivery"
)

var pendingAgeDesc = prometheus.NewDesc("penstock_emit_oldest_pending_seconds",
	"Age of the oldest pending event, up to a minute too high; 0 if there is none. Every node reports it. For a queue or a running emitter with a delay, only its owner does, and leased or delayed events do not count.",
	[]string{"channel", "emitter"}, nil)

// pendingAge reads the replicated state, so it also covers an emitter that is paused or has no owner.
type pendingAge struct {
	machine   *fsm.Machine
	now       func() time.Time // the cluster's time
	oldestDue OldestDue
}

// OldestDue returns since when the oldest due event of an emitter has waited. It returns zero if there is none, or if
// another node runs the emitter.
type OldestDue func(context.Context, delivery.EmitterRef) time.Time

// Describe implements prometheus.Collector.
func (p pendingAge) Describe(ch chan<- *prometheus.Desc) { ch <- pendingAgeDesc }

// Collect implements prometheus.Collector.
func (p pendingAge) Collect(ch chan<- prometheus.Metric) {
	ctx, cancel := context.WithTimeout(context.Background(), time.Second)
	defer cancel()

	now := p.now()
	for _, e := range p.machine.Emitters() {
		var age time.Duration
		if oldest := p.oldest(ctx, &e); !oldest.IsZero() {
			age = max(0, now.Sub(oldest))
		}
		ch <- prometheus.MustNewConstMetric(pendingAgeDesc, prometheus.GaugeValue, age.Seconds(), e.Channel, e.Emitter)
	}
}

func (p pendingAge) oldest(ctx context.Context, e *fsm.EmitterInfo) time.Time {
	stamp, ok := p.machine.OldestPending(e.EmitterRef)
	switch {
	case !ok:
		return time.Time{}
	case e.Spec.MayHaveDelayed() && e.Owner != "" && (!e.Paused || e.Spec.Queue != nil):
		// Only the running emitter knows which events are delayed.
		return p.oldestDue(ctx, e.EmitterRef)
	}
	return e.Spec.EstimateDue(time.Unix(0, stamp), p.now())
}
