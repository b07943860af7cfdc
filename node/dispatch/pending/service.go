// Package pending looks at and acts on the deliveries that an emitter has not finished. It lists, sends and cancels
// delayed events, purges selected ones, says why a delivery waits, and retries or tests a destination. Failed deliveries
// belong to package deadletter.
//
// Any node takes a request, and passes it to the emitter's owner. Authorization, auditing and HTTP are left to node/api.
package pending

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"time"

	"penstock/cluster/peer"
	"penstock/emit"
	"penstock/emit/factory"
	"penstock/fsm"
	"penstock/internal/delivery"
	"penstock/internal/expr"
	"penstock/internal/spec"
	"penstock/node/dispatch/bulk"
	"penstock/node/storage/logread"
)

// Cluster is the part of cluster.Cluster that this package uses.
type Cluster interface {
	peer.Caller
	peer.Mux
	Propose(ctx context.Context, command []byte) ([]byte, error)
	ReadIndex(ctx context.Context) (uint64, error)
	Now() time.Time
}

// Deps holds the dependencies of a Service. All are required.
type Deps struct {
	// NodeID is this node's id as a member, and Name the one that people know. They differ for a log in a bucket.
	NodeID, Name string
	Machine      *fsm.Machine
	Reader       *logread.Reader
	Cluster      Cluster
	Sinks        factory.Deps

	// Control returns the control of an emitter that runs on this node, or nil.
	Control func(delivery.EmitterRef) *emit.Control
	// Current returns that control once the emitter runs with the settings in this node's state. It waits for a restart.
	Current func(context.Context, delivery.EmitterRef) (*emit.Control, error)
	// Outdated reports whether an emitter still runs on this node with earlier settings.
	Outdated func(*fsm.EmitterInfo) bool
	// SentUpTo returns a sequence number above which no batch of an emitter has been sent, and whether the emitter still runs.
	SentUpTo func(*fsm.EmitterInfo) (seq uint64, running bool)
	Logger   *slog.Logger
}

// Service serves the requests about pending deliveries. It is safe for concurrent use.
type Service struct {
	deps    Deps
	indexes indexes
	windows keptWindows
	early   earlySends
	held    heldLanes
}

// New returns a Service and registers its handlers for the requests of nodes.
func New(deps Deps) *Service {
	s := &Service{deps: deps}

	cancelEventMethod.Handle(deps.Cluster, s.serveCancelEvent)
	cancelOneMethod.Handle(deps.Cluster, s.cancelOneHere)
	cancelSelectedMethod.Handle(deps.Cluster, s.cancelSelectedHere)
	inspectMethod.Handle(deps.Cluster, s.inspectHere)
	purgeMethod.Handle(deps.Cluster, s.purgeHere)
	retryMethod.Handle(deps.Cluster, s.retryHere)
	sendMethod.Handle(deps.Cluster, s.sendHere)
	testMethod.Handle(deps.Cluster, s.testHere)
	bulk.Handle(deps.Cluster, listMethod, s.listHere)
	return s
}

// ErrNoOwner means that an emitter is between two owners. Nothing was done, and the request can be retried.
var ErrNoOwner = errors.New("the emitter has no owner now")

// askOwner calls a method on the owner of an emitter.
func askOwner[In, Out any](ctx context.Context, s *Service, e *fsm.EmitterInfo, method peer.Method[In, Out], in In) (Out, error) {
	if e.Owner == "" {
		var none Out
		return none, ErrNoOwner
	}
	return method.Call(ctx, s.deps.Cluster, e.Owner, in)
}

// owned catches up with the log, and returns an emitter that this node owns. The emitter may be paused.
func (s *Service) owned(ctx context.Context, ref delivery.EmitterRef) (*fsm.EmitterInfo, error) {
	if _, err := s.deps.Cluster.ReadIndex(ctx); err != nil {
		return nil, fmt.Errorf("catch up with the log: %w", err)
	}

	e, ok := s.deps.Machine.Emitter(ref)
	if !ok || e.Owner != s.deps.NodeID {
		return nil, fmt.Errorf("node %s no longer owns the emitter", s.deps.Name)
	}

	// Without their due times, waiting events would be reported as not pending, and be sent after the upgrade.
	if err := expr.CheckSupported(&spec.Emitter{DeliverAt: e.Spec.DeliverAt}); err != nil {
		return nil, err
	}
	return &e, nil
}

// control returns the control of an emitter that runs on this node.
func (s *Service) control(ref delivery.EmitterRef) (*emit.Control, error) {
	control := s.deps.Control(ref)
	if control == nil {
		return nil, fmt.Errorf("the emitter is not running on %s; if this lasts, `penstock status` shows why", s.deps.Name)
	}
	return control, nil
}

// currentControl is control for a request that makes the emitter send. Such a request often follows a correction of the
// settings, so it catches up with the log, and waits until the emitter runs with the latest ones.
func (s *Service) currentControl(ctx context.Context, ref delivery.EmitterRef) (*emit.Control, error) {
	if _, err := s.deps.Cluster.ReadIndex(ctx); err != nil {
		return nil, fmt.Errorf("catch up with the log: %w", err)
	}
	return s.deps.Current(ctx, ref)
}
