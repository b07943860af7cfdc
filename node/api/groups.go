package api

import "slices"

// wire gives each group of handlers the parts of the node that it uses, and builds the route table from their routes.
// No handler sees Deps, so a group's type lists everything that the group can reach.
func (a *API) wire(deps Deps) {
	b := a.backend
	b.nodeID, b.cluster, b.machine = deps.NodeID, deps.Cluster, deps.Machine
	b.access, b.accessLog, b.auditor = deps.Access, deps.AccessLog, deps.Audit

	a.cores, a.ingester, a.diagnosis = deps.Cores, deps.Ingest, deps.Diagnosis
	a.logger, a.panics = deps.Logger, deps.Panics

	plugins := newPluginChecker(deps.Plugins, deps.Scan)
	producers := ingestAPI{backend: b, diagnosis: deps.Diagnosis, ingester: deps.Ingest}
	channels := channelAPI{
		backend:       b,
		diagnosis:     deps.Diagnosis,
		forecast:      deps.Forecast,
		ingester:      deps.Ingest,
		plugins:       plugins,
		secrets:       deps.Secrets,
		checkSettings: deps.CheckSettings,
		inDataDir:     deps.InDataDir,
		deadline:      deps.Deadline,
		scan:          deps.Scan,
		oneDisk:       deps.OneDisk,
		servesSQS:     deps.ServesSQS,
	}
	emitters := emitterAPI{backend: b, diagnosis: deps.Diagnosis, pending: deps.Pending, plugins: plugins, reader: deps.Reader}
	letters := deadLetterAPI{
		backend:     b,
		catalog:     deps.Catalog,
		deadLetters: deps.DeadLetters,
		ingester:    deps.Ingest,
		logger:      deps.Logger,
		pending:     deps.Pending,
		reader:      deps.Reader,
		scan:        deps.Scan,
		volume:      deps.Volume,
	}
	jobs := jobAPI{backend: b, explainer: deps.Explain, jobs: deps.Jobs, pending: deps.Pending, reader: deps.Reader, scan: deps.Scan}

	a.forSQS = queueAPI{queues: deps.Queues, traceReceive: deps.TraceReceive, channels: channels, emitters: emitters, jobs: jobs}
	a.routes = slices.Concat(
		producers.routes(),
		inboundAPI{ingestAPI: producers, uploads: new(uploads)}.routes(),
		cancelAPI{backend: b, pending: deps.Pending, turns: newCancelTurns()}.routes(),
		tailAPI{backend: b, pages: a.pages, reader: deps.Reader}.routes(),
		eventAPI{backend: b, deadLetters: deps.DeadLetters, diagnosis: deps.Diagnosis, explainer: deps.Explain, searcher: deps.Search}.routes(),

		channels.routes(),
		ledgerAPI{b}.routes(),
		sourceAPI{backend: b, publisher: deps.Offsets, running: deps.Sources}.routes(),

		emitters.routes(),
		pauseAPI{b}.routes(),
		delayedAPI{backend: b, pending: deps.Pending, reader: deps.Reader}.routes(),
		letters.routes(),
		jobs.routes(),

		statusAPI{backend: b, diagnosis: deps.Diagnosis}.routes(),
		clusterAPI{backend: b, diagnosis: deps.Diagnosis, log: deps.Log, wallClocks: deps.WallClocks}.routes(),
		backupAPI{backend: b, backups: deps.Backups, destination: deps.BackupDestination, recipients: deps.BackupRecipients}.routes(),
		auditAPI{b}.routes(),
		healthAPI{backend: b, alive: deps.Alive, ready: deps.Ready, historyAwaited: deps.HistoryAwaited}.routes(),
		metricsAPI{backend: b, diagnosis: deps.Diagnosis, gatherer: deps.Gatherer, public: deps.OpenMetrics}.routes(),
		openAPIRoutes(),
	)
	a.mux = a.newMux(a.routes)
}
