package source

import "github.com/prometheus/client_golang/prometheus"

var (
	eventsDesc = prometheus.NewDesc("penstock_source_events_total",
		"Events that a source has committed: accepted, duplicate, or poisoned (included in accepted). The same on every node.",
		[]string{"channel", "source", "result"}, nil)
	upDesc = prometheus.NewDesc("penstock_source_up",
		"1 while the source is running, 0 while it starts, waits or fails. Only its owner reports it.", []string{"channel", "source"}, nil)
	abandonedDesc = prometheus.NewDesc("penstock_source_cleanups_abandoned_total",
		"Removed sources for which this node could not delete upstream resources, such as a replication slot.", nil, nil)
)

// Describe implements prometheus.Collector.
func (s *Service) Describe(ch chan<- *prometheus.Desc) {
	for _, d := range []*prometheus.Desc{eventsDesc, upDesc, abandonedDesc} {
		ch <- d
	}
}

// Collect implements prometheus.Collector.
func (s *Service) Collect(ch chan<- prometheus.Metric) {
	count := func(d *prometheus.Desc, n uint64, labels ...string) {
		ch <- prometheus.MustNewConstMetric(d, prometheus.CounterValue, float64(n), labels...)
	}
	all := s.deps.Machine.Sources()

	s.mu.Lock()
	defer s.mu.Unlock()
	count(abandonedDesc, uint64(s.mu.abandoned))
	for _, x := range all {
		count(eventsDesc, x.Accepted, x.Channel, x.Name, "accepted")
		count(eventsDesc, x.Duplicates, x.Channel, x.Name, "duplicate")
		count(eventsDesc, x.Poisoned, x.Channel, x.Name, "poisoned")

		r := s.mu.runners[x.Index]
		if r == nil {
			continue
		}
		up := 0.0
		if r.health().State == stateRunning {
			up = 1
		}
		ch <- prometheus.MustNewConstMetric(upDesc, prometheus.GaugeValue, up, x.Channel, x.Name)
	}
}
