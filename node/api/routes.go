package api

import (
	"fmt"
	"log/slog"
	"net/http"
	"path"
	"runtime/debug"
	"strings"
	"time"

	"github.com/google/uuid"
	"github.com/prometheus/client_golang/prometheus/promhttp"

	"penstock/client/apitype"
	"penstock/fsm"
	"penstock/fsm/command"
	"penstock/node/access"
)

// route declares an endpoint and the checks that run before its handler.
type route struct {
	pattern string
	// need is the required role, on the pattern's channel if it has one, and otherwise on all. The zero value is public.
	need access.Need

	// query lists the allowed parameters. If it is nil, the query is not checked.
	query []string
	// headers lists the request's headers, for the OpenAPI document.
	headers []string
	// body limits the body's size on the wire. 0 means no body, and eventsBody means limits.body_bytes.
	body int64

	// change marks a write. A stopping node finishes running writes and rejects new ones other than inbound webhooks.
	change bool
	// action names the route in the audit record of a 403.
	action string
	// takes marks a route that takes events. Its rejections are counted by channel. A route for producers also allows
	// Basic auth.
	takes senders
	// stream lifts the time limit for as long as the client keeps reading.
	stream bool

	// handle comes from typed, typedBody or typedAction, unless it writes its own response.
	handle handler
}

// The roles that routes require. Public routes must say so explicitly.
var (
	needNothing         = access.Need{}
	needCredential      = access.Need{Credential: true}
	needProducer        = access.NeedAny(access.Producer)
	needConsumer        = access.NeedAny(access.Consumer)
	needOffsetReader    = access.NeedAny(access.Producer, access.Consumer, access.Viewer) // producers need offsets to resume
	needViewer          = access.NeedAny(access.Viewer)
	needOperator        = access.NeedAny(access.Operator)
	needOperatorOrAdmin = access.NeedAny(access.Operator, access.Admin)
	needAdmin           = access.NeedAny(access.Admin)
	needExporter        = access.Need{Any: []access.Role{access.Operator}, Also: []access.Role{access.Consumer}} // dead letters with payload
	needBackupTaker     = access.Need{Any: []access.Role{access.Admin}, Also: []access.Role{access.Consumer}}    // of every channel
	needRestorer        = access.Need{Any: []access.Role{access.Admin}, Also: []access.Role{access.Producer}}    // a restore writes events

	// needSomeOperator is for a route without a channel in its path. Its handler finds the channels, and calls requireOperator.
	needSomeOperator = access.Need{Any: []access.Role{access.Operator}, AnyChannel: true}
)

const (
	eventsBody   = -1
	maxSmallBody = 64 << 10 // enough for a few ids and a reason
	maxWireExtra = 64 << 10 // overhead of a content encoding
)

// table lists all routes of the HTTP port (docs/reference/api.md). Tests generate docs/reference/openapi.yaml and the
// matrix in docs/reference/roles.md from it.
func (a *API) table() []route {
	ingest := ingestAPI{a.backend}
	webhooks := inboundAPI{ingest, new(uploads)}
	tail := tailAPI{a.backend, a.pages}
	channels := channelAPI{a.backend, newPluginChecker(a.deps.Plugins, a.deps.Scan)}
	letters := deadLetterAPI{a.backend}
	nodes := clusterAPI{a.backend}
	jobs := jobAPI{a.backend}
	status := statusAPI{a.backend, channels.plugins}
	delayed := delayedAPI{a.backend}
	cancels := newCancelAPI(a.backend)

	events := media("application/json", "application/x-ndjson", "text/plain", "application/cloudevents+json", "application/cloudevents-batch+json")
	lines := media("application/x-ndjson")
	anything := media("*/*")

	metrics := a.paged(handler{serve: a.withFindings(a.buffered(promhttp.HandlerFor(a.deps.Gatherer, promhttp.HandlerOpts{})))})
	// OpenMetrics is the setting auth.open_metrics, which makes /metrics public. It is unrelated to the OpenMetrics format.
	scrapes := needViewer
	if a.deps.OpenMetrics {
		scrapes = needNothing
	}

	return []route{
		{
			pattern: "POST /v1/channels/{channel}/events",
			need:    needProducer,
			query:   q("source", "partition", "offset", "detail", "timeout"),
			headers: []string{"Idempotency-Key", "Penstock-Key", apitype.PreviousOffsetHeader, "Penstock-Source", "Penstock-Type", apitype.HeaderPrefer, "traceparent", "tracestate"},
			body:    eventsBody,
			change:  true,
			takes:   fromProducers,
			handle: handler{
				serve:    ingest.ingest,
				request:  events,
				response: jsonOf[apitype.SendResult](),
			},
		},
		{
			pattern: "POST /v1/channels/{channel}/events.json",
			need:    needProducer,
			query:   q("source", "partition", "offset", "detail", "timeout"),
			headers: []string{apitype.PreviousOffsetHeader, apitype.HeaderPrefer, "traceparent", "tracestate"},
			body:    eventsBody,
			change:  true,
			takes:   fromProducers,
			handle: handler{
				serve:    asBatch(ingest.ingest),
				request:  anything,
				response: jsonOf[apitype.SendResult](),
			},
		},
		{
			pattern: "POST /v1/channels/{channel}/cancel",
			need:    needProducer,
			query:   q("timeout"),
			body:    maxSmallBody,
			change:  true,
			action:  "event.cancel", // Only a caller without the role leaves a record.
			handle:  typedBody(cancels.cancel),
		},
		{
			pattern: "POST /v1/channels/{channel}/inbound",
			need:    needNothing, // the handler demands a signature
			body:    eventsBody,
			change:  true,
			takes:   fromWebhooks,
			handle: handler{
				serve:    webhooks.receive,
				request:  anything,
				response: anything,
			},
		},
		{pattern: "GET /v1/channels/{channel}/inbound", need: needNothing, handle: handler{serve: webhooks.probe, response: media("text/plain")}},

		{
			pattern: "GET /v1/channels/{channel}/events",
			need:    needConsumer,
			query:   q("from", "since", "limit", "wait", "accepted"),
			handle:  handler{serve: tail.tail(pageOfLines), response: lines},
		},
		{
			pattern: "GET /v1/channels/{channel}/events.json",
			need:    needConsumer,
			query:   q("from", "since", "limit", "wait", "accepted"),
			handle:  handler{serve: tail.tail(pageAsArray), response: anything},
		},
		{
			pattern: "GET /v1/channels/{channel}/events/{position}",
			need:    needViewer,
			query:   q("scan", "stale"),
			handle:  a.paged(typed(channels.eventAt)),
		},
		{
			pattern: "GET /v1/channels/{channel}/search",
			need:    needConsumer,
			handle:  a.paged(typed(channels.search)),
			query:   q("word", "field", "delivery", "emitter", "type", "key", "id", "filter", "since", "until", "limit", "before", "after", "stale"),
		},
		{
			pattern: "POST /v1/channels/{channel}/preview",
			need:    needConsumer,
			query:   q("stale"),
			body:    maxSpecBytes,
			change:  true,
			action:  "transform.preview",
			handle:  a.paged(typedBody(channels.preview)),
		},

		{pattern: "GET /v1/channels/{channel}/ledger", need: needViewer, query: q("stale"), handle: a.paged(typed(channels.ledger))},
		{pattern: "GET /v1/ledgers", need: needViewer, query: q("stale"), handle: a.paged(listed(channels.ledgers))},
		{
			pattern: "GET /v1/channels/{channel}/offsets",
			need:    needOffsetReader,
			query:   q("stale"),
			handle:  a.paged(listed(channels.offsets)),
		},
		{
			pattern: "GET /v1/channels/{channel}/offsets/{source}/{partition}",
			need:    needOffsetReader,
			query:   q("stale"),
			handle:  typed(channels.offset),
		},
		{
			pattern: "POST /v1/channels/{channel}/offsets/release",
			need:    needOperator,
			query:   q("timeout"),
			body:    maxSmallBody,
			change:  true,
			action:  "offsets.release",
			handle:  typedBody(channels.releaseOffsets),
		},
		{pattern: "GET /v1/channels/{channel}/sources", need: needViewer, query: q("stale"), handle: a.paged(typed(channels.sources))},

		{pattern: "GET /v1/channels", need: needViewer, query: q("stale"), handle: a.paged(listed(channels.listChannels))},
		{pattern: "GET /v1/channels/{channel}", need: needViewer, query: q("stale"), handle: a.paged(typed(channels.getChannel, tagChannel))},
		{
			pattern: "PUT /v1/channels/{channel}",
			need:    needAdmin,
			query:   q("discard", "dry_run", "reason", "timeout"),
			headers: []string{"If-Match", "If-None-Match"},
			body:    maxSpecBytes,
			change:  true,
			action:  "channel.put",
			handle:  typedBody(channels.putChannel, tagApplied),
		},
		{
			pattern: "DELETE /v1/channels/{channel}",
			need:    needAdmin,
			query:   q("discard", "reason", "timeout"),
			headers: []string{"If-Match"},
			change:  true,
			action:  "channel.delete",
			handle:  typed(channels.deleteChannel),
		},
		{pattern: "GET /v1/channels/{channel}/restore", need: needAdmin, query: q(), handle: typed(channels.restoreProgress)},
		{
			pattern: "POST /v1/channels/{channel}/restore",
			need:    needRestorer,
			query:   q("timeout"),
			body:    maxSpecBytes + maxSmallBody,
			change:  true,
			action:  "channel.restore",
			handle:  typedBody(channels.beginRestore),
		},
		{
			pattern: "POST /v1/channels/{channel}/restore/events",
			need:    needRestorer,
			query:   q("timeout"),
			body:    maxRestoreBatchBytes,
			change:  true,
			action:  "channel.restore",
			handle:  typedBody(channels.restoreEvents),
		},
		{
			pattern: "POST /v1/channels/compare",
			need:    needAdmin,
			query:   q(),
			body:    apitype.MaxComparedBytes + maxSmallBody,
			change:  true,
			action:  "channel.compare",
			handle:  a.paged(listedBody(channels.compareChannels)),
		},
		{
			pattern: "POST /v1/channels/{channel}/check",
			need:    needAdmin,
			query:   q("timeout"),
			body:    maxSpecBytes,
			change:  true,
			action:  "connector.check",
			handle:  typedBody(channels.checkConnectors),
		},

		{pattern: "GET /v1/events/{id...}", need: needViewer, query: q("source", "channel", "until", "stale"), handle: a.paged(listed(channels.explain))},
		{
			pattern: "POST /v1/lookup",
			need:    needViewer,
			query:   q(),
			body:    maxLookupBytes,
			change:  true,
			handle:  a.paged(typedBody(channels.lookUp)),
		},
		{
			pattern: "GET /v1/dlq",
			need:    needViewer,
			query:   selectorParameters("order", "limit", "after", "events", "stale"),
			handle:  a.paged(listed(letters.listDeadLetters)),
		},
		{pattern: "GET /v1/dlq/groups", need: needViewer, query: selectorParameters("stale"), handle: a.paged(listed(letters.groups))},
		{pattern: "GET /v1/dlq/{id}", need: needViewer, query: q("stale"), handle: a.paged(typed(letters.getDeadLetter))},

		{
			pattern: "GET /v1/channels/{channel}/delayed",
			need:    needViewer,
			query:   q("emitter", "type", "since", "until", "limit", "after"),
			handle:  a.paged(typed(delayed.list)),
		},
		{
			pattern: "POST /v1/delayed/{id}/send",
			need:    needSomeOperator,
			query:   q("timeout"),
			body:    maxSmallBody,
			change:  true,
			action:  actionSendDelayed,
			handle:  typedBody(delayed.send),
		},
		{
			pattern: "POST /v1/delayed/{id}/cancel",
			need:    needSomeOperator,
			query:   q("timeout"),
			body:    maxSmallBody,
			change:  true,
			action:  actionCancelDelayed,
			handle:  typedBody(delayed.cancelOne),
		},
		{
			pattern: "POST /v1/emitters/{channel}/{emitter}/delayed/cancel",
			need:    needOperator,
			query:   q("timeout"),
			body:    maxSmallBody,
			change:  true,
			action:  actionCancelDelayed,
			handle:  typedAction(delayed.cancelSelected),
		},

		{pattern: "GET /v1/status", need: needViewer, query: q("top", "channel"), handle: a.paged(typed(status.status))},
		{pattern: "GET /v1/history", need: needViewer, query: q("channel", "emitter", "last"), handle: a.paged(typed(status.history))},
		{pattern: "GET /v1/emitters", need: needViewer, query: q("channel"), handle: a.paged(listed(status.emitters))},
		{pattern: "GET /v1/emitters/{channel}/{emitter}", need: needViewer, query: q("only_failed"), handle: a.paged(typed(status.emitter))},
		{
			pattern: "POST /v1/emitters/{channel}/{emitter}/retry",
			need:    needOperator,
			query:   q("timeout"),
			body:    maxSmallBody,
			change:  true,
			action:  "emitter.retry",
			handle:  typedBody(status.retry),
		},
		{
			pattern: "POST /v1/emitters/{channel}/{emitter}/test",
			need:    needOperator,
			query:   q("timeout"),
			body:    maxSmallBody,
			change:  true,
			action:  "emitter.test",
			handle:  typedBody(status.test),
		},
		{
			pattern: "POST /v1/emitters/{channel}/{emitter}/purge",
			need:    needOperatorOrAdmin,
			query:   q("timeout"),
			body:    maxSmallBody,
			change:  true,
			action:  actionPurge,
			handle:  typedAction(status.purgeEmitter),
		},

		{pattern: "GET /v1/cluster", need: needViewer, query: q(), handle: typed(nodes.clusterStatus)},
		{pattern: "GET /v1/cluster/members", need: needViewer, query: q(), handle: typed(nodes.listMembers)},
		{
			pattern: "POST /v1/cluster/members",
			need:    needAdmin,
			query:   q("timeout"),
			body:    maxSmallBody,
			change:  true,
			action:  "cluster.join",
			handle:  typedBody(nodes.addMember),
		},
		{
			pattern: "DELETE /v1/cluster/members/{id}",
			need:    needAdmin,
			query:   q("timeout", "force", "reason"),
			change:  true,
			action:  "cluster.remove",
			handle:  typed(nodes.removeMember),
		},
		{
			pattern: "POST /v1/cluster/members/{id}/demote",
			need:    needAdmin,
			query:   q("timeout"),
			body:    maxSmallBody,
			change:  true,
			action:  "cluster.demote",
			handle:  typedBody(nodes.demoteMember),
		},
		{
			pattern: "POST /v1/cluster/members/{id}/replace",
			need:    needAdmin,
			query:   q("timeout"),
			body:    maxSmallBody,
			change:  true,
			action:  "cluster.replace",
			handle:  typedBody(nodes.replaceMember),
		},
		{
			pattern: "POST /v1/cluster/transfer",
			need:    needAdmin,
			query:   q("timeout"),
			body:    maxSmallBody,
			change:  true,
			action:  "cluster.transfer",
			handle:  typedBody(nodes.transfer),
		},
		{
			pattern: "POST /v1/cluster/snapshot",
			need:    needAdmin,
			query:   q("timeout"),
			change:  true,
			action:  "cluster.snapshot",
			handle:  typed(nodes.snapshot),
		},
		{
			pattern: "POST /v1/cluster/backup",
			need:    needBackupTaker,
			query:   q("reason"),
			stream:  true,
			action:  "cluster.backup",
			handle:  handler{serve: nodes.backup, response: media("application/octet-stream")},
		},
		{
			pattern: "POST /v1/cluster/backup/start",
			need:    needAdmin,
			query:   q("timeout"),
			body:    maxSmallBody,
			change:  true,
			action:  "cluster.backup.start",
			handle:  typedBody(nodes.startBackup),
		},
		{
			pattern: "PUT /v1/cluster/dedup",
			need:    needOperatorOrAdmin,
			query:   q("reason", "timeout"),
			body:    maxSmallBody,
			change:  true,
			action:  "cluster.dedup",
			handle:  typedBody(nodes.boundDedup),
		},
		{
			pattern: "POST /v1/cluster/confirm-time",
			need:    needAdmin,
			query:   q("timeout"),
			body:    maxSmallBody,
			change:  true,
			action:  "cluster.confirm-time",
			handle:  typedBody(nodes.confirmTime),
		},
		{
			pattern: "POST /v1/cluster/resume",
			need:    needAdmin,
			query:   q("timeout"),
			body:    maxSmallBody,
			change:  true,
			action:  "cluster.resume",
			handle:  typedBody(nodes.resume),
		},
		{
			pattern: "POST /v1/offsets/publish",
			need:    needAdmin,
			query:   q("reason", "timeout"),
			body:    maxSmallBody,
			change:  true,
			action:  "offsets.publish",
			handle:  typedBody(nodes.publishOffsets),
		},

		{pattern: "GET /healthz", need: needNothing, handle: typed(nodes.healthz)},
		{pattern: "GET /readyz", need: needNothing, handle: typed(nodes.readyz)},
		{pattern: "GET /openapi.yaml", need: needNothing, handle: handler{serve: serveOpenAPI, response: media("application/yaml")}},
		{
			pattern: "GET /metrics",
			need:    scrapes,
			handle:  handler{serve: paidScrape(metrics.serve), response: media("text/plain")},
		},

		{
			pattern: "POST /v1/dlq/replay",
			need:    needSomeOperator,
			query:   q("timeout"),
			body:    maxSmallBody,
			change:  true,
			action:  "dlq.replay",
			handle:  typedAction(letters.replay),
		},
		{
			pattern: "POST /v1/dlq/discard",
			need:    needSomeOperator,
			query:   q("timeout"),
			body:    maxSmallBody,
			change:  true,
			action:  "dlq.discard",
			handle:  typedAction(letters.discard),
		},
		{
			pattern: "POST /v1/dlq/discard/selected",
			need:    needSomeOperator,
			query:   q("timeout"),
			body:    maxSmallBody,
			change:  true,
			action:  "dlq.discard",
			handle:  typedAction(letters.discardSelected),
		},
		{
			pattern: "GET /v1/dlq/export",
			need:    needExporter,
			query:   selectorParameters("all_nodes"),
			stream:  true,
			action:  "dlq.export",
			handle:  a.streamed(handler{serve: letters.export, response: lines}),
		},

		channels.pauseRoute(fsm.KindEmitter, "pause", true),
		channels.pauseRoute(fsm.KindEmitter, "resume", false),
		channels.pauseRoute(fsm.KindSource, "pause", true),
		channels.pauseRoute(fsm.KindSource, "resume", false),
		channels.gapRoute("skip", true),
		channels.gapRoute("retry", false),

		{pattern: "GET /v1/jobs", need: needViewer, query: q("stale"), handle: a.paged(listed(jobs.list))},
		{pattern: "GET /v1/jobs/{id}", need: needViewer, query: q("stale"), handle: a.paged(typed(jobs.get))},
		{
			pattern: "POST /v1/jobs",
			need:    needSomeOperator,
			query:   q("timeout"),
			body:    maxSmallBody,
			change:  true,
			action:  "job.start",
			handle:  typedAction(jobs.start),
		},
		{
			pattern: "POST /v1/emitters/{channel}/{emitter}/move",
			need:    needOperator,
			query:   q("timeout"),
			body:    maxSmallBody,
			change:  true,
			action:  actionMove,
			handle:  typedAction(jobs.move),
		},
		jobs.controlRoute("pause", command.JobPaused),
		jobs.controlRoute("resume", command.JobRunning),
		jobs.controlRoute("cancel", command.JobCancelled),

		{
			pattern: "GET /v1/audit",
			need:    needOperatorOrAdmin,
			handle:  a.paged(listed(nodes.listAudit)),
			query:   q("after", "before", "limit", "order", "open", "action", "actor", "target", "result", "stale"),
		},
		{pattern: "GET /v1/tokens", need: needOperatorOrAdmin, query: q(), handle: a.paged(typed(status.tokens))},
		{pattern: "GET /v1/whoami", need: needCredential, query: q(), handle: typed(a.whoami)},
	}
}

// q returns a non-nil list of parameters.
func q(names ...string) []string { return append([]string{}, names...) }

// anyPath is the pattern of the requests that have no route.
const anyPath = "/"

// newMux wraps every route in guard, so that no handler can be reached without the checks that its route declares.
func (a *API) newMux(routes []route) *http.ServeMux {
	mux, onlyRoutes := http.NewServeMux(), http.NewServeMux()
	for _, r := range routes {
		mux.Handle(r.pattern, a.guard(r))
		onlyRoutes.Handle(r.pattern, http.NotFoundHandler())
	}

	// This pattern matches every method, so mux can no longer tell 404 from 405. onlyRoutes lacks it, and still can.
	mux.HandleFunc(anyPath, func(w http.ResponseWriter, r *http.Request) {
		fallback, _ := onlyRoutes.Handler(r)
		noRoute(w, r, fallback)
	})
	return mux
}

// ServeHTTP gives the request an id, passes it through guard to its handler, and records metrics.
func (a *API) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	a.drain.handlerBegins()
	defer a.drain.handlerEnds()

	// The id goes into the log and the audit trail, so the client's own is kept only if it is short and printable.
	id := r.Header[requestHeader]
	if len(id) == 0 || !plainID(id[0]) {
		id = []string{uuid.NewString()}
		r.Header[requestHeader] = id
	}
	w.Header()[requestHeader] = id[:1:1]

	if a.drain.announced.Load() {
		w.Header().Set("Connection", "close") // the client's next connection goes to another node
	}

	start := time.Now()
	rec := &statusRecorder{ResponseWriter: w, status: http.StatusOK}
	a.dispatch(rec, r)
	took := time.Since(start)

	// Metrics are labelled with the pattern instead of the path, so that clients can't create new series.
	route := r.Pattern
	if route == anyPath || route == "" {
		route = "other"
	}

	a.metrics.responded(route, rec.status, took)
	a.logResponse(r, route, rec.status, took)
}

// dispatch serves the request, and sets r.Pattern.
func (a *API) dispatch(w http.ResponseWriter, r *http.Request) {
	defer a.recovered(w, r)

	// The mux redirects a path such as /a//b to its clean form even if that has no route, and curl treats a redirect as a
	// success. Respond with 404 in that case.
	if p := r.URL.Path; !path.IsAbs(p) || path.Clean(p) != p {
		if _, pattern := a.mux.Handler(r); pattern == anyPath || pattern == "" {
			noRoute(w, r, http.NotFoundHandler())
			return
		}
	}

	a.mux.ServeHTTP(w, r)
}

// requestHeader carries the request's id, which also appears in the log and the audit trail.
const requestHeader = "X-Request-Id"

func plainID(id string) bool {
	return id != "" && len(id) <= 128 && !strings.ContainsFunc(id, func(c rune) bool { return c <= ' ' || c > '~' })
}

// recovered logs, counts and responds to a handler's panic, so that a bug does not look like a lost connection.
func (a *API) recovered(w http.ResponseWriter, q *http.Request) {
	p := recover()
	if p == nil {
		return
	}
	if p == http.ErrAbortHandler { //nolint:errorlint // same comparison as in net/http
		panic(p)
	}

	a.deps.Panics.Inc()
	a.deps.Logger.Error("a handler panicked: this is a bug", "route", q.Pattern, "request", q.Header.Get(requestHeader), "panic", fmt.Sprint(p), "stack", string(debug.Stack()))

	prob := newProblem(http.StatusInternalServerError, apitype.KindInternal, "internal error",
		"this is a bug; search the node's log for the request id")

	// The handler may have proposed its command before it panicked.
	if q.Method != http.MethodGet && q.Method != http.MethodHead {
		prob.Committed = "unknown"
	}

	closeUnread(w, q)
	prob.write(w)
}

// logResponse logs server errors other than 503 as warnings, at a limited rate, and all other responses at debug level.
func (a *API) logResponse(q *http.Request, route string, status int, took time.Duration) {
	level := slog.LevelDebug
	if status >= 500 && status != http.StatusServiceUnavailable && a.responses.Allow() {
		level = slog.LevelWarn
	}

	if !a.deps.Logger.Enabled(q.Context(), level) {
		return
	}
	a.deps.Logger.Log(q.Context(), level, "responded", "route", route, "status", status, "took", took.Round(time.Microsecond).String(),
		"request", q.Header.Get(requestHeader), "remote", q.RemoteAddr)
}

// noRoute returns 405 if the path exists with another method, and 404 otherwise.
func noRoute(w http.ResponseWriter, r *http.Request, fallback http.Handler) {
	probe := &statusProbe{header: make(http.Header)}
	fallback.ServeHTTP(probe, r)

	if probe.status == http.StatusMethodNotAllowed {
		w.Header().Set("Allow", probe.header.Get("Allow"))
		newProblem(http.StatusMethodNotAllowed, apitype.KindBadRequest, "method not allowed", "allowed: "+probe.header.Get("Allow")).notCommitted().write(w)
		return
	}
	newProblem(http.StatusNotFound, apitype.KindNoSuchRoute, "no such route", "see docs/reference/api.md for the routes").notCommitted().write(w)
}

// statusProbe records a response's status and headers, and discards its body.
type statusProbe struct {
	header http.Header
	status int
}

func (p *statusProbe) Header() http.Header         { return p.header }
func (p *statusProbe) Write(b []byte) (int, error) { return len(b), nil }
func (p *statusProbe) WriteHeader(code int)        { p.status = code }

type statusRecorder struct {
	http.ResponseWriter
	status  int
	problem *problem // nil after a success
}

func (s *statusRecorder) WriteHeader(code int) {
	s.status = code
	s.ResponseWriter.WriteHeader(code)
}

// Unwrap lets http.ResponseController reach the connection.
func (s *statusRecorder) Unwrap() http.ResponseWriter { return s.ResponseWriter }
