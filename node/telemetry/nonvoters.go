package telemetry

import (
	"time"

	"github.com/hashicorp/raft"
	"github.com/prometheus/client_golang/prometheus"

	"penstock/cluster"
	"penstock/fsm/command"
)

// Membership is the part of cluster.Cluster that NonvoterLag uses.
type Membership interface {
	IsLeader() bool
	Members() []cluster.Member
	Committed() uint64
	Now() time.Time
}

// Log is this node's log.
type Log interface {
	FirstIndex() (uint64, error)
	GetLog(index uint64, out *raft.Log) error
}

// stampSearch bounds the entries that are read to find a stamp. Raft's own entries have none, and come only a few in a row.
const stampSearch = 64

var nonvoterLag = prometheus.NewDesc("penstock_cluster_nonvoter_lag_seconds",
	"Age of the oldest committed entry that a member without a vote has not confirmed, or 0; only the leader reports it.",
	[]string{"member"}, nil)

// NonvoterLag exports how much a recovery from each nonvoter would lose now. The leader finds that in its own log, so the
// figure also grows while the nonvoter is unreachable, and stays 0 in an idle cluster. Other nodes export nothing,
// because one that is cut off would take its own old news for the nonvoter's lag.
type NonvoterLag struct {
	Cluster Membership
	Log     Log
}

// Describe implements prometheus.Collector.
func (l NonvoterLag) Describe(ch chan<- *prometheus.Desc) { ch <- nonvoterLag }

// Collect implements prometheus.Collector.
func (l NonvoterLag) Collect(ch chan<- prometheus.Metric) {
	if !l.Cluster.IsLeader() {
		return
	}

	for _, m := range l.Cluster.Members() {
		if m.Suffrage == "voter" || m.Replacement != "" {
			continue
		}
		ch <- prometheus.MustNewConstMetric(nonvoterLag, prometheus.GaugeValue, l.of(m).Seconds(), m.ID)
	}
}

func (l NonvoterLag) of(m cluster.Member) time.Duration {
	first, err := l.Log.FirstIndex()
	if err != nil {
		return max(0, m.LastContact)
	}

	// If the next entry that the member needs has been deleted, both values are only lower bounds.
	if m.LastIndex+1 < first {
		return max(l.ageFrom(first), m.LastContact)
	}
	return l.ageFrom(m.LastIndex + 1)
}

// ageFrom returns the age of the first committed entry from index on that has a stamp, or 0.
func (l NonvoterLag) ageFrom(index uint64) time.Duration {
	for last := min(l.Cluster.Committed(), index+stampSearch); index <= last; index++ {
		var stored raft.Log
		if err := l.Log.GetLog(index, &stored); err != nil || stored.Type != raft.LogCommand {
			continue
		}
		if entry, err := command.DecodeEntry(stored.Data); err == nil && entry.Stamp > 0 {
			return max(0, l.Cluster.Now().Sub(time.Unix(0, entry.Stamp)))
		}
	}
	return 0
}
