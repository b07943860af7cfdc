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

// Standby tracks a standby's deadline. A standby can't raise the horizon, and deletes only whole segments below it, so it would be
// late if one of its segments ends long after the active node's. It then has to read its log from the bucket again.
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

// Due returns the index up to which the log must go now although trimming has kept it, or 0. It leaves the first half of the margin
// to the active node's erasure, which usually lets the standby trim, and the second half to the download. now is the cluster's time.
func (s *Standby) Due(now time.Time) uint64 {
	cutoff := s.Machine.Calendar().Add(now.UnixNano(), s.Deadline.margin()/2-time.Duration(s.Deadline))
	if due := s.Machine.ChangedUpTo(cutoff); due >= s.Log.Stats().First {
		return due
	}
	return 0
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
		s.Logger.Warn("this standby has missed wal.max_age; it erases its old payloads as soon as the active node has erased them from the bucket, so see penstock status")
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
