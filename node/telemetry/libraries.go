package telemetry

import (
	"sync"

	metrics "github.com/hashicorp/go-metrics"
	"github.com/prometheus/client_golang/prometheus"
)

// Raft and memberlist report to a process-wide sink, under names that change between
// versions. The bridge exports the useful ones under stable names. Nodes in one process (penstock dev) share
// the totals.
const (
	bridgedCount   = iota // a counter
	bridgedValue          // a gauge
	bridgedSeconds        // a histogram; the libraries report milliseconds
)

var bridged = []struct {
	key, name, help string
	kind            int
}{
	{"raft.commitTime", "penstock_raft_commit_seconds", "Raft: time from the append of an entry on the leader to its commit.", bridgedSeconds},
	{"raft.leader.dispatchLog", "penstock_raft_dispatch_seconds", "Raft: time for the leader to write entries to its own log.", bridgedSeconds},
	{"raft.rpc.appendEntries.storeLogs", "penstock_raft_store_seconds", "Raft: time for a follower to write entries to its log.", bridgedSeconds},
	{"raft.fsm.apply", "penstock_raft_apply_seconds", "Raft: time to apply one entry to the state machine.", bridgedSeconds},
	{"raft.leader.lastContact", "penstock_raft_last_contact_seconds", "Raft: time since a majority last responded to the leader. Near cluster.heartbeat the leader steps down.", bridgedSeconds},
	{"raft.snapshot.persist", "penstock_raft_snapshot_seconds", "Raft: time to write a snapshot.", bridgedSeconds},
	{"raft.state.leader", "penstock_raft_elections_won_total", "Raft: elections won by this node.", bridgedCount},
	{"raft.state.candidate", "penstock_raft_candidacies_total", "Raft: elections started by this node.", bridgedCount},
	{"raft.transition.heartbeat_timeout", "penstock_raft_heartbeat_timeouts_total", "Raft: times this node lost contact with its leader.", bridgedCount},
	{"raft.transition.leader_lease_timeout", "penstock_raft_lease_timeouts_total", "Raft: times this node stepped down as leader, because it had no majority.", bridgedCount},
	{"raft.thread.main.saturation", "penstock_raft_main_busy_ratio", "Raft: busy fraction of the main loop's time; near 1 it is the bottleneck.", bridgedValue},
	{"raft.thread.fsm.saturation", "penstock_raft_fsm_busy_ratio", "Raft: busy fraction of the state machine's time; near 1 it is the bottleneck.", bridgedValue},
	{"memberlist.health.score", "penstock_gossip_health_score", "Gossip: 0 is healthy. A higher value means that this node is slow or loses packets.", bridgedValue},
	{"memberlist.msg.suspect", "penstock_gossip_suspicions_total", "Gossip: nodes suspected to be dead.", bridgedCount},
	{"memberlist.msg.dead", "penstock_gossip_deaths_total", "Gossip: nodes declared dead.", bridgedCount},
	{"memberlist.degraded.timeout", "penstock_gossip_probe_timeouts_total", "Gossip: probes of other nodes without a timely response.", bridgedCount},
	{"memberlist.udp.sent", "penstock_gossip_sent_bytes_total", "Gossip: bytes sent in packets.", bridgedCount},
	{"memberlist.udp.received", "penstock_gossip_received_bytes_total", "Gossip: bytes received in packets.", bridgedCount},
}

// bridge is the libraries' metrics sink. It drops unknown metrics and all labels, which name peers.
type bridge struct {
	counts  map[string]prometheus.Counter
	values  map[string]prometheus.Gauge
	seconds map[string]prometheus.Histogram
	all     []prometheus.Collector
}

// processBridge is created once, because the libraries use a global sink.
var processBridge = sync.OnceValues(func() (*bridge, error) {
	b := &bridge{
		counts:  map[string]prometheus.Counter{},
		values:  map[string]prometheus.Gauge{},
		seconds: map[string]prometheus.Histogram{},
	}
	for _, m := range bridged {
		switch m.kind {
		case bridgedCount:
			b.counts[m.key] = prometheus.NewCounter(prometheus.CounterOpts{Name: m.name, Help: m.help})
			b.all = append(b.all, b.counts[m.key])
		case bridgedValue:
			b.values[m.key] = prometheus.NewGauge(prometheus.GaugeOpts{Name: m.name, Help: m.help})
			b.all = append(b.all, b.values[m.key])
		case bridgedSeconds:
			b.seconds[m.key] = prometheus.NewHistogram(prometheus.HistogramOpts{
				Name:    m.name,
				Help:    m.help,
				Buckets: prometheus.ExponentialBuckets(0.0001, 3, 11),
			})
			b.all = append(b.all, b.seconds[m.key])
		}
	}

	cfg := metrics.DefaultConfig("")
	cfg.EnableHostname = false
	cfg.EnableRuntimeMetrics = false
	cfg.EnableTypePrefix = false
	_, err := metrics.NewGlobal(cfg, b)
	return b, err
})

// lookup finds a metric by the parts of its key. It does not allocate, because Raft reports many samples for
// each entry.
func lookup[M any](byKey map[string]M, key []string) (M, bool) {
	joined := make([]byte, 0, 64)
	for i, part := range key {
		if i > 0 {
			joined = append(joined, '.')
		}
		joined = append(joined, part...)
	}
	m, ok := byKey[string(joined)]
	return m, ok
}

// SetGauge implements metrics.MetricSink.
func (b *bridge) SetGauge(key []string, v float32) {
	if g, ok := lookup(b.values, key); ok {
		g.Set(float64(v))
	}
}

// IncrCounter implements metrics.MetricSink.
func (b *bridge) IncrCounter(key []string, v float32) {
	if c, ok := lookup(b.counts, key); ok && v >= 0 {
		c.Add(float64(v))
	}
}

// AddSample implements metrics.MetricSink. Some library versions report gauges as samples.
func (b *bridge) AddSample(key []string, v float32) {
	if h, ok := lookup(b.seconds, key); ok {
		h.Observe(float64(v) / 1000)
	} else if g, ok := lookup(b.values, key); ok {
		g.Set(float64(v))
	}
}

// SetGaugeWithLabels implements metrics.MetricSink.
func (b *bridge) SetGaugeWithLabels(key []string, v float32, _ []metrics.Label) { b.SetGauge(key, v) }

// IncrCounterWithLabels implements metrics.MetricSink.
func (b *bridge) IncrCounterWithLabels(key []string, v float32, _ []metrics.Label) {
	b.IncrCounter(key, v)
}

// AddSampleWithLabels implements metrics.MetricSink.
func (b *bridge) AddSampleWithLabels(key []string, v float32, _ []metrics.Label) { b.AddSample(key, v) }

// EmitKey implements metrics.MetricSink.
func (b *bridge) EmitKey([]string, float32) {}
