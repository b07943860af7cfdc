package telemetry

import (
	"maps"
	"slices"
	"strings"

	"github.com/prometheus/client_golang/prometheus"
	dto "github.com/prometheus/client_model/go"
)

// other replaces the names of channels and members in a merged series. It cannot clash with a valid name.
const other = "(other)"

// memberLabels hold the name of an emitter or a source.
var memberLabels = []string{"emitter", "source", "name"}

// merger wraps a collector, and adds the values of the channels and members that get no name to shared series. It does so
// while they are collected, so the Prometheus registry only builds, checks and sorts the series that a scrape exposes.
//
// A sum of counters would fall when a channel gets its name back or is deleted, and would jump when it loses its name.
// So a merged counter or histogram adds up only the increases between two scrapes. Its memory follows the number of
// series that are not 0.
type merger struct {
	prometheus.Collector
	naming *naming // of the running scrape; the Registry runs one at a time

	previous naming
	scrape   uint64                   // numbers the scrapes, to tell which series the running one has seen
	baseline map[string]*baseline     // by series
	merged   map[string]*mergedSeries // by series
	key      []byte                   // reused, so that looking up a series allocates nothing
}

// baseline is the value of a counter or a histogram at the last scrape that saw it.
type baseline struct {
	tally
	scrape uint64
}

// mergedSeries is the series that the unnamed channels or members share.
type mergedSeries struct {
	desc   *prometheus.Desc
	labels []*dto.LabelPair
	scrape uint64 // the last one that added to it

	kind   dto.MetricType
	gauge  float64
	total  tally
	bounds []float64 // of a histogram's buckets
}

// tally is the value of a histogram, or of a counter, which only has a count.
type tally struct {
	count   float64
	sum     float64
	buckets []uint64 // cumulative
}

// Collect implements prometheus.Collector.
func (m *merger) Collect(out chan<- prometheus.Metric) {
	if !m.naming.mergesAny() {
		*m = merger{Collector: m.Collector, naming: m.naming}
		m.Collector.Collect(out)
		return
	}

	if m.merged == nil {
		m.baseline = map[string]*baseline{}
		m.merged = map[string]*mergedSeries{}
	}
	m.scrape++

	var value dto.Metric
	names := map[*prometheus.Desc]string{}
	forEachMetric(m.Collector, func(metric prometheus.Metric) {
		// The registry reports the error of a metric that cannot be read.
		value.Reset()
		if metric.Write(&value) != nil || !belongsToChannel(&value) {
			out <- metric
			return
		}

		desc := metric.Desc()
		if names[desc] == "" {
			names[desc] = metricName(desc)
		}
		if keep := m.add(desc, names[desc], &value); keep {
			out <- snapshotOf(desc, &value)
		}
	})

	for _, series := range m.merged {
		if series.scrape == m.scrape {
			out <- series.snapshot()
		}
	}

	// Forget the series that were deleted.
	maps.DeleteFunc(m.baseline, func(_ string, b *baseline) bool { return b.scrape != m.scrape })
	m.previous = *m.naming
}

// add merges the value if its owner has no name, and reports whether the owner keeps a series of its own.
func (m *merger) add(desc *prometheus.Desc, name string, value *dto.Metric) (keep bool) {
	// Findings have a bound of their own, and an alert needs their names.
	if name == "penstock_finding" {
		return true
	}

	owner := memberOf(value)
	unnamed := m.naming.merges(owner)
	if value.Gauge != nil {
		if unnamed {
			m.addGauge(desc, name, value)
		}
		return !unnamed
	}

	// Prometheus does not count the first value of a series as an increase, so the last increase before a series gets
	// its name is merged too.
	before := m.baselineOf(name, value)
	if unnamed || m.previous.merges(owner) {
		series := m.mergedSeriesOf(desc, name, value)
		series.scrape = m.scrape
		if before != nil {
			series.total.addIncrease(&before.tally, value)
		}
	}
	if before != nil {
		before.set(value)
	}
	return !unnamed
}

func (m *merger) addGauge(desc *prometheus.Desc, name string, value *dto.Metric) {
	series := m.mergedSeriesOf(desc, name, value)
	if series.scrape == m.scrape {
		series.gauge = mergeGauges(name, series.gauge, value.Gauge.GetValue())
		return
	}

	series.scrape = m.scrape
	series.gauge = value.Gauge.GetValue()
}

// baselineOf returns the value from which a counter or a histogram has risen, or nil while it is 0.
func (m *merger) baselineOf(name string, value *dto.Metric) *baseline {
	if count(value) == 0 {
		return nil
	}

	m.key = append(m.key[:0], name...)
	for _, label := range value.Label {
		m.key = append(append(m.key, 0), label.GetValue()...)
	}

	// A series whose count has fallen was deleted and created again.
	b := m.baseline[string(m.key)]
	if b == nil || count(value) < b.count {
		b = &baseline{tally: zeroTally(value)}
		m.baseline[string(m.key)] = b
	}
	b.scrape = m.scrape
	return b
}

// mergedSeriesOf returns the series that the value is merged into, and creates it on first use.
func (m *merger) mergedSeriesOf(desc *prometheus.Desc, name string, value *dto.Metric) *mergedSeries {
	m.key = append(m.key[:0], name...)
	for _, label := range value.Label {
		if !namesOwner(label) {
			m.key = append(append(m.key, 0), label.GetValue()...)
		}
	}

	series := m.merged[string(m.key)]
	if series == nil {
		series = newMergedSeries(desc, value)
		m.merged[string(m.key)] = series
	}
	return series
}

func newMergedSeries(desc *prometheus.Desc, first *dto.Metric) *mergedSeries {
	s := &mergedSeries{
		desc:   desc,
		labels: slices.Clone(first.Label),
		total:  zeroTally(first),
	}
	for i, label := range s.labels {
		if namesOwner(label) {
			s.labels[i] = &dto.LabelPair{Name: label.Name, Value: new(other)}
		}
	}

	switch {
	case first.Gauge != nil:
		s.kind = dto.MetricType_GAUGE
	case first.Counter != nil:
		s.kind = dto.MetricType_COUNTER
	default:
		s.kind = dto.MetricType_HISTOGRAM
		for _, bucket := range first.GetHistogram().GetBucket() {
			s.bounds = append(s.bounds, bucket.GetUpperBound())
		}
	}
	return s
}

// snapshot copies the values, because this scrape may still be encoding them when the next one begins.
func (s *mergedSeries) snapshot() snapshot {
	out := snapshot{desc: s.desc, labels: s.labels}
	switch s.kind {
	case dto.MetricType_GAUGE:
		out.gauge = &dto.Gauge{Value: new(s.gauge)}
	case dto.MetricType_COUNTER:
		out.counter = &dto.Counter{Value: new(s.total.count)}
	default:
		out.histogram = &dto.Histogram{SampleCount: new(uint64(s.total.count)), SampleSum: new(s.total.sum)}
		for i, bound := range s.bounds {
			bucket := &dto.Bucket{UpperBound: new(bound), CumulativeCount: new(s.total.buckets[i])}
			out.histogram.Bucket = append(out.histogram.Bucket, bucket)
		}
	}
	return out
}

// zeroTally returns a tally of 0 with as many buckets as the value has.
func zeroTally(value *dto.Metric) tally {
	return tally{buckets: make([]uint64, len(value.GetHistogram().GetBucket()))}
}

func (t *tally) set(value *dto.Metric) {
	t.count = count(value)
	t.sum = value.GetHistogram().GetSampleSum()
	for i, bucket := range value.GetHistogram().GetBucket() {
		t.buckets[i] = bucket.GetCumulativeCount()
	}
}

// addIncrease adds now - before. No part of the tally falls, even if the series was created again in between.
func (t *tally) addIncrease(before *tally, now *dto.Metric) {
	if count(now) == before.count {
		return
	}

	t.count += count(now) - before.count
	t.sum += max(0, now.GetHistogram().GetSampleSum()-before.sum)
	for i, bucket := range now.GetHistogram().GetBucket() {
		t.buckets[i] += bucket.GetCumulativeCount() - min(bucket.GetCumulativeCount(), before.buckets[i])
	}
}

func count(m *dto.Metric) float64 {
	return m.GetCounter().GetValue() + float64(m.GetHistogram().GetSampleCount())
}

// mergeGauges merges two values, so that the result crosses an alert's limit whenever one of them does. The two dedup
// windows are added up, because their alert compares them.
func mergeGauges(name string, a, b float64) float64 {
	endsIn := func(suffixes ...string) bool {
		return slices.ContainsFunc(suffixes, func(s string) bool { return strings.HasSuffix(name, s) })
	}
	switch {
	case endsIn("_up", "_balanced"):
		return min(a, b)
	case endsIn("_window_seconds", "_quota_used_ratio"):
		return a + b
	case endsIn("_seconds", "_ratio", "_epoch", "_pace"):
		return max(a, b)
	}
	return a + b
}

func memberOf(metric *dto.Metric) (m member) {
	for _, l := range metric.Label {
		if l.GetName() == "channel" {
			m.channel = l.GetValue()
		} else if slices.Contains(memberLabels, l.GetName()) {
			m.name = l.GetValue()
		}
	}
	return m
}

// belongsToChannel reports whether a series names a real channel. A placeholder such as (unknown) does not count.
func belongsToChannel(metric *dto.Metric) bool {
	channel := memberOf(metric).channel
	return channel != "" && !strings.HasPrefix(channel, "(")
}

func namesOwner(label *dto.LabelPair) bool {
	return label.GetName() == "channel" || slices.Contains(memberLabels, label.GetName())
}
