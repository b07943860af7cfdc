// Package source runs the source plugins that this node owns, and reports the status of all sources.
//
// A batch's events, checkpoint and offsets commit in one command, and only then does the plugin get its Ack. The
// state machine fences that command by epoch and by the preceding batch, so safety depends on no timer here. After
// any failure the plugin's process is replaced, and the new one resumes from the committed checkpoint. Only
// a gap is different: it is committed, and the source waits for an operator.
//
// node/dispatch/owner decides which sources run here. The plugin host limits the processes.
package source

import (
	"context"
	"log/slog"
	"sync"
	"time"

	"penstock/emit"
	"penstock/event"
	"penstock/fsm"
	"penstock/node/ingest"
	"penstock/node/tracing"
)

const (
	// retryPause is the wait for a lease, a leader or capacity in the channel.
	retryPause = 100 * time.Millisecond
	// clusterTimeout limits one proposal or linearizable read.
	clusterTimeout = 10 * time.Second
)

// Cluster is the part of cluster.Cluster that sources use.
type Cluster interface {
	Propose(ctx context.Context, command []byte) ([]byte, error)
	ReadIndex(ctx context.Context) (uint64, error)
	Call(ctx context.Context, nodeID, method string, body []byte) ([]byte, error)
	Handle(method string, fn func(ctx context.Context, from string, body []byte) ([]byte, error))
	Now() time.Time
}

// Ingest is the part of ingest.Service that a source uses.
type Ingest interface {
	Limits() event.Limits
	// EncodeRecords validates the records and appends them to dst. After an error, try again later.
	EncodeRecords(ctx context.Context, dst []byte, ch fsm.ChannelInfo, records []event.Event, conflicts *ingest.Conflicts) ([]byte, error)
}

// Deps are the parts that a Service works with. All are required.
type Deps struct {
	NodeID    string
	Machine   *fsm.Machine
	Cluster   Cluster
	Lease     emit.Lease
	Ingest    Ingest
	Supervise func(fsm.SourceInfo) Supervisor
	// Grace is the time that a stopping source has to commit and acknowledge its current batch.
	Grace  time.Duration
	Logger *slog.Logger
	Tracer *tracing.Tracer // nil if tracing is off
}

// Service runs sources. It is a prometheus.Collector, and is safe for concurrent use.
type Service struct {
	deps Deps

	mu struct {
		sync.Mutex
		runners   map[uint64]*runner // by creation index
		abandoned int                // cleanups
	}
}

// New returns a Service that responds to the status requests of other nodes.
func New(deps Deps) *Service {
	s := &Service{deps: deps}
	s.mu.runners = map[uint64]*runner{}

	statusMethod.Handle(deps.Cluster, s.statusHere)
	return s
}

// Run runs a source until ctx ends, or cleans up after a removed one. Calls for one source must not overlap.
func (s *Service) Run(ctx context.Context, info fsm.SourceInfo) {
	r := newRunner(s.deps, info)
	s.mu.Lock()
	s.mu.runners[info.Index] = r
	s.mu.Unlock()

	abandoned := false
	if info.Removed {
		abandoned = r.cleanUp(ctx)
	} else {
		r.readToGap(ctx)
	}

	s.mu.Lock()
	defer s.mu.Unlock()
	delete(s.mu.runners, info.Index)
	if abandoned {
		s.mu.abandoned++
	}
}
