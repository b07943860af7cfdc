package retention

import (
	"log/slog"
	"sync/atomic"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"penstock/fsm"
)

// standbyCatchUp is the time after a standby's start in which it logs no missed deadline. A standby that was down is late until
// it has trimmed its log, which needs no remedy.
const standbyCatchUp = time.Minute

// Standby reports whether a standby meets the deadline. A standby can't raise the horizon, and deletes only whole segments below
// it, so it is late if one of its segments ends long after the active node's. It could discard its log and read the bucket again,
// but it couldn't take over meanwhile, so that is left to the operator.
//
// All exported fields are required. It has the metrics of Eraser, so unregister it before the node registers one. Only its metrics
// are safe for concurrent use.
type Standby struct {
	Deadline Deadline
	Machine  *fsm.Machine
	Log      Log
	Logger   *slog.Logger

	unerased atomic.Int64 // a time.Duration, as of the last Check
	began    time.Time    // of the first Check
	warned   bool
}

// Check updates the metrics, and logs when the standby misses the deadline or meets it again. now is the cluster's time.
func (s *Standby) Check(now time.Time) {
	age := unerasedFor(s.Machine, s.Log.Stats().First, now)
	s.unerased.Store(int64(age))

	if s.began.IsZero() {
		s.began = time.Now()
	}
	late := age > time.Duration(s.Deadline)
	if late == s.warned || time.Since(s.began) < standbyCatchUp {
		return
	}

	s.warned = late
	if late {
		s.Logger.Warn("this standby has missed wal.max_age; to erase its old payloads now, stop it, delete the directory wal in its data directory, and start it again")
	} else {
		s.Logger.Info("this standby meets wal.max_age again")
	}
}

// Describe implements prometheus.Collector.
func (s *Standby) Describe(ch chan<- *prometheus.Desc) {
	ch <- unerasedDesc
	ch <- overdueDesc
}

// Collect implements prometheus.Collector.
func (s *Standby) Collect(ch chan<- prometheus.Metric) {
	s.Deadline.collect(ch, time.Duration(s.unerased.Load()), heldByStandby)
}
