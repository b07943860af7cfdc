package node

import (
	"cmp"
	"context"
	"fmt"
	"os"
	"path/filepath"
	"runtime"
	"sync"
	"time"

	"penstock/emit"
	"penstock/emit/budget"
	"penstock/emit/factory"
	"penstock/emit/sink"
	"penstock/emit/target"
	"penstock/emit/webhook"
	"penstock/fsm"
	"penstock/internal/delivery"
	"penstock/internal/limit/cores"
	"penstock/internal/pluginhost"
	"penstock/internal/secret"
	"penstock/internal/spec"
	"penstock/node/audit"
	"penstock/node/config"
	"penstock/node/dispatch/deadletter"
	"penstock/node/dispatch/job"
	"penstock/node/dispatch/owner"
	"penstock/node/dispatch/pending"
	"penstock/node/dispatch/queue"
	"penstock/node/dispatch/routing"
	"penstock/node/ingest"
	"penstock/node/tracing"
	"penstock/node/tracing/export"
)

func (n *Node) openRunners() {
	n.secrets = cmp.Or(n.opts.Secrets, secret.NewStore(n.cfg.SecretPolicy()))
	n.openPlugins()
	n.openIngest()
	n.openSources()

	n.queues = queue.New(queue.Deps{Machine: n.machine, Cluster: n.cluster, Append: n.ingest.Copy, LacksSpace: ingest.LacksSpace})
	sinks := n.sinkDeps()
	sinks.Panics = factory.NewPanics(n.panics, n.log) // All sinks share it, so that the limit on log lines is the node's.

	// The runners are made later, because they need the services below.
	current := func(ctx context.Context, ref delivery.EmitterRef) (*emit.Control, error) {
		return n.runners.Current(ctx, ref)
	}

	n.audit = audit.New(n.cluster, n.machine, time.Duration(n.cfg.Limits.AuditWindow), n.log)
	n.pending = pending.New(pending.Deps{
		NodeID:   n.cfg.MemberID(),
		Name:     n.cfg.Node.ID,
		Machine:  n.machine,
		Reader:   n.reader,
		Cluster:  n.cluster,
		Sinks:    sinks,
		Control:  func(ref delivery.EmitterRef) *emit.Control { return n.runners.Control(ref) },
		Current:  current,
		Outdated: func(e *fsm.EmitterInfo) bool { return n.runners.Outdated(e) },
		SentUpTo: func(e *fsm.EmitterInfo) (uint64, bool) { return n.runners.SentUpTo(e) },
		Logger:   n.log,
	})

	n.deadLetters = deadletter.New(deadletter.Deps{
		NodeID:  n.cfg.MemberID(),
		Machine: n.machine,
		Reader:  n.reader,
		Cluster: n.cluster,
		Volume:  n.volume,
		Audit:   n.audit,
		Filters: n.filters,
		Scan:    time.Duration(n.cfg.DeadLetter.Scan),
		Logger:  n.log,
		Pending: n.pending,
		Current: current,
	})
	n.registry.MustRegister(audit.NewMetrics(n.machine, n.cluster.Now))

	memory := budget.New(int(n.storage.Memory.Delivery))
	n.registry.MustRegister(memory.Gauge())

	n.attempts = target.NewRecent(n.cluster.Now)
	if n.opts.Attempted != nil {
		n.attempts.Observe = n.reportAttempt
	}

	runnerDeps := owner.Deps{
		NodeID:        n.cfg.MemberID(),
		Machine:       n.machine,
		Reader:        n.reader,
		Cluster:       n.cluster,
		CaughtUp:      func() bool { return n.cluster.Status().Ready },
		ReadIndex:     n.cluster.ReadIndex,
		Lease:         n.cluster.Lease(),
		Dead:          n.volume,
		Sources:       n.sources,
		Filters:       n.filters,
		Rows:          owner.NewRowGate(n.machine, int64(n.cfg.DeadLetter.MaxOpen)),
		Budget:        memory,
		Turnstile:     cores.NewTurnstile(runtime.GOMAXPROCS(0)),
		Sinks:         sinks,
		Metrics:       emit.NewMetrics(n.registry),
		Attempts:      n.attempts,
		Logger:        n.log,
		RunReplays:    n.runReplays,
		Redrive:       n.queues.Redrive,
		Grace:         emitterGrace(time.Duration(n.cfg.Drain)),
		HandoverGrace: handoverGrace(time.Duration(n.cfg.Drain)),
		Flush:         emitterFlush(time.Duration(n.cfg.Drain)),
		Leave:         leaveTimeout(time.Duration(n.cfg.Drain)),
		NextOwners:    func() []string { return nextOwners(n.cluster, n.cfg.MemberID()) },
	}

	routerDeps := routing.Deps{
		NodeID:  n.cfg.MemberID(),
		Machine: n.machine,
		Reader:  n.reader,
		Cluster: n.cluster,
		Workers: n.filters,
		Logger:  n.log,
	}
	if n.opts.interceptDispatch != nil {
		n.opts.interceptDispatch(n, &runnerDeps, &routerDeps)
	}

	n.runners = owner.New(runnerDeps)
	n.runners.Serve(n.cluster)
	n.queues.Serve(n.runners)
	n.router = routing.New(routerDeps)
	n.placer = &owner.Placer{Machine: n.machine, Cluster: n.cluster, Members: members(n.cluster), Peers: n.cluster, Logger: n.log}
}

// openProxy sets up the configured proxy for webhooks. It deliberately ignores HTTPS_PROXY, because honoring it would
// reroute the webhooks of existing nodes when they are upgraded.
func (n *Node) openProxy() (err error) {
	n.proxy, err = n.cfg.WebhookProxy()
	if err != nil {
		return err
	}
	if n.proxy != nil {
		n.log.Info("webhooks leave through a proxy", "proxy", n.proxy.Address(), "except", n.cfg.Emitters.NoProxy)
		return nil
	}

	for _, name := range []string{"HTTPS_PROXY", "https_proxy", "HTTP_PROXY", "http_proxy"} {
		if os.Getenv(name) != "" {
			n.log.Warn("webhooks do not use the proxy in " + name + "; to use it, set emitters.proxy to ${env:" + name + "}")
			break
		}
	}
	return nil
}

// sinkDeps returns the resources of this node that emitters may use.
func (n *Node) sinkDeps() factory.Deps {
	dir := n.cfg.Node.DataDir
	return factory.Deps{
		NodeID:         n.cfg.Node.ID,
		Stdout:         n.opts.Stdout,
		Secrets:        n.secrets,
		DenyPrivate:    n.cfg.Emitters.DenyPrivate,
		Proxy:          n.proxy,
		DataDir:        dir,
		DataDirIsCache: n.cfg.WAL.Storage == config.StorageS3,
		Scan:           n.cfg.DeadLetter.Scan.Duration(),
		FileDirs:       n.cfg.Emitters.FileDirs,
		FS:             n.opts.Host.FS,
		Network:        n.opts.Network,
		OwnDirs:        []string{filepath.Join(dir, "wal"), filepath.Join(dir, "snapshots"), n.cfg.DeadLetterDirectory()},
		Plugins: owner.PluginSinks{
			Host:    n.plugins,
			Machine: n.machine,
			Lease:   n.cluster.Lease(),
			Scan:    n.cfg.DeadLetter.Scan.Duration(),
		},
		Trace:          n.traceSink,
		Queue:          n.queues.Sink,
		TransformTurns: n.filters.TransformTurns(),
		AWSNodeRole:    n.cfg.Emitters.AWSNodeRole,
		Postponer:      queue.Postponer{Service: n.queues, Clock: n.cluster.Now},
		Calendar:       n.machine.Calendar,
		AcceptedAt:     n.acceptedAt,
		MarkOf:         func(channelIndex, seq uint64) uint64 { return n.machine.Marks(channelIndex).Of(seq) },
		IDKey:          n.machine.IDKey,
		InboundHeaders: n.inboundHeaders,
	}
}

// inboundHeaders implements factory.Deps.InboundHeaders.
func (n *Node) inboundHeaders(channelIndex uint64) []string {
	ch, _ := n.machine.ChannelByIndex(channelIndex)
	if ch.Spec.Inbound == nil {
		return nil
	}
	return ch.Spec.Inbound.Headers
}

// acceptedAt implements file.AcceptedAt.
func (n *Node) acceptedAt(d *sink.Delivery) string {
	if n.machine.PredatesLevel2(d.Position.Index) {
		return ""
	}
	return n.machine.Calendar().Timestamp(d.Accepted)
}

// checkSettings implements api.Deps.CheckSettings.
func (n *Node) checkSettings(c *spec.Channel) error {
	for _, e := range c.Emitters {
		if err := n.sinkDeps().CheckDirectory(e); err != nil {
			return err
		}
		if e.Webhook.UsesNodeRole() && !n.cfg.Emitters.AWSNodeRole {
			return fmt.Errorf("emitter %q: %w", e.Name, webhook.ErrNodeRole)
		}
	}
	return nil
}

// openPlugins creates the plugin host without starting any process. The secret store must be open and the data directory
// locked.
func (n *Node) openPlugins() {
	dir := filepath.Join(n.cfg.Node.DataDir, "plugins")

	// Remove the directories that go-plugin created for earlier processes.
	leftovers, _ := filepath.Glob(filepath.Join(dir, "plugin-dir*"))
	for _, path := range leftovers {
		if err := os.RemoveAll(path); err != nil {
			n.log.Warn("cannot remove the directory of an earlier plugin process", "error", err)
		}
	}

	n.plugins = pluginhost.New(pluginhost.Config{
		Dir:         dir,
		Executables: n.cfg.Plugins.ByName(),
		Env:         n.cfg.Plugins.Env,
		Secrets:     n.secrets,
		Logger:      n.log,
		StandIn:     n.opts.Plugins,
	})
	n.registry.MustRegister(n.plugins.Metrics())
}

func (n *Node) openJobs() {
	n.jobs = job.New(job.Deps{
		NodeID:     n.cfg.MemberID(),
		Machine:    n.machine,
		Log:        n.history,
		Reader:     n.reader,
		Cluster:    n.cluster,
		Filters:    n.filters,
		Queues:     n.queues,
		Records:    n.deadLetters,
		Logger:     n.log,
		PageEvents: n.opts.Sizes.MovePageEvents,
	})
	n.registry.MustRegister(job.NewMetrics(n.machine))
}

// runReplays runs an emitter's replays and jobs until ctx ends.
func (n *Node) runReplays(ctx context.Context, info fsm.EmitterInfo, cfg emit.Config, deps emit.Deps) {
	var jobs sync.WaitGroup
	jobs.Go(func() { n.jobs.Run(ctx, cfg, deps) })
	n.deadLetters.RunReplays(ctx, info, cfg, deps)
	jobs.Wait()
}

// openTraces sets up tracing, and leaves n.tracer nil if it is off. Run closes the exporter after everything that creates
// spans has stopped.
func (n *Node) openTraces() {
	n.spans = export.Open(export.Config{
		Allowed: n.opts.Traces,
		Cluster: n.cfg.Cluster.Name,
		NodeID:  n.cfg.Node.ID,
		Version: n.opts.Version,
		Metrics: n.registry,
		Logger:  n.log,
	})
	n.tracer = tracing.New(n.spans.Provider())
}

// traceSink implements factory.Deps.Trace.
func (n *Node) traceSink(s emit.Sink, sender factory.Sender, emitter string) emit.Sink {
	// A missing channel is harmless, because the sink of a deleted channel is closed immediately.
	ch, _ := n.machine.ChannelByIndex(sender.ChannelIndex)
	return n.tracer.Sink(s, ch.Name, emitter)
}

// reportAttempt passes an attempt to Options.Attempted, unless its emitter has been deleted in the meantime.
func (n *Node) reportAttempt(ref delivery.EmitterRef, batch *sink.Batch, attempt target.Attempt) {
	emitter, exists := n.machine.Emitter(ref)
	if !exists {
		return
	}

	first := batch.Event(0)
	n.opts.Attempted(Attempt{
		Attempt:   attempt,
		Channel:   emitter.Channel,
		Emitter:   emitter.Spec.Name,
		EventID:   first.ID,
		EventType: first.Type,
	})
}
