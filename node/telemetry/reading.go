package telemetry

import (
	"github.com/prometheus/client_golang/prometheus"
	dto "github.com/prometheus/client_model/go"
)

// activeCollector is a collector with series for each channel or emitter, that can skip the idle ones.
type activeCollector interface {
	// CollectActive is Collect for a node's check of itself. It may leave out any series that no finding needs.
	CollectActive(chan<- prometheus.Metric)
}

// Reading returns a function that finds a metric by its full name, for a node's check of itself. It runs only the
// collectors of the metrics that are asked for, each once. It leaves out counters at 0 and idle channels, but merges
// nothing. The function returns nil for a metric without series, and is not safe for concurrent use.
func (r *Registry) Reading() func(name string) *dto.MetricFamily {
	read := map[*prometheus.Registry][]*dto.MetricFamily{}
	return func(name string) *dto.MetricFamily {
		r.mu.Lock()
		source := r.sources[name]
		r.mu.Unlock()
		if source == nil {
			return nil
		}

		if _, ok := read[source]; !ok {
			// Gather still returns the other metrics if one of them fails.
			read[source], _ = source.Gather()
		}
		for _, family := range read[source] {
			if family.GetName() == name {
				return family
			}
		}
		return nil
	}
}

// withoutIdle is a collector as Reading sees it.
type withoutIdle struct{ prometheus.Collector }

// Collect implements prometheus.Collector.
func (c withoutIdle) Collect(out chan<- prometheus.Metric) {
	if active, ok := c.Collector.(activeCollector); ok {
		active.CollectActive(out)
		return
	}

	forEachMetric(c.Collector, func(metric prometheus.Metric) {
		var m dto.Metric
		if metric.Write(&m) != nil || m.Counter == nil || m.Counter.GetValue() != 0 {
			out <- metric
		}
	})
}
