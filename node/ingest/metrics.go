package ingest

import "github.com/prometheus/client_golang/prometheus"

// eventCounters count the events of producers and inbound webhooks, by result. Sources have counters of their own.
type eventCounters struct {
	accepted, duplicate, poisoned, rejected, unknown prometheus.Counter
}

func registerMetrics(reg prometheus.Registerer, producers *Admission) eventCounters {
	events := prometheus.NewCounterVec(prometheus.CounterOpts{
		Name: "penstock_node_ingest_events_total", Help: "Events of answered ingest requests, by result.",
	}, []string{"result"})
	reg.MustRegister(events,
		prometheus.NewGaugeFunc(prometheus.GaugeOpts{
			Name: "penstock_node_in_flight_requests", Help: "Running ingest requests.",
		}, func() float64 { requests, _ := producers.Load(); return float64(requests) }),
		prometheus.NewGaugeFunc(prometheus.GaugeOpts{
			Name: "penstock_node_in_flight_bytes", Help: "Size of the bodies of running ingest requests, as counted for limits.in_flight_bytes.",
		}, func() float64 { _, bytes := producers.Load(); return float64(bytes) }))
	return eventCounters{
		accepted:  events.WithLabelValues("accepted"),
		duplicate: events.WithLabelValues("duplicate"),
		poisoned:  events.WithLabelValues("poisoned"),
		rejected:  events.WithLabelValues("rejected"),
		unknown:   events.WithLabelValues("unknown"),
	}
}
