package cluster

import (
	"github.com/prometheus/client_golang/prometheus"

	"penstock/cluster/gossip"
)

type metrics struct {
	isLeader, termGauge, commit, applied, floor prometheus.Gauge
	clockDeviation, timeOffset, pinned          prometheus.Gauge
	leaderChanges                               prometheus.Counter
	inDoubt, damagedEntries                     prometheus.Gauge
	repaired, doubtElections, damagedSnapshots  prometheus.Counter
	proposals, installs, rejected               *prometheus.CounterVec
	gossipNodes                                 *prometheus.GaugeVec
	all                                         []prometheus.Collector
	reg                                         prometheus.Registerer
}

// newMetrics creates the penstock_cluster_* metrics, and registers them unless reg is nil.
func newMetrics(reg prometheus.Registerer) (*metrics, error) {
	m := &metrics{reg: reg}
	gauge := func(name, help string) prometheus.Gauge {
		g := prometheus.NewGauge(prometheus.GaugeOpts{Namespace: "penstock", Subsystem: "cluster", Name: name, Help: help})
		m.all = append(m.all, g)
		return g
	}

	m.isLeader = gauge("is_leader", "1 if this node is the leader, else 0.")
	m.termGauge = gauge("term", "Raft term of this node.")
	m.commit = gauge("commit_index", "Highest log index known to this node as committed.")
	m.applied = gauge("applied_index", "Highest log index applied by this node.")
	m.floor = gauge("floor_index", "Lowest log index still needed by the state machine.")
	m.clockDeviation = gauge("clock_deviation_seconds", "Difference between this node's wall clock and the median of the voters' clocks; 0 without reports from them.")
	m.timeOffset = gauge("time_offset_seconds", "Difference between the time that Penstock shows and uses for deliver_at, and the median of the voters' wall clocks.")
	m.pinned = gauge("pinned_transfers", "Running snapshot transfers; the log they need is kept.")

	m.leaderChanges = prometheus.NewCounter(prometheus.CounterOpts{
		Namespace: "penstock",
		Subsystem: "cluster",
		Name:      "leader_changes_total",
		Help:      "Changes of the leader seen by this node.",
	})
	m.proposals = prometheus.NewCounterVec(prometheus.CounterOpts{
		Namespace: "penstock",
		Subsystem: "cluster",
		Name:      "proposals_total",
		Help:      "Proposals by this node, by result: committed, not_committed or unknown.",
	}, []string{"outcome"})
	m.installs = prometheus.NewCounterVec(prometheus.CounterOpts{
		Namespace: "penstock",
		Subsystem: "cluster",
		Name:      "installs_total",
		Help:      "Snapshot installations by direction; more than a few an hour is a fault.",
	}, []string{"direction"})
	m.rejected = prometheus.NewCounterVec(prometheus.CounterOpts{
		Namespace: "penstock",
		Subsystem: "cluster",
		Name:      "rejected_nodes_total",
		Help:      "Rejected nodes, by reason: conflict (the same id twice), foreign (another cluster), key (wrong gossip key), removed (a former member) or version (incompatible program).",
	}, []string{"reason"})
	m.gossipNodes = prometheus.NewGaugeVec(prometheus.GaugeOpts{
		Namespace: "penstock",
		Subsystem: "cluster",
		Name:      "gossip_nodes",
		Help:      "Nodes seen by gossip, this one included, by state: alive, dead or left.",
	}, []string{"state"})

	m.inDoubt = gauge("in_doubt", "1 while this node may lack acknowledged entries. It does not vote or lead until it has caught up.")
	m.damagedEntries = gauge("damaged_entries", "Damaged log entries, not repaired yet.")
	counter := func(name, help string) prometheus.Counter {
		n := prometheus.NewCounter(prometheus.CounterOpts{Namespace: "penstock", Subsystem: "cluster", Name: name, Help: help})
		m.all = append(m.all, n)
		return n
	}
	m.repaired = counter("repaired_entries_total", "Lost log entries restored from another node.")
	m.doubtElections = counter("doubt_elections_total", "Elections in which nodes in doubt took part, because the other voters were not a majority. The longest log won.")
	m.damagedSnapshots = counter("damaged_snapshots_total", "Damaged snapshots, renamed and kept.")
	m.all = append(m.all, m.leaderChanges, m.proposals, m.installs, m.rejected, m.gossipNodes)

	// Create every series up front, so that it is exported as zero.
	for _, r := range []string{"conflict", "foreign", "key", "removed", "tls", "version"} {
		m.rejected.WithLabelValues(r)
	}
	for _, s := range []gossip.State{gossip.Alive, gossip.Dead, gossip.Left} {
		m.gossipNodes.WithLabelValues(string(s))
	}
	for _, o := range []string{"committed", "not_committed", "unknown"} {
		m.proposals.WithLabelValues(o)
	}
	for _, d := range []string{"sent", "received"} {
		m.installs.WithLabelValues(d)
	}

	if reg == nil {
		return m, nil
	}
	for i, col := range m.all {
		if err := reg.Register(col); err != nil {
			m.all = m.all[:i]
			m.close()
			return nil, err
		}
	}
	return m, nil
}

func (m *metrics) close() {
	if m.reg == nil {
		return
	}
	for _, c := range m.all {
		m.reg.Unregister(c)
	}
}

func (m *metrics) observe(leads bool, term uint64) {
	m.isLeader.Set(0)
	if leads {
		m.isLeader.Set(1)
	}
	m.termGauge.Set(float64(term))
}

// progress updates the gauges for the log's indexes, its damage, and whether the node is in doubt.
func (m *metrics) progress(c *base) {
	if in := c.view.instance(); in != nil {
		m.commit.Set(float64(min(in.raft.CommitIndex(), c.replica.Log.Durable())))
	}

	applied, _ := c.replica.State.Applied()
	m.applied.Set(float64(applied))
	m.floor.Set(float64(c.replica.State.Floor()))
	m.pinned.Set(float64(c.replica.Floor.Pinned()))
	m.damagedEntries.Set(float64(c.replica.LostEntries()))

	m.inDoubt.Set(0)
	if c.replica.InDoubt() {
		m.inDoubt.Set(1)
	}
}

func (m *metrics) proposal(err *ProposeError) {
	outcome := "committed"
	if err != nil {
		outcome = map[Outcome]string{NotCommitted: "not_committed", Unknown: "unknown"}[err.Outcome]
	}
	m.proposals.WithLabelValues(outcome).Inc()
}
