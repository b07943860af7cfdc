package queue

import (
	"cmp"
	"context"
	"errors"
	"math/rand/v2"
	"sync"
	"sync/atomic"
	"time"

	"penstock/cluster/peer"
	"penstock/emit"
	"penstock/internal/delivery"
	"penstock/internal/loop"
)

// DefaultLease, as the Lease of a Poll, asks for the queue's own setting. The owner looks it up when it leases the events,
// because it may change during the wait.
const DefaultLease time.Duration = -1

// Poll is a worker's request for events.
type Poll struct {
	emit.Receive
	// Wait is how long to wait for the first event.
	Wait time.Duration
	// Within limits the search for an owner, each time that one is needed.
	Within time.Duration
	// Admit is called before each try to lease. Its error ends the poll, which still returns the events that an
	// earlier try has leased.
	Admit func() error
}

// Receive returns leased events, or none after the wait. Once ctx has ended it begins no lease, and returns no error. A
// call that is under way then goes on, so that its events are not left leased to nobody.
//
// The error is emit.ErrNoQueue, emit.ErrTooManyLeases, peer.ErrForbidden, that of p.Admit, or says that no owner responded.
func (s *Service) Receive(ctx context.Context, q Queue, p Poll) ([]emit.Received, error) {
	end := time.Now().Add(p.Wait)
	if p.Wait > 0 && s.lines.idle(q.Ref) && !s.await(ctx, q, end) {
		return nil, nil
	}

	for {
		got, err := s.lease(ctx, q, p)
		switch {
		case len(got) > 0:
			return got, nil
		case err != nil && ctx.Err() == nil:
			return nil, err
		case p.Wait == 0 || !s.await(ctx, q, end):
			return nil, nil
		}
	}
}

// lease asks the owner for events without waiting for new ones. It retries until an owner responds or p.Within has passed.
func (s *Service) lease(ctx context.Context, q Queue, p Poll) ([]emit.Received, error) {
	ctx, cancel := context.WithTimeout(ctx, p.Within)
	defer cancel()

	req := request{Queue: q, Receive: p.Receive, Latest: p.Wait == 0}
	req.ID = max(rand.Uint64(), 1)

	var rejection error
	res, err := callWithRetry(ctx, func() (result, error) {
		if err := s.receives.Acquire(ctx, q.Name); err != nil {
			return result{}, err
		}
		defer s.receives.Release(q.Name)

		rejection = p.Admit()
		if ctx.Err() != nil || (rejection != nil && req.Try == firstTry) {
			return result{}, ctx.Err()
		}
		if rejection != nil {
			req.Try = fetchOnly
		}

		res, err := s.call(context.WithoutCancel(ctx), methodReceive, req)

		// A busy owner has not started on the request, so it cannot have leased anything.
		if !errors.Is(err, peer.ErrBusy) {
			req.Try = retry
		}
		return res, err
	})

	if res.Full {
		err = emit.ErrTooManyLeases
	} else if res.Failure != "" {
		err = errors.New(res.Failure)
	}
	return res.received, cmp.Or(rejection, err)
}

// busyPause is the interval at which a node tries to receive if the owner has no slot for its wait.
const busyPause = 250 * time.Millisecond

// await waits until a receive is worth trying, and returns false if the poll ends first. Only the first poll in the line
// asks the owner, so idle workers cost the other nodes nothing.
func (s *Service) await(ctx context.Context, q Queue, end time.Time) bool {
	ctx, cancel := context.WithDeadline(peer.WithGrant(ctx, nil), end)
	defer cancel()

	l := s.lines.join(q.Ref)
	defer s.lines.leave(q.Ref)
	select {
	case l.first <- struct{}{}:
		defer func() { <-l.first }()
	case <-ctx.Done():
	}

	// A context ends a moment after its deadline. In between, every call returns at once, and the loop would spin.
	waiting := func() bool { return ctx.Err() == nil && peer.TimeLeft(ctx) > 0 }
	for waiting() {
		res, err := s.call(ctx, methodAwait, request{Queue: q})
		if errors.Is(err, peer.ErrBusy) {
			loop.Sleep(ctx, busyPause)
		}
		l.quiet.Store(!res.Ready && (err == nil || !waiting()))

		// After an error, try to receive, because that handles a missing owner.
		if res.Ready || err != nil {
			break
		}
	}
	return waiting()
}

// lines has a line for each queue with waiting polls on this node.
type lines struct {
	mu sync.Mutex
	of map[delivery.EmitterRef]*line
}

type line struct {
	first chan struct{} // full while a poll asks the owner
	quiet atomic.Bool   // the last such question ended without an event
	polls int           // guarded by lines.mu
}

// idle reports whether other polls have been waiting in vain, so that a new one need not ask for itself.
func (l *lines) idle(ref delivery.EmitterRef) bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.of[ref] != nil && l.of[ref].quiet.Load()
}

func (l *lines) join(ref delivery.EmitterRef) *line {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.of[ref] == nil {
		l.of[ref] = &line{first: make(chan struct{}, 1)}
	}
	l.of[ref].polls++
	return l.of[ref]
}

func (l *lines) leave(ref delivery.EmitterRef) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.of[ref].polls--
	if l.of[ref].polls == 0 {
		delete(l.of, ref)
	}
}
