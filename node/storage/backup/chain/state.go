package chain

import (
	"cmp"
	"context"
	"math"
	"time"

	"github.com/prometheus/client_golang/prometheus"
)

// task is a part of the Uploader's work whose failures are tracked separately.
type task int

const (
	logTask  task = iota
	fullTask      // with the check before it
	pruneTask
	taskCount
)

var taskNames = [taskCount]string{
	logTask:   "upload the log",
	fullTask:  "check the chain or take a full backup",
	pruneTask: "prune",
}

// Failure is a fault, and the cluster's time at which it was first seen. The zero value is none.
type Failure struct {
	Since time.Time `json:"since"`
	Error string    `json:"error"`
}

// taskFailure uses the local clock, because a task may fail before a leader has told this node the cluster's time.
type taskFailure struct {
	began time.Time
	text  string
}

// State is one node's view of the continuous backup. Its times are the cluster's.
type State struct {
	LogEvery time.Duration `json:"log_every"`
	// Saved is the newest moment that can be restored. It is zero if this node knows of none.
	Saved Moment `json:"saved,omitzero"`
	// Recipients is the fingerprint of the keys that can read Saved.
	Recipients string `json:"recipients"`
	// UnsavedSince is the time of the oldest applied entry after Saved, or zero without one.
	UnsavedSince time.Time `json:"unsaved_since,omitzero"`
	// GaveUp says why this node no longer keeps the entries that the bucket lacks, or is "".
	GaveUp string `json:"gave_up,omitempty"`
	// Failure lasts until the failed work succeeds, or is no longer this node's.
	Failure Failure `json:"failure,omitzero"`
	// Gap is the newest gap that this node's checks have found within Config.FullEvery.
	Gap Failure `json:"gap,omitzero"`
	// Fork describes the latest upload of another history that the leader's last check has found.
	Fork Failure `json:"fork,omitzero"`
	// Unencrypted is set while the leader uploads nothing, because it has no recipients and the bucket is encrypted.
	Unencrypted bool `json:"unencrypted,omitempty"`
	// LeftOver has the other cluster ids under which the leader has found backups of this cluster's events.
	LeftOver []string `json:"left_over,omitempty"`
}

// State returns the state as of the last second.
func (u *Uploader) State() State {
	now := u.deps.Cluster.Now()

	u.mu.Lock()
	defer u.mu.Unlock()

	s := State{
		LogEvery:     u.cfg.LogEvery,
		Saved:        u.ownProgressLocked().Saved,
		Recipients:   u.recipients,
		UnsavedSince: u.mu.unsavedSince,
		GaveUp:       u.mu.gaveUp,
		Fork:         u.mu.fork,
		Unencrypted:  u.mu.unencrypted,
		LeftOver:     u.mu.leftOver,
	}
	if f := cmp.Or(u.mu.failures[:]...); !f.began.IsZero() {
		s.Failure = Failure{Since: now.Add(-time.Since(f.began)).UTC(), Error: f.text}
	}
	if now.Sub(u.mu.gap.Since) < u.cfg.FullEvery {
		s.Gap = u.mu.gap
	}
	return s
}

// noteResult records the result of a task. It logs the first failure, and the end of the failures.
func (u *Uploader) noteResult(ctx context.Context, t task, err error) {
	if ctx.Err() != nil {
		return
	}

	var failure taskFailure
	if err != nil {
		u.metrics.failures.Inc()
		failure = taskFailure{began: time.Now(), text: err.Error()}
	}

	u.mu.Lock()
	before := u.mu.failures[t].began
	if err != nil && !before.IsZero() {
		failure.began = before
	}
	u.mu.failures[t] = failure
	u.mu.Unlock()

	switch {
	case err != nil && before.IsZero():
		u.deps.Logger.Warn("the backup to the bucket fails", "task", taskNames[t], "error", err)
	case err == nil && !before.IsZero():
		u.deps.Logger.Info("the backup to the bucket no longer fails on this node", "task", taskNames[t])
	}
}

type metrics struct {
	uploads, bytes *prometheus.CounterVec
	failures       prometheus.Counter
}

func newMetrics() metrics {
	byKind := func(name, help string) *prometheus.CounterVec {
		counters := prometheus.NewCounterVec(prometheus.CounterOpts{Name: name, Help: help}, []string{"kind"})
		counters.WithLabelValues(string(fullKind))
		counters.WithLabelValues(string(logKind))
		return counters
	}
	return metrics{
		uploads: byKind("penstock_backup_uploads_total", "Uploads of this node to backup.s3, by kind (full, log). Each takes one request per 16 MiB."),
		bytes:   byKind("penstock_backup_uploaded_bytes_total", "Bytes of those uploads."),
		failures: prometheus.NewCounter(prometheus.CounterOpts{
			Name: "penstock_backup_bucket_failures_total",
			Help: "Uploads, checks and deletions in backup.s3 that have failed after their retries.",
		}),
	}
}

// Register registers the metrics of the continuous backup.
func (u *Uploader) Register(r prometheus.Registerer) {
	r.MustRegister(u.metrics.uploads, u.metrics.bytes, u.metrics.failures, prometheus.NewGaugeFunc(prometheus.GaugeOpts{
		Name: "penstock_backup_unsaved_seconds",
		Help: "Age of the oldest change that backup.s3 cannot restore: 0 without one, and +Inf while this node knows of no backup there.",
	}, func() float64 {
		state := u.State()
		if state.Saved.Index == 0 {
			return math.Inf(1)
		}
		return u.age(state.UnsavedSince).Seconds()
	}))
}
