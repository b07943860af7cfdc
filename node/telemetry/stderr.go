package telemetry

import (
	"github.com/prometheus/client_golang/prometheus"

	"penstock/internal/logbuffer"
)

// DroppedLines returns the counter of the lines that buffer has dropped. It stays at zero if buffer is nil.
func DroppedLines(buffer *logbuffer.Writer) prometheus.Collector {
	opts := prometheus.CounterOpts{
		Name: "penstock_stderr_dropped_lines_total",
		Help: "Log lines that were dropped because standard error was blocked, too slow or failing.",
	}

	return prometheus.NewCounterFunc(opts, func() float64 {
		if buffer == nil {
			return 0
		}
		return float64(buffer.Dropped())
	})
}
