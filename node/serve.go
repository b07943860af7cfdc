package node

import (
	"context"
	"encoding/hex"
	"net"
	"net/http"
	"runtime"
	"slices"
	"strings"
	"time"

	"penstock/event"
	"penstock/fsm"
	"penstock/internal/delivery"
	"penstock/internal/limit/cores"
	"penstock/internal/secret"
	"penstock/internal/spec"
	"penstock/node/access/oidc"
	"penstock/node/api"
	"penstock/node/api/listen"
	"penstock/node/config"
	"penstock/node/console"
	"penstock/node/diagnose"
	"penstock/node/dispatch/deadletter"
	"penstock/node/explain"
	"penstock/node/history"
	"penstock/node/ingest"
	"penstock/node/ingest/offsets"
	"penstock/node/ingest/offsets/dynamo"
	"penstock/node/ingest/source"
	"penstock/node/search"
	"penstock/node/storage/logread"
	"penstock/plugin"
)

func (n *Node) openAPI() {
	reader := n.clientReader()
	n.api = api.New(n.cfg.Limits.Request.Duration(), api.Deps{
		Alive:             n.filters.Check,
		Deadline:          n.storage.Deadline(),
		NodeID:            n.cfg.Node.ID,
		Access:            n.access,
		AccessLog:         n.accessLog,
		OpenMetrics:       n.cfg.Auth.OpenMetrics,
		CheckSettings:     n.checkSettings,
		OneDisk:           n.opts.OneDisk,
		InDataDir:         n.sinkDeps().InDataDir,
		Cluster:           vacating{n.cluster, n.vacancy()},
		Machine:           n.machine,
		Reader:            reader,
		Log:               n.wal,
		Ready:             n.ready,
		HistoryAwaited:    func() error { return n.copier.Load().Awaited() },
		Ingest:            n.ingest,
		Explain:           explain.New(n.machine, reader, n.pending, n.deadLetters, n.cluster.Now),
		Cores:             n.cores,
		Diagnosis:         n.diagnosis,
		Catalog:           n.catalog,
		Search:            search.New(n.machine, reader, n.filters),
		Jobs:              n.jobs,
		Offsets:           n.offsets,
		Forecast:          n.forecast,
		Scan:              n.cfg.DeadLetter.Scan.Duration(),
		Queues:            n.queues,
		ServesSQS:         n.cfg.Node.SQS != "",
		TraceReceive:      n.tracer.Receive,
		Sources:           n.sources,
		Gatherer:          n.registry,
		Metrics:           n.registry,
		Panics:            n.panics,
		Logger:            n.log,
		Plugins:           n.plugins,
		Audit:             n.audit,
		DeadLetters:       n.deadLetters,
		Pending:           n.pending,
		Volume:            n.volume,
		Secrets:           n.secrets,
		Backups:           n.backups,
		BackupRecipients:  n.backupRecipients,
		WallClocks:        n.cluster.WallClocks,
		BackupDestination: n.backupDestination(),
	})
}

// clientReader returns the log reader that all API routes must use.
func (n *Node) clientReader() *logread.Reader {
	return n.reader.Over(n.history).ForClients(n.cluster.Now)
}

func (n *Node) openIngest() {
	n.cores = cores.New(runtime.GOMAXPROCS(0))
	n.ingest = ingest.New(ingestConfig(n.cfg.Limits), ingest.Deps{
		Machine: n.machine,
		Cluster: n.cluster,
		Log:     n.wal,
		Cores:   n.cores,
		Secrets: n.secrets,
		Metrics: n.registry,
		Logger:  n.log,
		MaxOpen: int64(n.cfg.DeadLetter.MaxOpen),
		Tracer:  n.tracer,
	})
}

func ingestConfig(l config.Limits) ingest.Config {
	return ingest.Config{
		Limits: event.Limits{
			EventBytes: int(l.EventBytes),
			BodyBytes:  int(l.BodyBytes),
			Events:     l.Events,
			Depth:      l.Depth,
		},
		InFlight:      min(l.InFlight, l.Connections), // otherwise one caller's quota could hold every connection
		InFlightBytes: int64(l.InFlightBytes),
	}
}

func (n *Node) openSources() {
	n.sources = source.New(source.Deps{
		NodeID:  n.cfg.MemberID(),
		Machine: n.machine,
		Cluster: n.cluster,
		Lease:   n.cluster.Lease(),
		Ingest:  n.ingest,
		Grace:   emitterGrace(time.Duration(n.cfg.Drain)),
		Logger:  n.log,
		Tracer:  n.tracer,
		Supervise: func(info fsm.SourceInfo) source.Supervisor {
			history := n.machine.HistoryID()
			return source.Hosted{Supervisor: n.plugins.Supervise(info.Spec.Plugin, &plugin.Instance{
				Role:       plugin.RoleSource,
				ClusterId:  hex.EncodeToString(history[:]),
				Channel:    info.Channel,
				Name:       info.Name,
				Generation: info.ChannelIndex,
				Epoch:      n.machine.PluginEpoch(info.Ref, info.Epoch),
			})}
		},
	})
	n.registry.MustRegister(n.sources)
}

// OpenOffsetsTable returns the table that cfg names. It needs no running node.
func OpenOffsetsTable(ctx context.Context, cfg config.Config) (*dynamo.Table, error) {
	o := cfg.Offsets
	return dynamo.Open(ctx, dynamo.Config{
		Table:       o.Table,
		ClusterName: cfg.Cluster.Name,
		Region:      o.Region,
		Endpoint:    o.Endpoint,
	})
}

func (n *Node) openOffsets(ctx context.Context) (err error) {
	deps := offsets.Deps{Machine: n.machine, Cluster: n.cluster, Metrics: n.registry, Logger: n.log}
	if n.cfg.Offsets.Table != "" {
		if n.offsetsTable, err = OpenOffsetsTable(ctx, n.cfg); err != nil {
			return err
		}
		deps.Table = n.offsetsTable
	}

	n.offsets = offsets.New(deps)
	return nil
}

// serveSQS serves the SQS port, with the TLS settings and the limits of the HTTP port. It returns the server.
func (n *Node) serveSQS(listener net.Listener, served chan<- error) *http.Server {
	handler := n.api.SQS(api.SQSConfig{URL: strings.TrimSuffix(n.cfg.Node.SQSURL, "/"), Evictable: listen.Evictable})

	// On this port a header alone does not authenticate a client, so connections stay anonymous.
	unnamed := func(*http.Request) string { return "" }
	server := n.server(handler, unnamed, n.api.Longest()+spec.MaxWait)

	limited := n.listeners[0].Beside(listener, listen.LimitsOf(n.cfg.Limits))
	n.listeners = append(n.listeners, limited)
	go func() { served <- n.tls.http.Serve(server, limited, listen.Serve) }()
	return server
}

// withConsole puts the console in front of the API, unless it is switched off. See console.Config for secrets.
func (n *Node) withConsole(api http.Handler, secrets func() [][]byte) http.Handler {
	settings := n.cfg.Console
	if !settings.Enabled {
		return api
	}

	cfg := console.Config{
		NodeID:    n.cfg.Node.ID,
		Cluster:   n.cfg.Cluster.Name,
		API:       api,
		Cores:     n.cores,
		Secrets:   secrets,
		TraceURL:  settings.TraceURL,
		Demo:      n.opts.Demo,
		Logger:    n.log,
		AccessLog: n.accessLog,
	}
	if settings.URL != "" {
		cfg.URL = strings.TrimSuffix(settings.URL, "/") + "/"
		cfg.Issuer = &oidc.Login{
			Config:   n.cfg.Access(nil, n.log).OIDC,
			Callback: cfg.URL + "callback",
			Secret:   func() (string, error) { return secret.Resolve(settings.ClientSecret) },
		}
	}

	return console.New(cfg)
}

// cookieSecrets returns the secrets for the console's cookies. Each one joins the dedup hash key, which every node gets
// from the log, with a gossip key. Unlike the hash key, gossip keys are not in backups and can be rotated. A single-node
// cluster may have no gossip key.
func (n *Node) cookieSecrets() (secrets [][]byte) {
	hashKey, ok := n.machine.HashKey()
	if !ok {
		return nil
	}

	gossipKeys := *n.gossipKeys.Load()
	if len(gossipKeys) == 0 {
		return [][]byte{hashKey[:]}
	}

	for _, gossipKey := range gossipKeys {
		secrets = append(secrets, slices.Concat(hashKey[:], gossipKey))
	}
	return secrets
}

// noSecrets is cookieSecrets for a standby, which has no state machine yet.
func noSecrets() [][]byte { return nil }

// openDiagnosis opens the parts that tell an operator what is wrong.
func (n *Node) openDiagnosis() {
	n.catalog = deadletter.NewCatalog(deadletter.CatalogDeps{
		Machine:   n.machine,
		Reader:    n.reader,
		Cores:     n.cores,
		Attempts:  n.deadLetters.Attempts,
		Violation: n.violation,
	})

	n.sampler = &history.Sampler{
		Rings:    new(history.Rings),
		Machine:  n.machine,
		Now:      n.cluster.Now,
		Status:   n.runners.Status,
		Attempts: n.attempts,
		Current:  func() bool { return n.cluster.Status().Ready && n.cluster.Lease().Valid() },
		HasSpace: func() bool { return !n.wal.Stats().LowWater },
		FS:       n.storage.Dir.FS,
		Path:     n.storage.Dir.Join("history.gz"),
		Logger:   n.log,
	}

	n.diagnosis = diagnose.New(diagnose.Deps{
		NodeID:            n.cfg.MemberID(),
		Name:              n.cfg.Node.ID,
		Cluster:           n.cluster,
		Machine:           n.machine,
		Runners:           n.runners,
		Relocated:         n.placer.Relocated,
		Sources:           n.sources.HealthHere,
		Ready:             n.ready,
		Catalog:           n.catalog,
		Rings:             n.sampler.Rings,
		Forecast:          n.forecast,
		Metrics:           n.registry,
		Logger:            n.log,
		Cores:             n.cores,
		Reader:            n.clientReader(),
		Filters:           n.filters,
		Attempts:          n.attempts,
		Webhooks:          n.ingest,
		Log:               n.wal.Stats,
		Tokens:            n.access.Tokens,
		ContinuousBackup:  n.continuousBackup,
		CertificateExpiry: n.cluster.CertificateExpiry,
		BackupSettings:    n.backupSettings(),
		Backups:           n.backups.Metrics.State,
		BackupEvery:       time.Duration(n.cfg.Backup.Every),
		BackupWarn:        n.cfg.Backup.Warn,
		Version:           n.opts.Version,
		SupportedLevel:    fsm.FeatureLevel,
		PinnedLevel:       uint64(n.cfg.Cluster.MaxFeatureLevel),
	})

	n.registry.MustRegister(n.diagnosis)
	n.tls.http.OnFailedHandshake(n.diagnosis.NoteFailedHandshake)
}

// oldestDue implements telemetry.OldestDue.
func (n *Node) oldestDue(ctx context.Context, ref delivery.EmitterRef) time.Time {
	status, _ := n.runners.Status(ctx, ref)
	return status.Oldest
}

// violation implements deadletter.CatalogDeps.Violation.
func (n *Node) violation(ctx context.Context, ch fsm.ChannelInfo, e event.Event) string {
	v, err := n.ingest.Cause(ctx, ch, e)
	if err != nil || v == nil {
		return ""
	}

	// The reason for a wrong type already begins with the field's name.
	if v.Field == "type" {
		return v.Reason
	}
	return v.Field + ": " + v.Reason
}

// startDebug serves pprof on the debug address, if one is set. The configuration only allows loopback addresses.
func (n *Node) startDebug() (stop func(), err error) {
	if n.cfg.Node.Debug == "" {
		return func() {}, nil
	}

	listener, err := n.opts.Network.Listen(net.ListenConfig{}, n.cfg.Node.Debug)
	if err != nil {
		return nil, listenError("node.debug", n.cfg.Node.Debug, err)
	}

	server := &http.Server{
		Handler:           listen.Handler(n.api.Profiles(), n.clientName),
		ConnContext:       listen.ConnContext,
		ReadHeaderTimeout: 5 * time.Second,
		IdleTimeout:       time.Minute,
	}

	limited := listen.Limit(listener, listen.Limits{Served: 8, Crowded: 1, PerAddress: 16})
	go func() { _ = listen.Serve(server, limited) }()
	return func() { _ = server.Close() }, nil
}
