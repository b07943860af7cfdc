package pluginhost

import (
	"slices"
	"sync"

	"github.com/prometheus/client_golang/prometheus"
)

var (
	upDesc       = desc("up", "1 while the plugin's process runs. The role is source or emitter.")
	failuresDesc = desc("failures_total", "Plugin processes that did not start, exited, or were ended for a fault. The node's log has the reason.")
	residentDesc = desc("resident_bytes", "Resident memory of the plugin's process and its children.")
	gaugeDesc    = desc("gauge", "The plugin's own measurements, such as the lag of a replication slot.", "gauge")
)

func desc(name, help string, labels ...string) *prometheus.Desc {
	return prometheus.NewDesc("penstock_plugin_"+name, help, append([]string{"channel", "role", "name"}, labels...), nil)
}

// metrics collects from the open supervisors, so a series ends with its source or emitter.
type metrics struct {
	mu   sync.Mutex
	open []*Supervisor
}

func (m *metrics) add(s *Supervisor) {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.open = append(m.open, s)
}

func (m *metrics) remove(s *Supervisor) {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.open = slices.DeleteFunc(m.open, func(o *Supervisor) bool { return o == s })
}

func (m *metrics) Describe(out chan<- *prometheus.Desc) {
	for _, d := range []*prometheus.Desc{upDesc, failuresDesc, residentDesc, gaugeDesc} {
		out <- d
	}
}

func (m *metrics) Collect(out chan<- prometheus.Metric) {
	m.mu.Lock()
	open := slices.Clone(m.open)
	m.mu.Unlock()

	// Report each set of labels only once, because a recreated emitter overlaps with its predecessor.
	seen := map[[3]string]bool{}
	for _, s := range open {
		if labels := [3]string{s.id.Channel, roleName(s.id), s.id.Name}; !seen[labels] {
			seen[labels] = true
			s.collect(out, labels[:])
		}
	}
}

func (s *Supervisor) collect(out chan<- prometheus.Metric, labels []string) {
	out <- prometheus.MustNewConstMetric(failuresDesc, prometheus.CounterValue, float64(s.failures.Load()), labels...)

	p := s.current.Load().started()
	if p == nil {
		out <- prometheus.MustNewConstMetric(upDesc, prometheus.GaugeValue, 0, labels...)
		return
	}

	out <- prometheus.MustNewConstMetric(upDesc, prometheus.GaugeValue, 1, labels...)
	out <- prometheus.MustNewConstMetric(residentDesc, prometheus.GaugeValue, float64(p.resident.Load()), labels...)
	for name, value := range p.Gauges() {
		out <- prometheus.MustNewConstMetric(gaugeDesc, prometheus.GaugeValue, value, append(labels, name)...)
	}
}
