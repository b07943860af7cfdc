package telemetry

import (
	"regexp"

	"github.com/prometheus/client_golang/prometheus"
	dto "github.com/prometheus/client_model/go"
)

// descName finds the name in the text of a prometheus.Desc, which has no other way to tell it.
var descName = regexp.MustCompile(`fqName: "([^"]*)"`)

func metricName(desc *prometheus.Desc) string {
	return descName.FindStringSubmatch(desc.String())[1]
}

// forEachMetric calls visit for each metric of the collector, one at a time, and returns after the last call. The
// collector runs on the caller's goroutine, where the Prometheus registry turns its panic into an error.
func forEachMetric(c prometheus.Collector, visit func(prometheus.Metric)) {
	metrics := make(chan prometheus.Metric, 256)
	done := make(chan struct{})
	go func() {
		defer close(done)
		for metric := range metrics {
			visit(metric)
		}
	}()
	defer func() {
		close(metrics)
		<-done
	}()

	c.Collect(metrics)
}

// snapshot is a prometheus.Metric whose value has been read already. It has one of gauge, counter and histogram.
type snapshot struct {
	desc      *prometheus.Desc
	labels    []*dto.LabelPair
	gauge     *dto.Gauge
	counter   *dto.Counter
	histogram *dto.Histogram
}

func snapshotOf(desc *prometheus.Desc, value *dto.Metric) snapshot {
	return snapshot{
		desc:      desc,
		labels:    value.Label,
		gauge:     value.Gauge,
		counter:   value.Counter,
		histogram: value.Histogram,
	}
}

// Desc implements prometheus.Metric.
func (s snapshot) Desc() *prometheus.Desc { return s.desc }

// Write implements prometheus.Metric.
func (s snapshot) Write(out *dto.Metric) error {
	out.Label = s.labels
	out.Gauge = s.gauge
	out.Counter = s.counter
	out.Histogram = s.histogram
	return nil
}
