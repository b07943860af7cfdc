package ingest

import (
	"github.com/prometheus/client_golang/prometheus"

	"penstock/fsm/command"
)

// eventCounters count the events of producers and inbound webhooks, by result. Sources have counters of their own.
type eventCounters struct {
	accepted, duplicate, poisoned, rejected, unknown prometheus.Counter
}

// unreadRequest is the number of events for which a request counts if it is rejected before its events are known.
const unreadRequest = 1

// count adds the events of a request that has ended with result or err.
func (c *eventCounters) count(events int, result *command.RequestResult, err error) {
	switch {
	case err == nil:
		c.accepted.Add(float64(result.Accepted))
		c.duplicate.Add(float64(result.Duplicates))
		c.poisoned.Add(float64(result.Poisoned))
	case MayBeCommitted(err):
		c.unknown.Add(float64(events))
	default:
		c.countRejected(events)
	}
}

func (c *eventCounters) countRejected(events int) { c.rejected.Add(float64(events)) }

func registerMetrics(reg prometheus.Registerer, admissions ...*Admission) eventCounters {
	load := func() (requests int, bytes int64) {
		for _, a := range admissions {
			ownRequests, ownBytes := a.Load()
			requests += ownRequests
			bytes += ownBytes
		}
		return requests, bytes
	}

	events := prometheus.NewCounterVec(prometheus.CounterOpts{
		Name: "penstock_node_ingest_events_total",
		Help: "Events of completed ingest requests, by result.",
	}, []string{"result"})
	reg.MustRegister(events,
		prometheus.NewGaugeFunc(prometheus.GaugeOpts{
			Name: "penstock_node_in_flight_requests",
			Help: "Running ingest requests, with inbound webhooks and large uploads to the SQS port.",
		}, func() float64 { requests, _ := load(); return float64(requests) }),
		prometheus.NewGaugeFunc(prometheus.GaugeOpts{
			Name: "penstock_node_in_flight_bytes",
			Help: "Size of the bodies of running ingest requests, with inbound webhooks and large uploads to the SQS port.",
		}, func() float64 { _, bytes := load(); return float64(bytes) }))

	return eventCounters{
		accepted:  events.WithLabelValues("accepted"),
		duplicate: events.WithLabelValues("duplicate"),
		poisoned:  events.WithLabelValues("poisoned"),
		rejected:  events.WithLabelValues("rejected"),
		unknown:   events.WithLabelValues("unknown"),
	}
}
