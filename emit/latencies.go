package emit

import (
	"github.com/prometheus/client_golang/prometheus"
	dto "github.com/prometheus/client_model/go"
)

// latencyBounds are the buckets of the time from accepting an event to delivering it, in seconds.
var latencyBounds = [...]float64{0.005, 0.025, 0.1, 0.25, 1, 5, 30, 300, 3600, 86_400, 259_200}

// Latencies counts the deliveries of one emitter on this node by their time. The counts only rise.
type Latencies struct {
	Count   uint64
	Seconds float64                    // their sum
	within  [len(latencyBounds)]uint64 // the deliveries up to each bound
}

// Since returns the deliveries after an earlier reading. If the counts have begun anew meanwhile, it returns l.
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

// P99 returns the lowest bound that 99 in 100 deliveries kept, in seconds. Beyond the last bound it returns the sum of
// all times, which none of them exceeds.
func (l Latencies) P99() float64 {
	for i, n := range l.within {
		if l.Count > 0 && n*100 >= l.Count*99 {
			return latencyBounds[i]
		}
	}
	return l.Seconds
}

// latencies reads the histogram, so that a delivery need not be counted twice.
func (m *meter) latencies() (l Latencies) {
	var out dto.Metric
	if metric, ok := m.latency.(prometheus.Metric); !ok || metric.Write(&out) != nil {
		return l
	}
	l.Count = out.Histogram.GetSampleCount()
	l.Seconds = out.Histogram.GetSampleSum()
	for i := range l.within {
		l.within[i] = out.Histogram.Bucket[i].GetCumulativeCount()
	}
	return l
}
