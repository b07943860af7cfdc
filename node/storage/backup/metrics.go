package backup

import (
	"maps"
	"sync"
	"time"

	"github.com/prometheus/client_golang/prometheus"
)

// Trigger is the cause of a backup.
type Trigger string

// The triggers, as they appear in metrics and in the log.
const (
	Requested  Trigger = "request"
	Continuous Trigger = "bucket" // a full backup of package chain
)

// State describes one node's backups.
type State struct {
	// Newest is the time of the newest backup since the node started.
	Newest time.Time `json:"newest,omitzero"`
	// Failures has the last backup of each trigger, if it failed.
	Failures map[Trigger]Failure `json:"failures,omitempty"`
}

// Failure is a backup that has failed.
type Failure struct {
	At    time.Time `json:"at"`
	Error string    `json:"error"`
}

// Metrics holds the metrics penstock_backup_*, and the State. It is safe for concurrent use.
type Metrics struct {
	mu    sync.Mutex
	state State

	runs       *prometheus.CounterVec
	size, took prometheus.Gauge
}

// NewMetrics registers the metrics.
func NewMetrics(r prometheus.Registerer) *Metrics {
	gauge := func(name, help string) prometheus.Gauge {
		return prometheus.NewGauge(prometheus.GaugeOpts{Name: name, Help: help})
	}
	m := &Metrics{
		state: State{Failures: map[Trigger]Failure{}},
		runs: prometheus.NewCounterVec(prometheus.CounterOpts{
			Name: "penstock_backup_runs_total",
			Help: "Backups of this node, by trigger (request, bucket) and result (success, failure).",
		}, []string{"trigger", "result"}),
		size: gauge("penstock_backup_last_bytes", "Size of the last successful backup."),
		took: gauge("penstock_backup_last_duration_seconds", "Duration of the last successful backup."),
	}

	for _, trigger := range []Trigger{Requested, Continuous} {
		m.runs.WithLabelValues(string(trigger), "success")
		m.runs.WithLabelValues(string(trigger), "failure")
	}
	r.MustRegister(m.runs, m.size, m.took)
	return m
}

// State returns the state as of now.
func (m *Metrics) State() State {
	m.mu.Lock()
	defer m.mu.Unlock()
	state := m.state
	state.Failures = maps.Clone(state.Failures)
	return state
}

func (m *Metrics) record(trigger Trigger, began time.Time, size int64, err error) {
	m.mu.Lock()
	defer m.mu.Unlock()
	if err != nil {
		m.runs.WithLabelValues(string(trigger), "failure").Inc()
		m.state.Failures[trigger] = Failure{At: time.Now(), Error: err.Error()}
		return
	}

	m.runs.WithLabelValues(string(trigger), "success").Inc()
	m.size.Set(float64(size))
	m.took.Set(time.Since(began).Seconds())
	m.state.Newest = began
	delete(m.state.Failures, trigger)
}
