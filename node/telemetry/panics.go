package telemetry

import "github.com/prometheus/client_golang/prometheus"

// Panics returns a new counter for the panics that request handlers and sinks recover from.
func Panics() prometheus.Counter {
	return prometheus.NewCounter(prometheus.CounterOpts{
		Name: "penstock_node_panics_total",
		Help: "Panics in request handlers and delivery attempts; any value above 0 is a bug.",
	})
}
