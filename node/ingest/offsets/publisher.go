package offsets

import (
	"context"
	"errors"
	"log/slog"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"penstock/cluster"
	"penstock/fsm"
)

const (
	// interval is the pause between two rounds. A round writes each key at most once.
	interval = time.Second
	// rescanAfter bounds the life of a change that the leader cannot know of, such as a former leader's late write.
	rescanAfter = time.Hour
)

// Machine is the applied state. See fsm.Machine.
type Machine interface {
	Applied() (index, term uint64)
	Stamp() int64
	OffsetsVersions() map[string]fsm.OffsetsVersion
	OffsetsView(channel string) fsm.OffsetsView
}

// Cluster is this node's view of the cluster. See cluster.Cluster.
type Cluster interface {
	IsLeader() bool
	Status() cluster.Status
	ReadIndex(ctx context.Context) (uint64, error)
	Call(ctx context.Context, nodeID, method string, body []byte) ([]byte, error)
	Handle(method string, fn func(ctx context.Context, from string, body []byte) ([]byte, error))
}

// Deps are the parts that a Publisher needs.
type Deps struct {
	Table   Table // nil if the node has none
	Machine Machine
	Cluster Cluster
	Metrics prometheus.Registerer
	Logger  *slog.Logger
}

// Publisher keeps the table up to date while this node leads.
type Publisher struct {
	deps    Deps
	metrics *metrics
	calls   chan call

	// Only Run uses these fields. They hold for one term.
	term    uint64
	mirror  *mirror
	failure error // of the last round
}

// New registers the publisher's metrics and its peer method.
func New(deps Deps) *Publisher {
	p := &Publisher{deps: deps, metrics: newMetrics(deps.Metrics), calls: make(chan call)}
	publishMethod.Handle(deps.Cluster, p.publishHere)
	return p
}

// Run publishes until ctx ends.
func (p *Publisher) Run(ctx context.Context) {
	if p.deps.Table == nil {
		return
	}
	for {
		select {
		case <-ctx.Done():
			return
		case c := <-p.calls:
			c.response <- p.serve(ctx, c.Request)
		case <-time.After(interval):
			// Trying again after a conflict would overwrite the evidence as soon as the log has grown.
			if p.leads() && !errors.Is(p.failure, errConflict) {
				p.round(ctx, Request{})
			}
		}
	}
}

// leads reports whether this node is the leader. After a change of leadership it discards the mirror, because another node
// may have written to the table.
func (p *Publisher) leads() bool {
	term := p.deps.Cluster.Status().Term
	leads := p.deps.Cluster.IsLeader()
	if !leads || term != p.term {
		p.term = term
		p.mirror = nil
		p.failure = nil
		p.metrics.end(nil)
	}
	return leads
}

// round brings the table up to date, and leaves the outcome in p.failure.
func (p *Publisher) round(ctx context.Context, req Request) {
	p.metrics.begin()
	err := p.sync(ctx, req)
	p.metrics.end(err)

	switch log := p.deps.Logger; {
	case ctx.Err() != nil:
	case errors.Is(err, errConflict):
		log.Error("stopped publishing offsets", "error", err)
	case err != nil && (p.failure == nil || errors.Is(p.failure, errConflict)):
		log.Warn("cannot publish offsets; retrying", "error", err)
	case err == nil && p.failure != nil:
		log.Info("publishing offsets again")
	}
	p.failure = err
}

func (p *Publisher) sync(ctx context.Context, req Request) (err error) {
	if p.mirror == nil || time.Since(p.mirror.scanned) > rescanAfter {
		if p.mirror, err = openMirror(ctx, p.deps, p.metrics.writes, req); err != nil {
			return err
		}
	}
	return p.mirror.sync(ctx)
}
