package emit

import (
	"time"

	"github.com/prometheus/client_golang/prometheus"
	dto "github.com/prometheus/client_model/go"
)

// latencyBounds are the buckets of the time from accepting an event to delivering it, in seconds.
var latencyBounds = [...]float64{0.005, 0.025, 0.1, 0.25, 1, 5, 30, 300, 3600, 86_400, 259_200}

// Latencies is a cumulative histogram of the delivery latencies of one emitter on this node.
type Latencies struct {
	Count   uint64
	Seconds float64 // their sum
	// slowest is the longest time among the deliveries of at least the last slowestWindow, in seconds.
	slowest float64
	within  [len(latencyBounds)]uint64 // the deliveries up to each bound
}

// Since returns the deliveries since an earlier reading. If the counts have been reset in the meantime, it returns l.
func (l Latencies) Since(before Latencies) Latencies {
	if l.Count < before.Count {
		return l
	}

	l.Count -= before.Count
	l.Seconds -= before.Seconds
	for i := range l.within {
		l.within[i] -= before.within[i]
	}
	return l
}

// P99 returns an upper bound on the 99th percentile, in seconds. That is the bound of its bucket, or the latency of the
// slowest recent delivery if that is lower. It is valid for the deliveries of the last 15 seconds.
func (l Latencies) P99() float64 {
	for i, n := range l.within {
		if l.Count > 0 && n*100 >= l.Count*99 {
			return min(latencyBounds[i], l.slowest)
		}
	}
	return min(l.Seconds, l.slowest)
}

// slowestWindow covers the longest time between two samples of the history.
const slowestWindow = 15 * time.Second

// slowestDelivery keeps the longest time of the current period of slowestWindow, and of the one before it.
type slowestDelivery struct {
	since             time.Time
	current, previous float64
}

func (s *slowestDelivery) add(at time.Time, seconds float64) {
	switch age := at.Sub(s.since); {
	case age >= 2*slowestWindow:
		*s = slowestDelivery{since: at}
	case age >= slowestWindow:
		*s = slowestDelivery{since: at, previous: s.current}
	}
	s.current = max(s.current, seconds)
}

// latencies reads the histogram, so that a delivery need not be counted twice.
func (m *meter) latencies() (l Latencies) {
	var out dto.Metric
	if metric, ok := m.latency.(prometheus.Metric); !ok || metric.Write(&out) != nil {
		return l
	}

	l.slowest = max(m.slowest.current, m.slowest.previous)
	l.Count = out.Histogram.GetSampleCount()
	l.Seconds = out.Histogram.GetSampleSum()
	for i := range l.within {
		l.within[i] = out.Histogram.Bucket[i].GetCumulativeCount()
	}
	return l
}
