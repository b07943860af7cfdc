package node

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"log/slog"
	"sync"
	"sync/atomic"
	"time"

	"penstock/cluster"
	"penstock/cluster/peer"
	"penstock/cluster/replica"
	"penstock/dlq"
	"penstock/emit"
	"penstock/emit/target"
	"penstock/emit/webhook"
	"penstock/fsm"
	"penstock/fsm/command"
	"penstock/internal/accesslog"
	"penstock/internal/cores"
	"penstock/internal/delivery"
	"penstock/internal/pluginhost"
	"penstock/internal/secret"
	"penstock/node/access"
	"penstock/node/access/peerauth"
	"penstock/node/api"
	"penstock/node/api/listen"
	"penstock/node/audit"
	"penstock/node/config"
	"penstock/node/diagnose"
	"penstock/node/dispatch/deadletter"
	"penstock/node/dispatch/job"
	"penstock/node/dispatch/owner"
	"penstock/node/dispatch/queue"
	"penstock/node/dispatch/routing"
	"penstock/node/explain"
	"penstock/node/history"
	"penstock/node/ingest"
	"penstock/node/ingest/offsets"
	"penstock/node/ingest/offsets/dynamo"
	"penstock/node/ingest/source"
	"penstock/node/search"
	"penstock/node/storage"
	"penstock/node/storage/backup"
	"penstock/node/storage/backup/chain"
	"penstock/node/storage/backup/encryption"
	"penstock/node/storage/logread"
	"penstock/node/storage/retention"
	"penstock/node/telemetry"
	"penstock/node/tracing"
	"penstock/node/tracing/export"
	"penstock/wal"
	"penstock/wal/bucket"
)

// entryCacheBytes bounds the decoded entries that tail and the emitters share.
const entryCacheBytes = 64 << 20

// Node is one running node.
type Node struct {
	cfg  config.Config // as it was at startup
	opts Options
	log  *slog.Logger

	storage *storage.Storage
	home    storage.Home
	wal     *wal.Log     // of storage, once it is open
	machine *fsm.Machine // of storage, once it is open

	secrets *secret.Store
	proxy   *webhook.Proxy // nil without emitters.proxy
	plugins *pluginhost.Host
	sources *source.Service
	running config.Config // the configuration including reloads; owned by reloads

	offsets      *offsets.Publisher
	offsetsTable *dynamo.Table // nil without offsets.table

	spans  export.Export
	tracer *tracing.Tracer // nil if tracing is off

	registry          *telemetry.Registry
	access            *access.Authorizer
	accessLog         *accesslog.Log
	gossipKeys        atomic.Pointer[[][]byte] // in use; set when the cluster opens
	tls               *tlsPorts
	listeners         []*listen.Listener // of the HTTP port, and of the SQS port if it is on
	descriptors       *listen.Descriptors
	cluster           releasingCluster
	volume            *dlq.Volume
	clock             atomic.Pointer[cluster.Cluster] // used by now, which the volume may call before cluster is set
	reader            *logread.Reader
	history           *logread.ClusterLog
	audit             *audit.Trail
	deadLetters       *deadletter.Service
	catalog           *deadletter.Catalog
	sampler           *history.Sampler
	diagnosis         *diagnose.Service
	jobs              *job.Service
	queues            *queue.Service
	runners           *owner.Runners
	attempts          *target.Recent
	router            *routing.Router
	filters           *routing.Workers
	placer            *owner.Placer
	leaving           chan struct{} // closed when the drain starts
	retention         *retention.LogKeeper
	forecast          *retention.Forecast
	backups           *backup.Source
	uploader          atomic.Pointer[chain.Uploader] // nil without backup.s3; report may read it before it is set
	closeBackupBucket func()                         // nil until the uploader has opened the bucket
	backupRecipients  encryption.Recipients
	cores             *cores.Cores // for the heavy work of the API and of sources
	ingest            *ingest.Service
	api               *api.API
	actions           chan audit.Action // this node's own actions, for the audit trail
	removed           chan error        // what the cluster says when this node is no longer a member
}

// open opens all parts. If one fails, it closes the others. A standby stays in here until it takes over or ctx ends.
func open(ctx context.Context, cfg config.Config, opts Options) (n *Node, err error) {
	n = &Node{
		cfg: cfg, running: cfg, opts: opts, log: opts.Logger,
		storage: storage.New(cfg, opts.Host, opts.Logger, opts.Fatal), registry: telemetry.NewRegistry(),
		removed: make(chan error, 1), actions: make(chan audit.Action, 4), leaving: make(chan struct{}),
	}
	starting := &startup{node: n}
	oldLetters := &standbyVolume{node: n}
	n.home = storage.NewHome(n.storage, n.registry, func(h bucket.Head) {
		starting.standBy(h)
		oldLetters.upkeep(ctx)
	})
	defer func() {
		if err != nil {
			err = errors.Join(err, n.close())
		}
	}()
	if err = n.openAccess(); err != nil {
		return n, err
	}
	if err = n.openProxy(); err != nil {
		return n, err
	}
	if err = opts.CheckGossipKeys(cfg); err != nil { // before anything is made on disk
		return n, err
	}
	if n.tls, err = openTLS(cfg); err != nil {
		return n, err
	}
	n.registry.MustRegister(n.tls)
	if err = n.storage.Claim(); err != nil {
		return n, err
	}
	if err = starting.serve(); err != nil {
		return n, err
	}
	defer starting.stop()
	starting.enter("log and state")
	log, err := n.home.Open(ctx)
	if err != nil {
		return n, err
	}
	n.wal = n.storage.WAL
	n.machine = n.storage.Machine
	for _, part := range []struct {
		name string
		open func() error
	}{
		{"dead letters", n.openDeadLetters}, {"cluster", func() error { return n.openCluster(log) }},
		{"metrics", func() error {
			n.registry.MustRegister(telemetry.NonvoterLag{Cluster: n.cluster, Log: n.wal})
			return telemetry.Register(n.registry, opts.Version, n.machine, n.cluster.Cluster, n.oldestDue)
		}},
		{"backup.encrypt_to", n.openBackupKeys},
		{"offsets table", func() error { return n.openOffsets(ctx) }},
	} {
		starting.enter(part.name)
		if err = part.open(); err != nil {
			return n, startError(part.name, err)
		}
	}
	n.reader = logread.New(readableLog{n.wal, n.cluster}, n.machine, entryCacheBytes)
	n.history = logread.NewClusterLog(n.cfg.MemberID(), readableLog{n.wal, n.cluster}, n.machine, n.cluster)
	n.filters = routing.NewWorkers()
	n.openTraces()
	n.openRunners()
	n.openJobs()
	n.openRetention()
	n.openBackups()
	n.openUploader()
	n.openDiagnosis()
	n.openAPI()
	return n, nil
}

func (n *Node) openDeadLetters() (err error) {
	n.volume, err = dlq.Open(n.cfg.DeadLetterDirectory(), dlq.Config{
		FS: n.opts.Host.FS, NodeID: n.cfg.Node.ID, MaxFiles: n.cfg.DeadLetter.MaxFiles, MaxBytes: storage.DeadLetterLimit(n.cfg),
		MaxAge: time.Duration(n.cfg.DeadLetter.MaxAge), Overflow: n.cfg.DeadLetter.Overflow, Discard: n.dropDeadLetters,
		Logger: n.log, Registerer: n.registry, Now: n.now,
	})
	return err
}

// now returns the cluster's time for dead letters. It may differ widely from the wall clock.
func (n *Node) now() time.Time {
	if c := n.clock.Load(); c != nil {
		return c.Now()
	}
	return time.Now()
}

// dropDeadLetters implements dlq.Config.Discard. n.deadLetters is set before the first append.
func (n *Node) dropDeadLetters(ctx context.Context, drops []dlq.Drop) error {
	return n.deadLetters.Drop(ctx, drops)
}

func (n *Node) openCluster(log replica.Log) (err error) {
	c := n.cfg
	keys, err := n.opts.gossipKeys(c)
	if err != nil {
		return err
	}
	n.gossipKeys.Store(&keys)
	peers := peerauth.New(c.MemberID(), n.access, n.machine)
	n.cluster.Cluster, err = cluster.Open(n.home.Configure(cluster.Config{
		NodeID: c.MemberID(), Name: c.Cluster.Name, DataDir: c.Node.DataDir,
		Clock: n.opts.Host.Clock, FS: n.opts.Host.FS, Network: n.opts.Network,
		RaftAddr: c.Node.Raft, RaftAdvertise: c.RaftAdvertise(),
		GossipAddr: c.Node.Gossip, GossipAdvertise: c.GossipAdvertise(), HTTPAdvertise: c.HTTPAdvertise(),
		Seeds: c.Cluster.Seeds, Single: c.Single(), GossipKeys: keys, TLS: peer.TLS{Raft: n.tls.raft, Gossip: n.tls.gossip},
		NodeInfo:     cluster.NodeInfo{Version: n.opts.Version, Zone: c.Node.Zone, FeatureMin: featureMin, FeatureMax: featureMax(c.Cluster)},
		FeatureLevel: n.machine.Feature,
		Timers: cluster.Timers{
			Heartbeat: time.Duration(c.Cluster.Heartbeat), Election: time.Duration(c.Cluster.Election), Lease: time.Duration(c.Cluster.Lease),
		},
		SnapshotBytes: int64(c.Cluster.SnapshotBytes), TrailingLogs: uint64(c.Cluster.TrailingEntries),
		Admit: peers.Admit, QuotaOwners: peers.QuotaOwners, RemovedNodes: n.machine.RemovedNodes, OwnersWithWork: n.machine.OwnersWithWork,
		AppendEntry: command.AppendEntry, Check: n.checkCommand, InitCommand: storage.InitCommand, ReportExtra: n.report,
		SnapshotSpace: n.storage.SpaceForState, Lock: n.storage.Lock, Logger: n.log, Registerer: n.registry, Fatal: n.opts.Fatal,
		Removed:    func(err error) { n.removed <- err },
		ScrubEvery: scrubEvery(c.WAL.Scrub), Audit: n.queueAction,
		LogAlmostFull: func() bool { return n.wal.Stats().AlmostFull() },
	}), log, n.storage.StateMachine())
	if err == nil {
		n.clock.Store(n.cluster.Cluster)
	}
	return err
}

// reported is the extra status that a node sends to its peers: its latest comparable state hash, whether
// its volume is failing or it is stopping, and how far the continuous backup is.
type reported struct {
	fsm.RingHash
	VolumeFails bool            `json:",omitempty"`
	Leaving     bool            `json:",omitempty"`
	Backup      *chain.Progress `json:",omitempty"`
}

func (n *Node) report() json.RawMessage {
	r := reported{VolumeFails: n.volume.Failing() != nil, Backup: n.backupProgress()}
	select {
	case <-n.leaving:
		r.Leaving = true
	default:
	}
	hashes := n.machine.Hashes()
	if len(hashes) == 0 && !r.VolumeFails && !r.Leaving && r.Backup == nil {
		return nil
	}
	if len(hashes) > 0 {
		r.RingHash = hashes[len(hashes)-1]
	}
	b, err := json.Marshal(r)
	if err != nil {
		return nil
	}
	return b
}

func (n *Node) openRunners() {
	n.secrets = secret.NewStore(n.cfg.SecretPolicy())
	n.openPlugins()
	n.openIngest()
	n.openSources()
	n.queues = queue.New(queue.Deps{Machine: n.machine, Cluster: n.cluster, Append: n.ingest.Copy})
	sinks := n.sinkDeps()
	n.audit = audit.New(n.cluster, n.machine, time.Duration(n.cfg.Limits.AuditWindow), n.log)
	n.deadLetters = deadletter.New(deadletter.Deps{
		NodeID: n.cfg.MemberID(), Machine: n.machine, Reader: n.reader, Cluster: n.cluster, Volume: n.volume, Sinks: sinks,
		Audit: n.audit, Filters: n.filters, Scan: time.Duration(n.cfg.DeadLetter.Scan), Logger: n.log,
		Control: func(ref delivery.EmitterRef) *emit.Control { return n.runners.Control(ref) }, // the runners are made later
	})
	n.registry.MustRegister(audit.NewMetrics(n.machine, n.cluster.Now))
	n.attempts = target.NewRecent(n.cluster.Now)
	n.runners = owner.New(owner.Deps{
		NodeID: n.cfg.MemberID(), Machine: n.machine, Reader: n.reader, Cluster: n.cluster,
		CaughtUp: func() bool { return n.cluster.Status().Ready }, ReadIndex: n.cluster.ReadIndex,
		Lease: leaseOf(n.cluster), Dead: n.volume, Sources: n.sources, Filters: n.filters,
		Rows:  owner.NewRowGate(n.machine, int64(n.cfg.DeadLetter.MaxOpen)),
		Sinks: sinks, Metrics: emit.NewMetrics(n.registry), Attempts: n.attempts, Logger: n.log,
		RunReplays: n.runReplays, Redrive: n.queues.Redrive,
		Grace: emitterGrace(time.Duration(n.cfg.Drain)), HandoverGrace: handoverGrace(time.Duration(n.cfg.Drain)),
		Flush: emitterFlush(time.Duration(n.cfg.Drain)), Leave: leaveFor(time.Duration(n.cfg.Drain)),
		Overfull:   func(e fsm.EmitterInfo) bool { return n.retention.Overfull(e) },
		NextOwners: func() []string { return nextOwners(n.cluster, n.cfg.MemberID()) },
	})
	n.queues.Serve(n.runners)
	n.router = routing.New(routing.Deps{
		NodeID: n.cfg.MemberID(), Machine: n.machine, Reader: n.reader, Cluster: n.cluster, Workers: n.filters,
		Metrics: n.registry, Logger: n.log,
	})
	n.placer = &owner.Placer{Machine: n.machine, Cluster: n.cluster, Members: members(n.cluster), Logger: n.log}
}

func (n *Node) openRetention() {
	n.retention = &retention.LogKeeper{
		Machine: n.machine, Reader: n.reader, Cluster: n.cluster, Log: n.wal, SegmentBytes: int64(n.cfg.WAL.SegmentBytes),
		MaxBytes: n.wal.Stats().MaxBytes, MaxOpen: int64(n.cfg.DeadLetter.MaxOpen),
		Trailing: uint64(n.cfg.Cluster.TrailingEntries), Logger: n.log,
		CarrySizes: n.opts.Sizes.Carry,
	}
	n.retention.Eraser = &retention.Eraser{
		Deadline: n.storage.Deadline(), Log: n.wal, Machine: n.machine, Oldest: n.home.Oldest, Now: n.cluster.Now,
		CaughtUp: func() bool { return n.cluster.Status().Ready && n.cluster.Lease().Valid() },
	}
	n.registry.MustRegister(n.retention.Eraser)
	n.retention.Use(retention.NewMetrics(n.registry, n.machine))
	if n.cfg.DeadLetter.Overflow == dlq.DropOldest {
		n.retention.Drop = n.deadLetters.DropLetters
	}
	n.forecast = retention.NewForecast(n.machine, n.wal, int64(n.cfg.DeadLetter.MaxOpen))
	n.registry.MustRegister(n.forecast)
}

// clientReader returns the log as every route must read it.
func (n *Node) clientReader() *logread.Reader {
	return n.reader.Over(n.history).ForClients(n.cluster.Now)
}

func (n *Node) openAPI() {
	reader := n.clientReader()
	n.api = api.New(n.cfg.Limits.Request.Duration(), api.Deps{
		Alive: n.filters.Check, Deadline: n.storage.Deadline(),
		NodeID: n.cfg.Node.ID, Access: n.access, AccessLog: n.accessLog,
		OpenMetrics: n.cfg.Auth.OpenMetrics, CheckSettings: n.checkSettings, InDataDir: n.sinkDeps().InDataDir,
		Cluster: vacating{n.cluster, n.vacancy()}, Machine: n.machine, Reader: reader, Log: n.wal, Ready: n.ready,
		Ingest: n.ingest, Explain: explain.New(n.machine, reader, n.deadLetters, n.cluster.Now), Cores: n.cores,
		Diagnosis: n.diagnosis, Catalog: n.catalog, Search: search.New(n.machine, reader, n.filters),
		Jobs: n.jobs, Offsets: n.offsets, Forecast: n.forecast, Scan: n.cfg.DeadLetter.Scan.Duration(),
		Queues: n.queues, ServesSQS: n.cfg.Node.SQS != "", TraceReceive: n.tracer.Receive,
		Sources: n.sources, Gatherer: n.registry, Metrics: n.registry, Logger: n.log,
		Plugins: n.plugins, Audit: n.audit, DeadLetters: n.deadLetters, Volume: n.volume, Secrets: n.secrets,
		Backups: n.backups, BackupRecipients: n.backupRecipients,
	})
}

// ready returns nil if this node can serve requests. It needs a lease from a leader with a quorum, must have
// caught up with the committed log, and needs free space.
func (n *Node) ready() error {
	if err := n.home.Ready(); err != nil {
		return err
	}
	if err := notReadyReason(n.cluster.Status(), n.cluster.Lease().Valid()); err != nil {
		if expired := n.tls.expired(); expired != nil { // the likely cause
			return fmt.Errorf("%w; %w", expired, err)
		}
		return err
	}
	if _, ok := n.machine.HashKey(); !ok {
		return errors.New("the cluster is being initialized")
	}
	return n.wal.Stats().LackOfSpace()
}

// notReadyReason explains why the node is not ready in the cluster, with a remedy if the operator must act.
func notReadyReason(s cluster.Status, lease bool) error {
	switch {
	case s.MajorityLost != "":
		return errors.New(s.MajorityLost)
	case s.Waiting != "":
		return fmt.Errorf("waiting for %s", s.Waiting)
	case s.Replacing:
		return fmt.Errorf("%s lost its data and is catching up; it gets its vote back after cluster.replace_lost, or with: penstock cluster replace %[1]s", s.NodeID)
	case s.Outside:
		return fmt.Errorf("%s is not a member yet: penstock cluster join %s", s.NodeID, s.NodeID)
	case s.Leader == "":
		return errors.New("no leader is known")
	case !lease:
		return errors.New("no contact with a leader that has a quorum")
	case !s.Ready:
		return errors.New("catching up")
	}
	return nil
}

// startLoops starts the background loops and returns a channel that is closed when all have exited.
func (n *Node) startLoops(ctx context.Context) <-chan struct{} {
	var wg sync.WaitGroup
	ticker := &owner.Ticker{Machine: n.machine, Cluster: n.cluster, IsLeader: n.cluster.IsLeader, Logger: n.log}
	enabling := &features{level: n.machine.Feature, cluster: n.cluster, log: n.log}
	wg.Go(func() { n.runners.Run(ctx) })
	wg.Go(func() { n.router.Run(ctx) })
	wg.Go(func() { n.home.Run(ctx, n.cluster.Cluster) })
	wg.Go(func() { n.placer.Run(ctx) })
	wg.Go(func() { enabling.run(ctx) })
	wg.Go(func() { ticker.Run(ctx) })
	wg.Go(func() { n.storage.Run(ctx) })
	wg.Go(func() { n.storage.AuditRecoveries(ctx, n.audit, n.cluster.IsLeader) })
	wg.Go(func() { n.trimCaches(ctx) })
	wg.Go(func() { n.recordActions(ctx) })
	wg.Go(func() { n.replaceLostVoters(ctx) })
	wg.Go(func() { n.recordRemovals(ctx) })
	wg.Go(func() { n.retention.Run(ctx) })
	wg.Go(func() { n.offsets.Run(ctx) })
	wg.Go(func() { n.forecast.Run(ctx) })
	wg.Go(func() { n.catalog.Run(ctx) })
	wg.Go(func() { n.sampler.Run(ctx) })
	wg.Go(func() { n.diagnosis.Run(ctx) })
	wg.Go(func() { n.scheduleBackups(ctx) })
	wg.Go(func() { n.runUploader(ctx) })
	wg.Go(func() { n.access.Run(ctx) })
	wg.Go(func() { n.reloads(ctx) })
	keeper := &deadletter.VolumeKeeper{
		NodeID: n.cfg.MemberID(), Machine: n.machine, Reader: n.reader, Volume: n.volume, Logger: n.log,
		CaughtUp: func() bool { return n.cluster.Status().Ready }, PruneWithin: n.cfg.WAL.MaxAge.Duration() / 2,
	}
	mirror := &audit.Mirror{FS: n.storage.Dir.FS, Path: n.storage.Dir.Join("audit.jsonl"), Machine: n.machine, Logger: n.log}
	wg.Go(func() { keeper.Run(ctx) })
	wg.Go(func() { mirror.Run(ctx) })
	done := make(chan struct{})
	go func() {
		wg.Wait()
		close(done)
	}()
	return done
}

// close closes every open part and releases the data directory.
func (n *Node) close() error { return errors.Join(n.closeParts(), n.storage.Unlock()) }

// closeParts closes every open part, but keeps the data directory locked.
func (n *Node) closeParts() (err error) {
	err = n.home.Close(func() error {
		if n.cluster.Cluster == nil {
			return nil
		}
		return n.cluster.Close()
	})
	if n.offsetsTable != nil {
		n.offsetsTable.Close()
	}
	if n.volume != nil {
		err = errors.Join(err, n.volume.Close())
	}
	return errors.Join(err, n.storage.CloseFiles())
}
