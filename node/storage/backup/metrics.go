package backup

import (
	"time"

	"github.com/prometheus/client_golang/prometheus"
)

// Trigger is the cause of a backup.
type Trigger string

// The triggers, as they appear in metrics and in the log.
const (
	Requested Trigger = "request"
	Scheduled Trigger = "schedule"
)

// Metrics holds the metrics penstock_backup_*.
type Metrics struct {
	runs                          *prometheus.CounterVec
	size, took, newest, scheduled prometheus.Gauge
}

// NewMetrics registers the metrics.
func NewMetrics(r prometheus.Registerer) *Metrics {
	gauge := func(name, help string) prometheus.Gauge {
		return prometheus.NewGauge(prometheus.GaugeOpts{Name: name, Help: help})
	}
	m := &Metrics{
		runs: prometheus.NewCounterVec(prometheus.CounterOpts{
			Name: "penstock_backup_runs_total",
			Help: "Backups of this node, by trigger (request, schedule) and result (success, failure).",
		}, []string{"trigger", "result"}),
		size: gauge("penstock_backup_last_bytes", "Size of the last successful backup."),
		took: gauge("penstock_backup_last_duration_seconds", "Duration of the last successful backup."),
		newest: gauge("penstock_backup_newest_timestamp_seconds",
			"Time of this node's newest backup in backup.directory, or 0 if there is none."),
		scheduled: gauge("penstock_backup_interval_seconds", "The value of backup.every, or 0 without a schedule."),
	}
	for _, trigger := range []Trigger{Requested, Scheduled} {
		m.runs.WithLabelValues(string(trigger), "success")
		m.runs.WithLabelValues(string(trigger), "failure")
	}
	r.MustRegister(m.runs, m.size, m.took, m.newest, m.scheduled)
	return m
}

func (m *Metrics) record(trigger Trigger, began time.Time, size int64, err error) {
	if err != nil {
		m.runs.WithLabelValues(string(trigger), "failure").Inc()
		return
	}
	m.runs.WithLabelValues(string(trigger), "success").Inc()
	m.size.Set(float64(size))
	m.took.Set(time.Since(began).Seconds())
}
