package retention

import (
	"cmp"
	"context"
	"math"
	"slices"
	"sync"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"penstock/client/apitype"
	"penstock/fsm"
	"penstock/internal/delivery"
	"penstock/internal/limit/fairshare"
	"penstock/internal/loop"
	"penstock/wal"
)

// rateWindow is the time between two samples. A rate covers one to two such windows.
const rateWindow = time.Minute

// Usage describes a limit that an outage uses up. All sizes are in bytes.
type Usage struct {
	Bytes, Limit uint64
	// PerSecond is the growth during an outage, at the recent rate of events.
	PerSecond float64
}

// Ratio returns the used fraction of the limit.
func (u Usage) Ratio() float64 { return float64(u.Bytes) / float64(max(u.Limit, 1)) }

// SecondsLeft returns how long an outage may last from now on. It reports false if no events arrive.
func (u Usage) SecondsLeft() (float64, bool) {
	if u.PerSecond <= 0 {
		return 0, false
	}
	return float64(u.Limit-min(u.Bytes, u.Limit)) / u.PerSecond, true
}

// Response describes the limit to a client.
func (u Usage) Response() apitype.Usage {
	out := apitype.Usage{Bytes: u.Bytes, LimitBytes: u.Limit}
	if seconds, ok := u.SecondsLeft(); ok {
		out.CoversSeconds = new(math.Floor(seconds))
	}
	return out
}

// Forecast estimates how long an outage this node's limits cover. It is safe for concurrent use.
type Forecast struct {
	machine *fsm.Machine
	log     Log
	maxOpen int64
	mu      struct {
		sync.Mutex
		last         uint64 // the last entry counted in written
		written      int64
		older, newer sample
	}
}

// sample holds the counters at one time. It never changes.
type sample struct {
	at       time.Time
	written  int64
	bytes    map[uint64]uint64 // accepted, by channel
	verdicts map[delivery.EmitterRef]verdictCount
}

type verdictCount struct{ decided, filtered uint64 }

func verdictsOf(e fsm.EmitterInfo) verdictCount {
	return verdictCount{e.DecidedSeq - e.StartSeq, e.Filtered}
}

// NewForecast takes the first sample. maxOpen is dead_letter.max_open.
func NewForecast(m *fsm.Machine, log Log, maxOpen int64) *Forecast {
	f := &Forecast{machine: m, log: log, maxOpen: maxOpen}
	f.mu.last = log.Stats().Last
	f.mu.newer = f.sample(0)
	f.mu.older = f.mu.newer
	return f
}

// Run measures the rates until ctx ends.
func (f *Forecast) Run(ctx context.Context) {
	for range loop.Ticks(ctx, roundInterval) {
		f.measure()
	}
}

// measure counts new entries often, because the log may delete them soon.
func (f *Forecast) measure() {
	f.mu.Lock()
	defer f.mu.Unlock()

	f.mu.written += f.log.SizeFrom(f.mu.last + 1)
	f.mu.last = f.log.Stats().Last

	if time.Since(f.mu.newer.at) >= rateWindow {
		f.mu.older, f.mu.newer = f.mu.newer, f.sample(f.mu.written)
	}
}

func (f *Forecast) sample(written int64) sample {
	s := sample{
		at:       time.Now(),
		written:  written,
		bytes:    map[uint64]uint64{},
		verdicts: map[delivery.EmitterRef]verdictCount{},
	}

	for _, c := range f.machine.Channels() {
		s.bytes[c.Index] = c.Bytes
	}
	for _, e := range f.machine.Emitters() {
		s.verdicts[e.EmitterRef] = verdictsOf(e)
	}
	return s
}

// perSecond returns the rate of a counter that has grown by n since the sample.
func (s sample) perSecond(n float64) float64 { return n / max(time.Since(s.at).Seconds(), 1) }

// Log returns the part of the log that undelivered events and dead letters hold, and the quota that a lone channel
// gets. The growth assumes that nothing can be carried, which is the worst case.
func (f *Forecast) Log() Usage {
	s := f.log.Stats()
	u := Usage{Bytes: uint64(f.log.SizeFrom(f.machine.Floor())), Limit: capacity(s) - uint64(reserve(s))}

	f.mu.Lock()
	defer f.mu.Unlock()
	u.PerSecond = f.mu.older.perSecond(float64(f.mu.written - f.mu.older.written))
	return u
}

// MaxBytes returns wal.max_bytes, with its default resolved.
func (f *Forecast) MaxBytes() uint64 { return uint64(f.log.Stats().MaxBytes) }

// Undelivered returns the part of the log that pending deliveries and dead letters need, and the channel that needs most.
// Unlike Log, it leaves out what merely lies between them, which can be freed. It has no forecast.
func (f *Forecast) Undelivered() (u Usage, largest string) {
	each, all := f.machine.Holdings()
	if len(each) == 0 {
		return Usage{}, ""
	}

	u = f.Log()
	u.Bytes = min(u.Bytes, uint64(all.Needed))
	u.PerSecond = 0
	return u, slices.MaxFunc(each, func(a, b fsm.Holding) int { return cmp.Compare(a.Needed, b.Needed) }).Channel
}

// capacity returns the size at which the log rejects events, by its limit or by the free space.
func capacity(s wal.Stats) uint64 {
	if s.FreeBytes < 0 {
		return uint64(s.MaxBytes)
	}
	return uint64(min(s.MaxBytes, s.RetainedBytes+max(0, s.FreeBytes-s.LowWaterBytes)))
}

// LimitedByDisk reports whether the free space would run out before the log reaches wal.max_bytes.
func LimitedByDisk(s wal.Stats) bool { return capacity(s) < uint64(s.MaxBytes) }

// Backlogs returns the undelivered events of the channel's emitters, by name.
func (f *Forecast) Backlogs(c fsm.ChannelInfo) map[string]Usage {
	f.mu.Lock()
	before := f.mu.older
	f.mu.Unlock()

	limit := c.Spec.Retention.BacklogLimit(f.log.Stats().MaxBytes)
	rate := before.perSecond(float64(c.Bytes) - float64(before.bytes[c.Index]))

	all := map[string]Usage{}
	for _, declared := range c.Spec.Emitters {
		e, ok := f.machine.EmitterNamed(c.Index, declared.Name)
		if !ok {
			continue
		}

		selected := 1.0
		if now, then := verdictsOf(e), before.verdicts[e.EmitterRef]; now.decided > then.decided {
			selected -= float64(now.filtered-then.filtered) / float64(now.decided-then.decided)
		}
		all[e.Emitter] = Usage{Bytes: e.UnresolvedBytes, Limit: limit, PerSecond: rate * selected}
	}
	return all
}

var (
	backlogDesc = prometheus.NewDesc("penstock_retention_backlog_ratio",
		"Used fraction of retention.max_unresolved. At 1, the channel rejects new events; with the default limit, only once the log is also 3/4 full.", []string{"channel", "emitter"}, nil)
	pinnedDesc = prometheus.NewDesc("penstock_retention_pinned_ratio",
		"Log pinned by undelivered events and dead letters, as a part of what one channel may hold. At 1, its new events are rejected.", nil, nil)
	quotaDesc = prometheus.NewDesc("penstock_quota_used_ratio",
		"Part of a shared resource that the channel holds: log, carried_ranges, dead_letters or retries. Absent at 0.", []string{"resource", "channel"}, nil)
)

// Describe implements prometheus.Collector.
func (f *Forecast) Describe(ch chan<- *prometheus.Desc) {
	ch <- backlogDesc
	ch <- pinnedDesc
	ch <- quotaDesc
}

// Collect implements prometheus.Collector.
func (f *Forecast) Collect(ch chan<- prometheus.Metric) { f.collect(ch, f.machine.Emitters()) }

// CollectActive is Collect without the emitters that have no backlog.
func (f *Forecast) CollectActive(ch chan<- prometheus.Metric) {
	f.collect(ch, f.machine.EmittersWithBacklog())
}

func (f *Forecast) collect(ch chan<- prometheus.Metric, emitters []fsm.EmitterInfo) {
	ch <- prometheus.MustNewConstMetric(pinnedDesc, prometheus.GaugeValue, f.Log().Ratio())

	logBytes := f.log.Stats().MaxBytes
	for _, e := range emitters {
		u := Usage{Bytes: e.UnresolvedBytes, Limit: e.Retention.BacklogLimit(logBytes)}
		ch <- prometheus.MustNewConstMetric(backlogDesc, prometheus.GaugeValue, u.Ratio(), e.Channel, e.Emitter)
	}
	f.collectQuotas(ch)
}

func (f *Forecast) collectQuotas(ch chan<- prometheus.Metric) {
	stats := withoutCopies(f.log.Stats())
	each, all := f.machine.Holdings()
	for _, h := range each {
		for resource, u := range map[string]fairshare.Use{
			"log":            logUse(h, all, stats.RetainedBytes, stats),
			"carried_ranges": rangeUse(h, all),
			"dead_letters":   LetterUse(h.FailureCounts, all.FailureCounts, f.maxOpen),
			"retries":        RetryUse(h.FailureCounts, all.FailureCounts, f.maxOpen),
		} {
			if u.Own > 0 {
				ch <- prometheus.MustNewConstMetric(quotaDesc, prometheus.GaugeValue, float64(u.Own)/float64(max(u.Limit, 1)), resource, h.Channel)
			}
		}
	}
}
