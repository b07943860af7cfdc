package node

import (
	"fmt"
	"log/slog"
	"maps"
	"os"
	"slices"
	"sync/atomic"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"penstock/cluster/gossip"
	"penstock/internal/accesslog"
	"penstock/internal/certs"
	"penstock/internal/secret"
	"penstock/node/access"
	"penstock/node/config"
)

func (n *Node) openAccess() (err error) {
	if n.access, err = access.Open(n.cfg.Access(os.Getenv, n.log)); err != nil {
		return err
	}
	n.accessLog = accesslog.New(n.log, n.registry)

	if n.access.Enabled() && n.cfg.Auth.Tokens == "" {
		n.log.Warn("every client will be rejected: auth.issuer is set, but no token file (auth.tokens) maps claims to roles")
	}

	n.registry.MustRegister(prometheus.NewGaugeFunc(prometheus.GaugeOpts{
		Name: "penstock_node_oidc_issuer_failing",
		Help: "1 if the last attempt to fetch the OIDC issuer's keys failed.",
	}, func() float64 {
		if n.access.IssuerFailing() {
			return 1
		}
		return 0
	}))
	n.registry.MustRegister(prometheus.NewGaugeFunc(prometheus.GaugeOpts{
		Name: "penstock_node_tokens_reload_failing",
		Help: "1 while the node cannot load its token file and uses the previous tokens.",
	}, func() float64 {
		if n.access.ReloadFailing() {
			return 1
		}
		return 0
	}))

	n.registry.MustRegister(prometheus.NewGaugeFunc(prometheus.GaugeOpts{
		Name: "penstock_node_unguarded",
		Help: "1 while the node listens beyond loopback without tokens, although no setting allows that.",
	}, func() float64 {
		if n.cfg.UnguardedPort() != "" && !n.access.Enabled() { // A reload may have added tokens.
			return 1
		}
		return 0
	}))

	return nil
}

// checkGuarded keeps a new node from serving the network without tokens. One that has a log starts and reports a finding
// instead, because an upgrade must not take it down.
func (n *Node) checkGuarded() error {
	// A local log has yet to be applied. One in a bucket has been, and gets its first entry as soon as it is opened.
	_, hasData := n.machine.HashKey()
	if n.cfg.WAL.Storage != config.StorageS3 && n.wal.Stats().Last > 0 {
		hasData = true
	}

	port := n.cfg.UnguardedPort()
	if port == "" || hasData {
		return nil
	}
	return fmt.Errorf("%s is not loopback, and the node has no tokens: set auth.tokens (docs/operate/access.md), or set "+
		"auth.allow_anonymous: true to let anyone on the network send and read events", port)
}

// CheckGossipKeys verifies that the references in cluster.gossip_keys resolve to valid keys.
func (o Options) CheckGossipKeys(c config.Config) error {
	_, err := o.gossipKeys(c)
	return err
}

// gossipKeys resolves cluster.gossip_keys. Errors name the reference, never the key.
func (o Options) gossipKeys(c config.Config) ([][]byte, error) {
	if len(o.GossipKeys) > 0 {
		return o.GossipKeys, nil
	}

	var keys [][]byte
	for _, ref := range c.Cluster.GossipKeys {
		text, err := secret.Resolve(ref)
		if err != nil {
			return nil, fmt.Errorf("cluster.gossip_keys: %w; `penstock cluster keygen` creates a key; use the same key on all nodes", err)
		}
		key, err := gossip.ParseKey(text)
		if err != nil {
			return nil, fmt.Errorf("cluster.gossip_keys: %s: %w", ref, err)
		}
		keys = append(keys, key)
	}
	return keys, nil
}

// tlsPorts is the TLS state of a node, and the collector of its metrics.
type tlsPorts struct {
	store              *certs.Store // nil if every port is off
	http, raft, gossip *certs.Port
	failures           atomic.Int64         // reloads that failed in a row
	loggedExpiry       map[string]time.Time // by certificate; only reload uses it
}

// CheckTLS returns the error that the files of the tls section would cause at the start of a node.
func CheckTLS(c config.Config) error {
	_, err := openTLS(c)
	return err
}

func openTLS(c config.Config) (*tlsPorts, error) {
	t := &tlsPorts{loggedExpiry: map[string]time.Time{}}

	var err error
	switch {
	case c.TLS.BetweenNodes():
		t.store, err = certs.Open(c.TLS.Files(), certs.Identity{Cluster: c.Cluster.Name, Kind: certs.Node, Name: c.Node.ID})
	case c.TLS.Mode(c.TLS.HTTP) != certs.Off:
		t.store, err = certs.Open(c.TLS.Files(), certs.Identity{})
	}
	if err != nil {
		return nil, err
	}

	t.http = certs.NewPort(c.TLS.Mode(c.TLS.HTTP), t.store)
	t.raft = certs.NewPort(c.TLS.Mode(c.TLS.Raft), t.store)
	t.gossip = certs.NewPort(c.TLS.Mode(c.TLS.Gossip), t.store)
	return t, nil
}

// reload picks up changed files, and logs a certificate that has expired. It runs once a second.
func (t *tlsPorts) reload(log *slog.Logger) {
	if t.store == nil {
		return
	}

	changed, err := t.store.Reload()
	t.logExpired(log)
	if err != nil {
		// One failure is normal, because certificate and key are replaced in turn. After that, log once a minute.
		if t.failures.Add(1)%60 == 2 {
			log.Error("TLS files not reloaded; the previous ones stay in use", "error", err)
		}
		return
	}

	t.failures.Store(0)
	if changed {
		cert := t.store.Current().Certificate()
		log.Info("TLS files reloaded", "serial", cert.SerialNumber.Text(16), "expires", cert.NotAfter)
	}
}

// logExpired logs each expired certificate once. Other nodes and clients may simply close their connections, so nothing
// else would reveal the cause.
func (t *tlsPorts) logExpired(log *slog.Logger) {
	for name, at := range t.store.Current().Expiry() {
		if time.Now().After(at) && !t.loggedExpiry[name].Equal(at) {
			t.loggedExpiry[name] = at
			log.Error("a certificate of this node has expired; replace its files", "certificate", name, "expired", at)
		}
	}
}

// expired returns an error that names the certificate which expired first, or nil.
func (t *tlsPorts) expired() error {
	if t.store == nil {
		return nil
	}

	expiry := t.store.Current().Expiry()
	first := slices.MinFunc(slices.Sorted(maps.Keys(expiry)), func(a, b string) int { return expiry[a].Compare(expiry[b]) })
	if !time.Now().After(expiry[first]) {
		return nil
	}
	return fmt.Errorf("its %s certificate expired at %s", first, expiry[first].UTC().Format(time.RFC3339))
}

var (
	tlsModeDesc = prometheus.NewDesc("penstock_tls_mode",
		"1 for the TLS mode of each port: off, accept or require.", []string{"port", "mode"}, nil)
	tlsPlaintextDesc = prometheus.NewDesc("penstock_tls_plaintext_connections_total",
		"Connections that arrived without TLS at a port in the mode accept or require.", []string{"port"}, nil)
	tlsExpiryDesc = prometheus.NewDesc("penstock_tls_expiry_timestamp_seconds",
		"Unix time at which a certificate in use expires: node, http or ca.", []string{"certificate"}, nil)
	tlsFailingDesc = prometheus.NewDesc("penstock_tls_reload_failing",
		"1 while the node cannot load its TLS files and uses the previous ones.", nil, nil)
)

// Describe implements prometheus.Collector.
func (t *tlsPorts) Describe(out chan<- *prometheus.Desc) {
	for _, d := range []*prometheus.Desc{tlsModeDesc, tlsPlaintextDesc, tlsExpiryDesc, tlsFailingDesc} {
		out <- d
	}
}

// Collect implements prometheus.Collector.
func (t *tlsPorts) Collect(out chan<- prometheus.Metric) {
	for name, port := range map[string]*certs.Port{"http": t.http, "raft": t.raft, "gossip": t.gossip} {
		out <- prometheus.MustNewConstMetric(tlsModeDesc, prometheus.GaugeValue, 1, name, string(port.Mode()))
		out <- prometheus.MustNewConstMetric(tlsPlaintextDesc, prometheus.CounterValue, float64(port.Plaintext()), name)
	}
	out <- prometheus.MustNewConstMetric(tlsFailingDesc, prometheus.GaugeValue, float64(min(1, t.failures.Load())))

	if t.store == nil {
		return
	}
	for name, at := range t.store.Current().Expiry() {
		out <- prometheus.MustNewConstMetric(tlsExpiryDesc, prometheus.GaugeValue, float64(at.Unix()), name)
	}
}
