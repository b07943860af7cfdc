package telemetry

import (
	"fmt"
	"runtime"
	"sync"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/collectors"
	dto "github.com/prometheus/client_model/go"

	"penstock/cluster"
	"penstock/fsm"
	"penstock/internal/waitlock"
)

// Registry holds the metrics of one node: every part registers its own with it. It bounds the series of a scrape
// (docs/reference/metrics.md), so no part needs to. It is safe for concurrent use.
type Registry struct {
	*prometheus.Registry

	mu      sync.Mutex
	sources map[string]*prometheus.Registry // for Reading, by the metric's name; each has one collector
	choose  func() naming                   // names everything until the node has a state

	scraping waitlock.Mutex // guards the rest, and the merger around each collector
	naming   naming         // of the running scrape
	merged   *prometheus.GaugeVec
}

// NewRegistry returns a registry that has only its own metric.
func NewRegistry() *Registry {
	r := &Registry{
		Registry: prometheus.NewRegistry(),
		sources:  map[string]*prometheus.Registry{},
		choose:   func() naming { return naming{} },
		merged: prometheus.NewGaugeVec(prometheus.GaugeOpts{
			Name: "penstock_metrics_merged",
			Help: "How many have no series of their own, by kind: channels, emitters (with sources), and troubled for those of both that need attention.",
		}, []string{"kind"}),
	}
	r.MustRegister(r.merged)
	return r
}

// RegisterProcess adds the metrics of the process and of Go's runtime.
func (r *Registry) RegisterProcess() {
	r.MustRegister(collectors.NewGoCollector(), collectors.NewProcessCollector(collectors.ProcessCollectorOpts{}))
}

// Register implements prometheus.Registerer.
func (r *Registry) Register(c prometheus.Collector) error {
	if err := r.Registry.Register(&merger{Collector: c, naming: &r.naming}); err != nil {
		return err
	}

	alone := prometheus.NewRegistry()
	if err := alone.Register(withoutIdle{c}); err != nil {
		return err
	}

	descs := make(chan *prometheus.Desc)
	go func() {
		defer close(descs)
		c.Describe(descs)
	}()

	r.mu.Lock()
	defer r.mu.Unlock()
	for desc := range descs {
		r.sources[metricName(desc)] = alone
	}
	return nil
}

// MustRegister implements prometheus.Registerer.
func (r *Registry) MustRegister(all ...prometheus.Collector) {
	for _, c := range all {
		if err := r.Register(c); err != nil {
			panic(err)
		}
	}
}

// Gather implements prometheus.Gatherer. It merges the series of the channels and emitters beyond the bound.
func (r *Registry) Gather() ([]*dto.MetricFamily, error) {
	r.mu.Lock()
	choose := r.choose
	r.mu.Unlock()

	r.scraping.Lock()
	defer r.scraping.Unlock()

	r.naming = choose()
	r.merged.WithLabelValues("channels").Set(float64(r.naming.mergedChannels))
	r.merged.WithLabelValues("emitters").Set(float64(r.naming.mergedEmitters))
	r.merged.WithLabelValues("troubled").Set(float64(r.naming.mergedTroubled))

	return r.Registry.Gather()
}

// addState adds the metrics of the replicated state, and lets that state decide which series are merged.
func (r *Registry) addState(m *fsm.Machine, now func() time.Time, oldestDue OldestDue) {
	r.MustRegister(newStateMetrics(m), pendingAge{m, now, oldestDue})
	r.mu.Lock()
	defer r.mu.Unlock()
	r.choose = func() naming { return chooseNames(m, now()) }
}

// Register adds the metrics of the replicated state, the quorum, the versions, and the Raft and gossip libraries.
// Call it once for each registry.
func Register(r *Registry, version string, m *fsm.Machine, c *cluster.Cluster, oldestDue OldestDue) error {
	b, err := processBridge()
	if err != nil {
		return fmt.Errorf("metrics of the libraries: %w", err)
	}

	r.MustRegister(b.all...)
	r.MustRegister(versionMetrics(version, m)...)
	r.MustRegister(newQuorumMetrics(c.Members))
	r.addState(m, c.Now, oldestDue)
	return nil
}

// versionMetrics show the progress of an upgrade.
func versionMetrics(version string, m *fsm.Machine) []prometheus.Collector {
	return []prometheus.Collector{
		prometheus.NewGaugeFunc(prometheus.GaugeOpts{
			Name:        "penstock_build_info",
			Help:        "Always 1; the labels version and goversion describe the binary.",
			ConstLabels: prometheus.Labels{"version": version, "goversion": runtime.Version()},
		}, func() float64 { return 1 }),
		prometheus.NewGaugeFunc(prometheus.GaugeOpts{
			Name: "penstock_fsm_feature_level",
			Help: "Feature level of the cluster; it never falls.",
		}, func() float64 { return float64(m.Feature()) }),
		prometheus.NewGaugeFunc(prometheus.GaugeOpts{
			Name: "penstock_fsm_supported_feature_level",
			Help: "Highest feature level of this binary.",
		}, func() float64 { return fsm.FeatureLevel }),
	}
}
