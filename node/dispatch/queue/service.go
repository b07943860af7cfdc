package queue

import (
	"context"
	"errors"
	"fmt"
	"time"

	"penstock/cluster/peer"
	"penstock/emit"
	"penstock/event"
	"penstock/fsm"
	"penstock/fsm/command"
	"penstock/internal/delivery"
	"penstock/internal/limit/semaphore"
	"penstock/internal/loop"
)

// Cluster is the part of cluster.Cluster that a Service uses.
type Cluster interface {
	Call(ctx context.Context, node, method string, body []byte) ([]byte, error)
	Handle(method string, fn func(ctx context.Context, from string, body []byte) ([]byte, error))
	HandleWaits(method string, fn func(ctx context.Context, from string, body []byte) ([]byte, error))
	ReadIndex(ctx context.Context) (uint64, error)
}

// Deps are the parts that a Service works with. All are required.
type Deps struct {
	Machine *fsm.Machine
	Cluster Cluster
	// Append commits copies of events to a channel, and returns the position of the first. carrier is a command
	// that ends with a request, without that request. replaces means that the copies take the place of pending events or dead
	// letters of the same channel, which then don't count against its quota.
	Append func(ctx context.Context, carrier command.Command, ch fsm.ChannelInfo, copies []event.Event, replaces bool) (event.Position, error)
	// LacksSpace reports whether an error of Append means that there is no space for the copies at the moment.
	LacksSpace func(error) bool
}

// Service serves the queues of the cluster. It is safe for concurrent use, and starts no goroutine.
type Service struct {
	deps     Deps
	lines    lines
	receives *semaphore.Fair // bounds the events on their way from the owners, by queue
}

// New returns a Service. The queues that this node owns need Serve too.
func New(deps Deps) *Service {
	return &Service{deps: deps, lines: lines{of: map[delivery.EmitterRef]*line{}}, receives: semaphore.NewFair(192, 64)}
}

// Queue names a queue. Roles depend on the name, and the reference tells it from an earlier queue of that name.
type Queue struct {
	Name string
	Ref  delivery.EmitterRef
}

// Counts divides the ledger's pending events of a queue.
type Counts struct {
	Waiting uint64 `json:"waiting"`
	Leased  uint64 `json:"leased"`
	Delayed uint64 `json:"delayed"`
}

// Settle returns a result for each settlement once all are committed. emit.NotPending means that the event has left the
// queue for good. After an error other than emit.ErrNoQueue and peer.ErrForbidden, they may have been committed.
func (s *Service) Settle(ctx context.Context, q Queue, worker string, all []emit.Settlement) ([]emit.Settled, error) {
	res, err := callWithRetry(ctx, func() (result, error) {
		return s.call(ctx, methodSettle, request{Queue: q, Receive: emit.Receive{Worker: worker}, Settlements: all})
	})
	if err == nil && len(res.Settled) != len(all) {
		err = errMalformed
	}
	return res.Settled, err
}

// Count includes everything that was committed before the call. The caller has checked the roles.
func (s *Service) Count(ctx context.Context, q Queue) (Counts, error) {
	res, err := callWithRetry(ctx, func() (result, error) { return s.call(peer.WithGrant(ctx, nil), methodCount, request{Queue: q}) })
	return res.Counts, err
}

// callTimeout is shorter than a request's deadline, so that there is time to ask the successor of a silent owner.
const callTimeout = 4 * time.Second

// call asks the owner once.
func (s *Service) call(ctx context.Context, method string, q request) (result, error) {
	e, ok := s.deps.Machine.Queue(q.Name)
	switch {
	case !ok || e.EmitterRef != q.Ref:
		return result{}, emit.ErrNoQueue
	case e.Owner == "":
		return result{}, errors.New("the queue has no owner yet")
	}

	ctx, cancel := context.WithTimeout(ctx, callTimeout)
	defer cancel()
	b, err := s.deps.Cluster.Call(ctx, e.Owner, method, q.encode())
	if err != nil {
		return result{}, err
	}

	res, err := decodeResult(b)
	if err != nil {
		return result{}, err
	}

	// Just after an election, this node may not know the timeline from which the messages' ids are computed.
	if applied, _ := s.deps.Machine.Applied(); applied < res.Timeline {
		if _, err := s.deps.Cluster.ReadIndex(peer.WithGrant(ctx, nil)); err != nil {
			return result{}, err
		}
	}
	return res, nil
}

// callWithRetry calls try until it has a response, a final rejection, or no time left.
func callWithRetry(ctx context.Context, try func() (result, error)) (result, error) {
	for pause := 5 * time.Millisecond; ; pause = min(2*pause, 200*time.Millisecond) {
		res, err := try()
		if err == nil || errors.Is(err, emit.ErrNoQueue) || errors.Is(err, peer.ErrForbidden) {
			return res, err
		}
		if !loop.Sleep(ctx, pause) {
			return res, fmt.Errorf("ask the queue's owner: %w", err)
		}
	}
}
