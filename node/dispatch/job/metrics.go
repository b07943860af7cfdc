package job

import (
	"github.com/prometheus/client_golang/prometheus"

	"penstock/fsm"
	"penstock/fsm/command"
)

var (
	jobsDesc   = prometheus.NewDesc("penstock_fsm_jobs", "Replay jobs that the cluster lists, by state.", []string{"state"}, nil)
	eventsDesc = prometheus.NewDesc("penstock_fsm_job_events", "Events of the unfinished replay jobs, by result.", []string{"result"}, nil)
)

type metrics struct{ machine *fsm.Machine }

// NewMetrics returns the metrics of jobs. They come from the replicated state, so every node has the same values.
func NewMetrics(m *fsm.Machine) prometheus.Collector { return metrics{m} }

func (metrics) Describe(ch chan<- *prometheus.Desc) {
	ch <- jobsDesc
	ch <- eventsDesc
}

func (m metrics) Collect(ch chan<- prometheus.Metric) {
	var states [command.JobAborted + 1]float64
	var delivered, failed, skipped, tooEarly, gone, pending uint64
	for _, j := range m.machine.Jobs() {
		states[j.State]++
		if !j.State.Final() {
			delivered += j.Delivered
			failed += j.Failed
			skipped += j.Skipped
			tooEarly += j.TooEarly
			gone += j.Gone
			pending += j.Pending()
		}
	}

	for state := command.JobRunning; state <= command.JobAborted; state++ {
		ch <- prometheus.MustNewConstMetric(jobsDesc, prometheus.GaugeValue, states[state], state.String())
	}

	byResult := map[string]uint64{
		"delivered": delivered,
		"failed":    failed,
		"skipped":   skipped,
		"too_early": tooEarly,
		"gone":      gone,
		"pending":   pending,
	}
	for result, n := range byResult {
		ch <- prometheus.MustNewConstMetric(eventsDesc, prometheus.GaugeValue, float64(n), result)
	}
}
