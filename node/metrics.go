package node

import (
	"runtime"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/collectors"

	"penstock/cluster"
	"penstock/fsm"
)

// newRegistry returns the registry of one node: every part registers its own metrics with it.
func newRegistry() *prometheus.Registry {
	r := prometheus.NewRegistry()
	r.MustRegister(collectors.NewGoCollector(), collectors.NewProcessCollector(collectors.ProcessCollectorOpts{}))
	return r
}

// versionMetrics show the progress of an upgrade.
func versionMetrics(version string, m *fsm.Machine) []prometheus.Collector {
	return []prometheus.Collector{
		prometheus.NewGaugeFunc(prometheus.GaugeOpts{
			Name: "penstock_build_info", Help: "Always 1; the labels version and goversion describe the binary.",
			ConstLabels: prometheus.Labels{"version": version, "goversion": runtime.Version()},
		}, func() float64 { return 1 }),
		prometheus.NewGaugeFunc(prometheus.GaugeOpts{
			Name: "penstock_fsm_feature_level", Help: "Feature level of the cluster; it never falls.",
		}, func() float64 { return float64(m.Feature()) }),
		prometheus.NewGaugeFunc(prometheus.GaugeOpts{
			Name: "penstock_fsm_supported_feature_level", Help: "Highest feature level of this binary.",
		}, func() float64 { return fsm.FeatureLevel }),
	}
}

// quorumMetrics exports this node's view of the quorum's safety margin. The leader's is the most accurate.
type quorumMetrics struct {
	members                             func() []cluster.Member
	voters, reachable, spare, replacing *prometheus.Desc
}

func newQuorumMetrics(members func() []cluster.Member) *quorumMetrics {
	return &quorumMetrics{
		members:   members,
		voters:    prometheus.NewDesc("penstock_cluster_voters", "Voters of the cluster.", nil, nil),
		reachable: prometheus.NewDesc("penstock_cluster_reachable_voters", "Voters with a report to this node in the last seconds, itself included.", nil, nil),
		replacing: prometheus.NewDesc("penstock_cluster_replacing_members", "Members that lost their data and wait to get their vote back.", nil, nil),
		spare:     prometheus.NewDesc("penstock_cluster_spare_voters", "Number of voters that can still fail without loss of the majority; below 0 the majority is lost.", nil, nil),
	}
}

// Describe implements prometheus.Collector.
func (q *quorumMetrics) Describe(ch chan<- *prometheus.Desc) {
	ch <- q.voters
	ch <- q.reachable
	ch <- q.spare
	ch <- q.replacing
}

// Collect implements prometheus.Collector.
func (q *quorumMetrics) Collect(ch chan<- prometheus.Metric) {
	voters, reachable, replacing := 0, 0, 0
	for _, m := range q.members() {
		if m.Replacement != "" {
			replacing++
		}
		if m.Suffrage != "voter" {
			continue
		}
		voters++
		if m.Reachable {
			reachable++
		}
	}
	for d, v := range map[*prometheus.Desc]int{
		q.replacing: replacing, q.voters: voters, q.reachable: reachable, q.spare: reachable - (voters/2 + 1),
	} {
		ch <- prometheus.MustNewConstMetric(d, prometheus.GaugeValue, float64(v))
	}
}

// stateMetrics shows the replicated state at each scrape. fsm itself knows no metrics: it is deterministic
// and pure.
type stateMetrics struct {
	machine                               *fsm.Machine
	applied, floor, horizon               *prometheus.Desc
	accepted, duplicates, filtered, keys  *prometheus.Desc
	dedupBytes, dedupBound                *prometheus.Desc
	window, declared, full                *prometheus.Desc
	pending, dead, poison, epoch, balance *prometheus.Desc
}

func newStateMetrics(m *fsm.Machine) *stateMetrics {
	desc := func(name, help string, labels ...string) *prometheus.Desc {
		return prometheus.NewDesc("penstock_fsm_"+name, help, labels, nil)
	}
	return &stateMetrics{
		machine:    m,
		applied:    desc("applied_index", "Index of the last log entry applied by this node."),
		floor:      desc("floor_index", "Lowest index still needed by a pending delivery or an open dead letter."),
		horizon:    desc("horizon_index", "Lowest index that can still be read."),
		accepted:   desc("accepted_events_total", "Events accepted on the channel since it was created.", "channel"),
		duplicates: desc("duplicate_events_total", "Events refused as duplicates since the channel was created.", "channel"),
		filtered:   desc("filtered_deliveries_total", "Events that the emitter did not select, since it was created.", "channel", "emitter"),
		keys:       desc("dedup_keys", "Producer ids remembered for dedup.", "channel"),
		dedupBytes: desc("dedup_bytes", "Memory used by the ids of all channels, as counted for the limit."),
		dedupBound: desc("dedup_bound_bytes", "Memory limit for the ids of all channels; 0 until every member supports the limit."),
		window:     desc("dedup_window_seconds", "Effective dedup window: repeats within this time are recognised.", "channel"),
		declared:   desc("dedup_declared_window_seconds", "Dedup window declared in the spec.", "channel"),
		full: desc("dedup_full_ratio",
			"Used share of the channel's room for ids, 0 to 1. At 1 a channel with on_full: refuse refuses new ids.", "channel"),
		pending: desc("pending_deliveries", "Unresolved deliveries, in the replicated state.", "channel", "emitter"),
		dead:    desc("dead_deliveries", "Open dead letters, in the replicated state.", "channel", "emitter"),
		poison:  desc("poison_deliveries", "Open poison records, in the replicated state.", "channel", "emitter"),
		epoch:   desc("owner_epoch", "Epoch of the emitter's owner; it rises with each move.", "channel", "emitter"),
		balance: desc("ledger_balanced", "1 if the channel's ledger balances (P3); any other value is a bug.", "channel"),
	}
}

// Describe implements prometheus.Collector.
func (c *stateMetrics) Describe(ch chan<- *prometheus.Desc) {
	for _, d := range []*prometheus.Desc{
		c.applied, c.floor, c.horizon, c.accepted, c.duplicates, c.keys, c.dedupBytes, c.dedupBound, c.window, c.declared, c.full,
		c.filtered, c.pending, c.dead, c.poison, c.epoch, c.balance,
	} {
		ch <- d
	}
}

// Collect implements prometheus.Collector.
func (c *stateMetrics) Collect(ch chan<- prometheus.Metric) {
	gauge := func(d *prometheus.Desc, v uint64, labels ...string) {
		ch <- prometheus.MustNewConstMetric(d, prometheus.GaugeValue, float64(v), labels...)
	}
	applied, _ := c.machine.Applied()
	gauge(c.applied, applied)
	gauge(c.floor, c.machine.Floor())
	gauge(c.horizon, c.machine.Horizon())
	ids := c.machine.Dedup()
	gauge(c.dedupBytes, ids.Bytes)
	gauge(c.dedupBound, ids.Bound)
	for _, ci := range c.machine.Channels() {
		ch <- prometheus.MustNewConstMetric(c.accepted, prometheus.CounterValue, float64(ci.Accepted), ci.Name)
		ch <- prometheus.MustNewConstMetric(c.duplicates, prometheus.CounterValue, float64(ci.Duplicates), ci.Name)
		gauge(c.keys, ci.DedupKeys, ci.Name)
		ch <- prometheus.MustNewConstMetric(c.window, prometheus.GaugeValue, float64(ci.DedupWindow)/1e9, ci.Name)
		ch <- prometheus.MustNewConstMetric(c.declared, prometheus.GaugeValue, ci.Spec.Dedup.Window.Duration().Seconds(), ci.Name)
		ch <- prometheus.MustNewConstMetric(c.full, prometheus.GaugeValue, ci.DedupFull, ci.Name)
		gauge(c.balance, balanced(c.machine, ci.Name), ci.Name)
	}
	for _, e := range c.machine.Emitters() {
		ch <- prometheus.MustNewConstMetric(c.filtered, prometheus.CounterValue, float64(e.Filtered), e.Channel, e.Emitter)
		gauge(c.pending, e.Pending, e.Channel, e.Emitter)
		gauge(c.dead, e.Dead, e.Channel, e.Emitter)
		gauge(c.poison, e.Poison, e.Channel, e.Emitter)
		gauge(c.epoch, e.Epoch, e.Channel, e.Emitter)
	}
}

func balanced(m *fsm.Machine, channel string) uint64 {
	b, ok := m.LedgerOf(channel)
	if !ok {
		return 1
	}
	for _, r := range b.Rows {
		if !r.Balanced() {
			return 0
		}
	}
	return 1
}
