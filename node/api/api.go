// Package api serves all HTTP routes of a node. Routes, responses and problem types are public and only ever grow
// (docs/reference/api.md).
//
// A request enters at ServeHTTP (serve.go), passes the checks that its row of the route table declares
// (routes.go, guard.go), and reaches a handler. Handlers are grouped by subject into small types such as ingestAPI, each
// with its own routes and dependencies (groups.go).
//
// The package limits running requests and responds to each one within its deadline, even if the body trickles in. It
// reports every write as committed, certainly not committed, or unknown (P7). It makes no decisions about
// replication, and no goroutine outlives its request.
package api

import (
	"context"
	"log/slog"
	"net/http"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"golang.org/x/time/rate"

	"penstock/cluster"
	"penstock/dlq"
	"penstock/emit"
	"penstock/event"
	"penstock/fsm"
	"penstock/internal/accesslog"
	"penstock/internal/calendar"
	"penstock/internal/limit/cores"
	"penstock/internal/limit/semaphore"
	"penstock/internal/pluginhost"
	"penstock/internal/secret"
	"penstock/internal/spec"
	"penstock/node/access"
	"penstock/node/audit"
	"penstock/node/diagnose"
	"penstock/node/dispatch/deadletter"
	"penstock/node/dispatch/job"
	"penstock/node/dispatch/pending"
	"penstock/node/dispatch/queue"
	"penstock/node/explain"
	"penstock/node/ingest"
	"penstock/node/search"
	"penstock/node/storage/backup/encryption"
	"penstock/node/storage/logread"
	"penstock/node/storage/retention"
	"penstock/wal"
)

// Cluster is the part of cluster.Cluster that the API uses.
type Cluster interface {
	Propose(ctx context.Context, command []byte) ([]byte, error)
	ReadIndex(ctx context.Context) (uint64, error)

	Now() time.Time
	Status() cluster.Status
	Leader() string
	IsLeader() bool
	Applied() uint64
	Members() []cluster.Member
	Outsiders() []cluster.Outsider
	Lease() cluster.Lease

	AddNonvoter(ctx context.Context, id string) error
	Promote(ctx context.Context, id string) error
	Demote(ctx context.Context, id string, force bool) error
	Replace(ctx context.Context, id string) error
	Remove(ctx context.Context, id string, force bool) (cluster.HistoryLoss, error)
	Transfer(ctx context.Context) error
	TransferTo(ctx context.Context, id string) error
	TakeSnapshot() error
	// ChangeIsNoop reports whether a membership change would have no effect, and returns its result in that case.
	ChangeIsNoop(ctx context.Context, change, id string, force bool) (bool, cluster.HistoryLoss, error)
}

// Auditor records operators' actions. See audit.Trail.
type Auditor interface {
	Do(ctx context.Context, action audit.Action, do func(intent [16]byte) (result, detail string)) error
	DoLong(ctx context.Context, action audit.Action, do func() (result, detail string)) error
	Reject(ctx context.Context, action audit.Action, why string)
}

// LogStats describes the extent of the log and its disk usage.
type LogStats interface {
	FirstIndex() (uint64, error)
	LastIndex() (uint64, error)
	Base() (index, term uint64)
	Stats() wal.Stats
}

// Deps are the parts of the node that the API uses. All are required.
type Deps struct {
	NodeID    string
	Access    *access.Authorizer
	AccessLog *accesslog.Log
	Cluster   Cluster
	Machine   *fsm.Machine

	Ingest  *ingest.Service
	Explain *explain.Service
	Search  *search.Service
	Cores   *cores.Cores // for CPU-heavy work

	Reader   *logread.Reader // also reads older entries from other members
	Log      LogStats
	Forecast *retention.Forecast
	Deadline retention.Deadline // 0 for none

	Ready func() error
	// HistoryAwaited returns an error while this node, although ready, is copying history that only one other member has.
	HistoryAwaited func() error
	// Alive returns an error if only a restart can help this node.
	Alive func() error
	Audit Auditor

	Backups Backups
	// WallClocks is cluster.Cluster.WallClocks.
	WallClocks func() (calendar.Change, bool)
	// BackupRecipients are the keys that downloaded backups are encrypted to, if any.
	BackupRecipients encryption.Recipients
	// BackupDestination is the URL of backup.s3, or "" without a bucket.
	BackupDestination string

	Sources Sources
	Offsets OffsetsPublisher
	Secrets *secret.Store

	Queues    *queue.Service
	ServesSQS bool
	// TraceReceive records a span, and returns the context that the worker continues.
	TraceReceive func(channel, emitter string, r emit.Received) event.Trace

	Diagnosis   *diagnose.Service
	DeadLetters *deadletter.Service
	Pending     *pending.Service
	Catalog     *deadletter.Catalog
	Volume      *dlq.Volume
	Jobs        *job.Service
	Scan        time.Duration // the interval of scheduled replays

	// CheckSettings rejects a valid spec that this node's settings do not allow.
	CheckSettings func(*spec.Channel) error
	// InDataDir reports whether an emitter writes its files into the data directory.
	InDataDir func(spec.Emitter) bool
	// OneDisk means that all nodes share a disk, so the cluster is not meant to survive its loss.
	OneDisk bool
	Plugins *pluginhost.Host

	// OpenMetrics serves /metrics without a token.
	OpenMetrics bool
	Gatherer    prometheus.Gatherer
	Metrics     prometheus.Registerer
	Panics      prometheus.Counter // already registered, because sinks count there too
	Logger      *slog.Logger
}

// API responds to requests. It is safe for concurrent use.
type API struct {
	*backend
	cores     *cores.Cores
	ingester  *ingest.Service
	diagnosis *diagnose.Service
	logger    *slog.Logger
	panics    prometheus.Counter

	// routes lists all routes of the HTTP port (docs/reference/api.md). Tests generate docs/reference/openapi.yaml and
	// the matrix in docs/reference/roles.md from it.
	routes []route
	forSQS queueAPI

	pages     *semaphore.Fair // pages of events in memory
	responses *rate.Limiter   // limits log lines about failed requests
	mux       *http.ServeMux
	longest   time.Duration // the value of Longest at startup
}

// SetTimeout changes the deadline of later requests while the API is serving.
func (a *API) SetTimeout(d time.Duration) { a.limit.Store(int64(d)) }

// Longest returns the maximum duration of a request, which is that of a waiting tail. The HTTP server uses it as
// its read and write timeout.
func (a *API) Longest() time.Duration { return LongestRequest(a.timeout()) }

// LongestRequest is API.Longest for an API with that timeout.
func LongestRequest(timeout time.Duration) time.Duration { return timeout + maxTailWait + maxTailWrite }

// New returns an API and registers its metrics. timeout is the deadline of a request, which a client may shorten with
// ?timeout=.
func New(timeout time.Duration, deps Deps) *API {
	a := &API{
		backend:   &backend{metrics: newMetrics(deps.Metrics, deps.Cores, deps.Machine)},
		responses: rate.NewLimiter(5, 20),
		pages:     newPageSlots(),
	}

	a.SetTimeout(timeout)
	a.longest = a.Longest()
	a.drain.init()
	a.wire(deps)
	return a
}
