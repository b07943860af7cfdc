package telemetry

import (
	"github.com/prometheus/client_golang/prometheus"

	"penstock/fsm"
)

// stateMetrics shows the replicated state at each scrape. fsm itself knows no metrics: it is deterministic
// and pure.
type stateMetrics struct {
	machine                               *fsm.Machine
	applied, floor, horizon, damaged      *prometheus.Desc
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
		damaged:    desc("damaged_checkpoints_total", "Times that this node has found its state checkpoint damaged while running."),
		accepted:   desc("accepted_events_total", "Events accepted on the channel since it was created.", "channel"),
		duplicates: desc("duplicate_events_total", "Events dropped as duplicates since the channel was created.", "channel"),
		filtered:   desc("filtered_deliveries_total", "Events that the emitter did not select, since it was created.", "channel", "emitter"),
		keys:       desc("dedup_keys", "Producer ids remembered for dedup.", "channel"),
		dedupBytes: desc("dedup_bytes", "Memory used by the ids of all channels, as counted for the limit."),
		dedupBound: desc("dedup_bound_bytes", "Memory limit for the ids of all channels."),
		window:     desc("dedup_window_seconds", "Effective dedup window: duplicates within this time are recognised.", "channel"),
		declared:   desc("dedup_declared_window_seconds", "Dedup window declared in the spec.", "channel"),
		full: desc("dedup_full_ratio",
			"Used fraction of the channel's capacity for ids, 0 to 1. At 1 a channel with on_full: reject accepts no new ids.", "channel"),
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
		c.filtered, c.pending, c.dead, c.poison, c.epoch, c.balance, c.damaged,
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
	c.collectDamage(ch)
	c.collectDedupTotals(ch)

	for _, ci := range c.machine.Channels() {
		ch <- prometheus.MustNewConstMetric(c.accepted, prometheus.CounterValue, float64(ci.Accepted), ci.Name)
		ch <- prometheus.MustNewConstMetric(c.duplicates, prometheus.CounterValue, float64(ci.Duplicates), ci.Name)
		c.collectDedup(ch, &ci)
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

// CollectActive implements activeCollector. Findings read everything but the ids and the damage from the state itself.
func (c *stateMetrics) CollectActive(ch chan<- prometheus.Metric) {
	c.collectDamage(ch)
	c.collectDedupTotals(ch)
	for _, ci := range c.machine.ChannelsWithIDs() {
		if dedupInTrouble(&ci) {
			c.collectDedup(ch, &ci)
		}
	}
}

// dedupInTrouble is true well before an alert about the channel's ids would be.
func dedupInTrouble(ci *fsm.ChannelInfo) bool {
	return ci.DedupFull > 0.5 || ci.DedupWindow < int64(ci.Spec.Dedup.Window)
}

func (c *stateMetrics) collectDamage(ch chan<- prometheus.Metric) {
	ch <- prometheus.MustNewConstMetric(c.damaged, prometheus.CounterValue, float64(c.machine.DamagedCheckpoints()))
}

func (c *stateMetrics) collectDedupTotals(ch chan<- prometheus.Metric) {
	ids := c.machine.Dedup()
	ch <- prometheus.MustNewConstMetric(c.dedupBytes, prometheus.GaugeValue, float64(ids.Bytes))
	ch <- prometheus.MustNewConstMetric(c.dedupBound, prometheus.GaugeValue, float64(ids.Bound))
}

func (c *stateMetrics) collectDedup(ch chan<- prometheus.Metric, ci *fsm.ChannelInfo) {
	ch <- prometheus.MustNewConstMetric(c.keys, prometheus.GaugeValue, float64(ci.DedupKeys), ci.Name)
	ch <- prometheus.MustNewConstMetric(c.window, prometheus.GaugeValue, float64(ci.DedupWindow)/1e9, ci.Name)
	ch <- prometheus.MustNewConstMetric(c.declared, prometheus.GaugeValue, ci.Spec.Dedup.Window.Duration().Seconds(), ci.Name)
	ch <- prometheus.MustNewConstMetric(c.full, prometheus.GaugeValue, ci.DedupFull, ci.Name)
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
