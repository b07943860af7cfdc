package telemetry

import (
	"github.com/prometheus/client_golang/prometheus"

	"penstock/cluster"
)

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
		q.replacing: replacing,
		q.voters:    voters,
		q.reachable: reachable,
		q.spare:     reachable - (voters/2 + 1),
	} {
		ch <- prometheus.MustNewConstMetric(d, prometheus.GaugeValue, float64(v))
	}
}
