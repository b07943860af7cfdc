package diagnose

import (
	"context"

	"github.com/prometheus/client_golang/prometheus"

	"penstock/client/apitype"
)

var (
	findingDesc = prometheus.NewDesc("penstock_finding",
		"1 for each finding of penstock status, up to the 100 most urgent. Every node exports those of the whole cluster.",
		[]string{"kind", "problem", "severity", "channel", "emitter", "source", "node"}, nil)
	findingsDesc = prometheus.NewDesc("penstock_findings", "Number of findings, also of those beyond the first 100.", []string{"severity"}, nil)

	differencesDesc = prometheus.NewDesc("penstock_state_differences_total",
		"Times that this node has found two members with different states for the same log. It should always be 0.", nil, nil)
)

// Describe implements prometheus.Collector.
func (s *Service) Describe(to chan<- *prometheus.Desc) {
	to <- findingDesc
	to <- findingsDesc
	to <- differencesDesc
}

// UpdateMetrics sets the findings that Collect exports. Call it before each scrape. It waits for the other nodes, which
// Collect must not do: a collector has no context, so it could not give up the request's CPU slot meanwhile.
func (s *Service) UpdateMetrics(ctx context.Context) error {
	_, findings, err := s.fullStatus(ctx, "", 0, func(string) bool { return false })
	if err != nil {
		return err
	}
	s.exported.Store(&findings)
	return nil
}

// Collect implements prometheus.Collector. It exports no findings before the first UpdateMetrics.
func (s *Service) Collect(to chan<- prometheus.Metric) {
	to <- prometheus.MustNewConstMetric(differencesDesc, prometheus.CounterValue, float64(s.differences.total()))

	findings := s.exported.Load()
	if findings == nil {
		return
	}

	counts := map[string]float64{apitype.Critical: 0, apitype.Warning: 0}
	exported := map[[7]string]bool{}
	for _, f := range *findings {
		counts[f.Severity]++
		labels := [7]string{f.Kind, problemOf(f), f.Severity, f.Channel, f.Emitter, f.Source, f.Node}
		if !exported[labels] && len(exported) < maxFindings {
			exported[labels] = true
			to <- prometheus.MustNewConstMetric(findingDesc, prometheus.GaugeValue, 1, labels[:]...)
		}
	}

	for severity, count := range counts {
		to <- prometheus.MustNewConstMetric(findingsDesc, prometheus.GaugeValue, count, severity)
	}
}
