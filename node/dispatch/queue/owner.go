package queue

import (
	"context"
	"errors"
	"maps"
	"slices"
	"time"

	"penstock/cluster/peer"
	"penstock/emit"
	"penstock/fsm"
	"penstock/internal/delivery"
	"penstock/internal/loop"
)

// Runners returns an emitter's control, or nil if it does not run on this node in its present epoch.
type Runners interface {
	Control(delivery.EmitterRef) *emit.Control
}

// Serve registers the owner's methods with the cluster.
func (s *Service) Serve(r Runners) {
	s.deps.Cluster.Handle(methodReceive, s.handler(r, s.receiveHere))
	s.deps.Cluster.Handle(methodSettle, s.handler(r, s.settleHere))
	s.deps.Cluster.Handle(methodCount, s.handler(r, s.countHere))
	s.deps.Cluster.HandleWaits(methodAwait, s.handler(r, awaitHere))
}

// handler serves a method at the owner. peerauth has checked the caller's role for the name in the request.
func (s *Service) handler(r Runners, serve func(context.Context, *emit.Control, request) (result, error)) peer.Handler {
	return func(ctx context.Context, from string, body []byte) ([]byte, error) {
		q, err := decodeRequest(body)
		if err != nil {
			return nil, err
		}

		e, _ := s.deps.Machine.Queue(q.Name)
		control := r.Control(q.Ref)
		if e.EmitterRef != q.Ref || control == nil {
			return nil, emit.ErrNotServing
		}

		q.from = from
		res, err := serve(peer.WithGrant(ctx, nil), control, q)
		if err != nil {
			return nil, err
		}

		// This node may have applied a new epoch during the call. In that case, only committed results and wake-ups are
		// still valid.
		stillValid := len(res.received) > 0 || len(res.Settled) > 0 || res.Ready
		if !stillValid && r.Control(q.Ref) != control {
			return nil, emit.ErrNotServing
		}
		return res.encode(), nil
	}
}

func (s *Service) receiveHere(ctx context.Context, c *emit.Control, q request) (res result, err error) {
	if q.Try != firstTry {
		res.received, err = s.receiveAgain(ctx, c, q)
	}
	if q.Try != fetchOnly && len(res.received) == 0 && err == nil {
		res.received, err = s.receiveNew(ctx, c, q)
	}

	if errors.Is(err, emit.ErrTooManyLeases) {
		return result{Full: true}, nil
	}
	if errors.Is(err, emit.ErrUnreadable) {
		return result{Failure: err.Error()}, nil
	}
	if err != nil || len(res.received) == 0 {
		return result{}, err
	}
	return result{received: s.withMarks(q, res.received), Timeline: s.deps.Machine.NewestTimeline()}, nil
}

// withMarks replaces the sequence numbers in receipts by marks (fsm.Marks) before they leave the owner. A worker could otherwise
// acknowledge a new event with the receipt of one that was lost with the end of the log.
func (s *Service) withMarks(q request, received []emit.Received) []emit.Received {
	marks := s.deps.Machine.Marks(q.Ref.ChannelIndex)
	received = slices.Clone(received)
	for i := range received {
		received[i].Seq = marks.Of(received[i].Seq)
	}
	return received
}

// receiveAgain returns the events that an earlier try of the receive has leased, at this owner or the one before. They
// would otherwise use up a receive that no worker got.
func (s *Service) receiveAgain(ctx context.Context, c *emit.Control, q request) ([]emit.Received, error) {
	if err := c.Flush(ctx); err != nil {
		return nil, err
	}
	if _, err := s.deps.Cluster.ReadIndex(ctx); err != nil {
		return nil, err
	}

	attempts := s.deps.Machine.LeasedBy(q.Ref, q.ID)
	var leases []emit.Settlement
	for _, seq := range slices.Sorted(maps.Keys(attempts)) {
		leases = append(leases, emit.Settlement{Receipt: emit.Receipt{Seq: seq, Attempt: attempts[seq]}})
	}

	// Apply the limit again, because a try that was overtaken may have leased more events.
	return c.ReceiveAgain(ctx, s.withLease(q), leases[:min(len(leases), q.Most)])
}

// receiveNew pays for a linearizable read only if the worker would otherwise get less than it wants, and will not wait.
func (s *Service) receiveNew(ctx context.Context, c *emit.Control, q request) ([]emit.Received, error) {
	q.AllOrNone = q.Latest
	got, err := c.Receive(ctx, s.withLease(q))
	if !q.Latest || len(got) > 0 || err != nil {
		return got, err
	}

	if _, err := s.deps.Cluster.ReadIndex(ctx); err != nil {
		return nil, err
	}
	q.AllOrNone = false
	return c.Receive(ctx, s.withLease(q))
}

// withLease returns the request's receive, with the queue's present setting in the place of DefaultLease.
func (s *Service) withLease(q request) emit.Receive {
	if q.Lease != DefaultLease {
		return q.Receive
	}

	// If the queue is gone, its Run cannot commit a lease of any length.
	q.Lease = 0
	if e, _ := s.deps.Machine.Emitter(q.Ref); e.Spec.Queue != nil {
		q.Lease = e.Spec.Queue.Lease.Duration()
	}
	return q.Receive
}

// settleHere applies the settlements whose marks belong to an event. The events of the others no longer exist.
func (s *Service) settleHere(ctx context.Context, c *emit.Control, q request) (result, error) {
	marks, err := s.marksFor(ctx, q)
	if err != nil {
		return result{}, err
	}

	res := result{Settled: slices.Repeat([]emit.Settled{emit.NotPending}, len(q.Settlements))}

	var known []emit.Settlement
	var places []int
	for i, settlement := range q.Settlements {
		if seq, ok := marks.Seq(settlement.Seq); ok {
			settlement.Seq = seq
			known = append(known, settlement)
			places = append(places, i)
		}
	}
	if len(known) == 0 {
		return res, nil
	}

	q.Settlements = known
	settled, err := s.settle(ctx, c, q)
	for i := range settled {
		res.Settled[places[i]] = settled[i]
	}
	return res, err
}

// marksFor returns the channel's marks, and catches up first if a settlement has an unknown one. A former owner may not have applied
// that event yet, and would tell the worker that its message is gone.
func (s *Service) marksFor(ctx context.Context, q request) (fsm.Marks, error) {
	marks := s.deps.Machine.Marks(q.Ref.ChannelIndex)
	isUnknown := func(settlement emit.Settlement) bool {
		_, known := marks.Seq(settlement.Seq)
		return !known
	}
	if !slices.ContainsFunc(q.Settlements, isUnknown) {
		return marks, nil
	}

	if _, err := s.deps.Cluster.ReadIndex(ctx); err != nil {
		return fsm.Marks{}, err
	}
	return s.deps.Machine.Marks(q.Ref.ChannelIndex), nil
}

// settle applies the settlements, and checks the state machine for events that the Run no longer has. A worker must not
// be led to believe that it has finished an event that became a dead letter.
func (s *Service) settle(ctx context.Context, c *emit.Control, q request) ([]emit.Settled, error) {
	results, err := c.Settle(ctx, q.Worker, q.Settlements)
	for i, settled := range results {
		seq := q.Settlements[i].Seq
		if settled != emit.NotPending {
			continue
		}

		// The leader confirms an outcome before this node applies it, so we may have to catch up.
		if !s.deps.Machine.Resolved(q.Ref, seq) {
			if _, err := s.deps.Cluster.ReadIndex(ctx); err != nil {
				return nil, err
			}
		}
		if _, dead := s.deps.Machine.DeadLetterOf(q.Ref, seq); dead || !s.deps.Machine.Resolved(q.Ref, seq) {
			results[i] = emit.LeaseOver
		}
	}
	return results, err
}

func (s *Service) countHere(ctx context.Context, c *emit.Control, q request) (res result, err error) {
	if _, err := s.deps.Cluster.ReadIndex(ctx); err != nil {
		return res, err
	}

	s.awaitVerdicts(ctx, q.Ref)
	status, err := c.Count(ctx)
	if err != nil {
		return res, err
	}

	e, _ := s.deps.Machine.Emitter(q.Ref)
	res.Counts.Waiting, res.Counts.Leased, res.Counts.Delayed = status.Divide(e.Pending)
	return res, nil
}

// A count polls at this interval, and for at most this long, for the filter verdicts of the events committed before it.
const (
	verdictPoll = 5 * time.Millisecond
	verdictWait = time.Second
)

// awaitVerdicts waits briefly for the filter, so that a count does not include recent events that are not for this queue.
func (s *Service) awaitVerdicts(ctx context.Context, ref delivery.EmitterRef) {
	ctx, cancel := context.WithTimeout(ctx, verdictWait)
	defer cancel()
	last := s.deps.Machine.UndecidedOf(ref).Last
	for s.deps.Machine.UndecidedOf(ref).First <= last && loop.Sleep(ctx, verdictPoll) {
	}
}

// awaitTimeout is short, because nothing else tells a waiting node that the owner is cut off.
const awaitTimeout = 2 * time.Second

func awaitHere(ctx context.Context, c *emit.Control, q request) (result, error) {
	ctx, cancel := context.WithTimeout(ctx, awaitTimeout)
	defer cancel()
	return result{Ready: c.AwaitReady(ctx, q.from)}, nil
}
