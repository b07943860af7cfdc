package dlq

import (
	"time"

	"github.com/prometheus/client_golang/prometheus"
)

// Stats summarises the volume. Duplicate ids count once. Bytes is the size of the record files.
type Stats struct {
	Dead, Poison               int
	OldestDead, OldestPoisoned time.Time // zero when there is none
	Bytes                      int64
	SealedFiles                int
	// Full is true while the volume is Rejecting, or would reject a record of usual size from the channel that uses the most
	// space.
	Full bool
	// PruneFailing is true from a failed Prune until one succeeds.
	PruneFailing bool
}

// Stats returns the current figures, after checking for externally deleted or changed files.
func (v *Volume) Stats() (Stats, error) {
	v.mu.Lock()
	defer v.mu.Unlock()

	if v.closed {
		return Stats{}, ErrClosed
	}
	if err := v.refresh(); err != nil {
		return Stats{}, err
	}

	st := Stats{Bytes: v.bytes(), SealedFiles: len(v.sealed), PruneFailing: v.pruneFailing}
	st.Dead, st.Poison = v.index.count(Dead), v.index.count(Poison)
	for _, s := range append([]segment{v.active}, v.sealed...) {
		st.OldestDead = oldest(st.OldestDead, s.oldestDead)
		st.OldestPoisoned = oldest(st.OldestPoisoned, s.oldestPoisoned)
	}
	st.Full = v.rejecting() || v.checkSpace(v.largest(), 4<<10, overdraft{}) != nil
	return st, nil
}

// metrics collects from Stats at each scrape.
type metrics struct {
	v             *Volume
	writeFailures prometheus.Counter
	quarantined   prometheus.Counter
}

var (
	depthDesc        = prometheus.NewDesc("penstock_dlq_depth", "Dead-letter records in this node's volume.", nil, nil)
	sizeDesc         = prometheus.NewDesc("penstock_dlq_size_bytes", "Bytes of records in this node's dead-letter volume.", nil, nil)
	maxBytesDesc     = prometheus.NewDesc("penstock_dlq_max_bytes", "Size limit of the dead-letter volume.", nil, nil)
	oldestDesc       = prometheus.NewDesc("penstock_dlq_oldest_seconds", "Age of the oldest dead letter in this node's volume; 0 if there is none.", nil, nil)
	maxAgeDesc       = prometheus.NewDesc("penstock_dlq_max_age_seconds", "dead_letter.max_age of this node; 0: no limit.", nil, nil)
	fullDesc         = prometheus.NewDesc("penstock_dlq_full", "1 while a channel has used its whole quota of this node's dead-letter volume, so that its emitters are blocked.", nil, nil)
	pruneFailingDesc = prometheus.NewDesc("penstock_dlq_prune_failing", "1 while this node cannot remove resolved records from its dead-letter volume, so that their erasure waits.", nil, nil)
	poisonDesc       = prometheus.NewDesc("penstock_poison_depth", "Poison records in this node's volume.", nil, nil)
	poisonOldestDesc = prometheus.NewDesc("penstock_poison_oldest_seconds", "Age of the oldest poison record in this node's volume; 0 if there is none.", nil, nil)
)

func newMetrics(v *Volume) *metrics {
	return &metrics{
		v: v,
		writeFailures: prometheus.NewCounter(prometheus.CounterOpts{
			Name: "penstock_dlq_write_failures_total",
			Help: "Failed writes to the dead-letter volume, including those to a full one.",
		}),
		quarantined: prometheus.NewCounter(prometheus.CounterOpts{
			Name: "penstock_dlq_quarantined_total",
			Help: "Invalid lines moved to the quarantine file.",
		}),
	}
}

// Describe implements prometheus.Collector.
func (m *metrics) Describe(ch chan<- *prometheus.Desc) {
	for _, d := range []*prometheus.Desc{depthDesc, sizeDesc, maxBytesDesc, oldestDesc, maxAgeDesc, fullDesc, pruneFailingDesc, poisonDesc, poisonOldestDesc} {
		ch <- d
	}
	m.writeFailures.Describe(ch)
	m.quarantined.Describe(ch)
}

// Collect implements prometheus.Collector.
func (m *metrics) Collect(ch chan<- prometheus.Metric) {
	m.writeFailures.Collect(ch)
	m.quarantined.Collect(ch)

	st, err := m.v.Stats()
	if err != nil {
		return
	}

	now := m.v.cfg.Now()
	age := func(t time.Time) float64 {
		if t.IsZero() {
			return 0
		}
		return max(0, now.Sub(t).Seconds())
	}
	gauge := func(d *prometheus.Desc, x float64) { ch <- prometheus.MustNewConstMetric(d, prometheus.GaugeValue, x) }
	flag := func(d *prometheus.Desc, set bool) {
		if set {
			gauge(d, 1)
		} else {
			gauge(d, 0)
		}
	}

	gauge(depthDesc, float64(st.Dead))
	gauge(sizeDesc, float64(st.Bytes))
	gauge(maxBytesDesc, float64(m.v.cfg.MaxBytes))
	gauge(oldestDesc, age(st.OldestDead))
	gauge(maxAgeDesc, m.v.cfg.MaxAge.Seconds())
	flag(fullDesc, st.Full)
	flag(pruneFailingDesc, st.PruneFailing)
	gauge(poisonDesc, float64(st.Poison))
	gauge(poisonOldestDesc, age(st.OldestPoisoned))
}
