package telemetry

import (
	"fmt"
	"runtime"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/collectors"

	"penstock/cluster"
	"penstock/fsm"
)

// NewRegistry returns the registry of one node: every part registers its own metrics with it.
func NewRegistry() *prometheus.Registry {
	r := prometheus.NewRegistry()
	r.MustRegister(collectors.NewGoCollector(), collectors.NewProcessCollector(collectors.ProcessCollectorOpts{}))
	return r
}

// Register adds the metrics of the replicated state, the quorum, the versions, and the Raft and gossip libraries.
// Call it once for each registry.
func Register(r prometheus.Registerer, version string, m *fsm.Machine, c *cluster.Cluster) error {
	b, err := processBridge()
	if err != nil {
		return fmt.Errorf("metrics of the libraries: %w", err)
	}
	r.MustRegister(b.all...)
	r.MustRegister(versionMetrics(version, m)...)
	r.MustRegister(newStateMetrics(m), newQuorumMetrics(c.Members), pendingAge{m, c.Now})
	return nil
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
