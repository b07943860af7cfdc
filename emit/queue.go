package emit

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"penstock/event"
	"penstock/internal/spec"
)

// QueueDeps holds the additional dependencies of a queue's Run. They must be safe for concurrent use.
type QueueDeps interface {
	// Load reads one pending event as a batch.
	Load(seq uint64, at event.Position) (Batch, error)
	// PendingAfter reports whether a delivery above seq is pending.
	PendingAfter(seq uint64) bool
	// MayLease reports whether the replicated state has capacity for the leases of further events.
	MayLease() bool
	// LastLease returns the highest sequence number whose latest outcome is a lease, and the latest end of all those leases,
	// by the cluster's clock. Without any, seq is 0.
	LastLease() (seq uint64, end time.Time)
	// Redrive commits a copy of the event to the queue that queue.redrive names. Within the dedup window of
	// that queue, a retry adds no second copy.
	Redrive(ctx context.Context, b *Batch) error
}

var (
	// ErrNotServing means that this Run gives no response. The request may have taken effect, and may be retried.
	ErrNotServing = errors.New("the queue is not served on this node now")
	// ErrTooManyLeases means that the queue can lease no further event until workers acknowledge some.
	ErrTooManyLeases = errors.New("the queue has used up its quota of leased and delayed events")
	// ErrUnreadable means that events were leased but could not be read. A retry would use up the attempts of more.
	ErrUnreadable = errors.New("the queue's owner cannot read the events that it has leased")
	// ErrNoQueue means that a queue does not exist, or takes no new events.
	ErrNoQueue = errors.New("no such queue")
	// ErrRedriveDenied means that the target of a redrive does not allow it.
	ErrRedriveDenied = errors.New("its RedriveAllowPolicy does not allow this queue")
)

// MaxReceive is the most events in one receive.
const MaxReceive = spec.MaxReceive

// MaxQueuedBytes limits the data of an event in a queue. It is half of the largest response between nodes.
const MaxQueuedBytes = 8 << 20

// Receive asks a queue for 1 to MaxReceive events.
type Receive struct {
	// ID is committed with the leases. It is the same in each retry of the receive, so that a retry can find them.
	ID     uint64
	Worker string
	Most   int
	Lease  time.Duration
	// AllOrNone leases nothing unless Most events are ready. The owner sets it, so it does not travel between nodes.
	AllOrNone bool
}

// Receipt names one receive of an event. Attempt counts from 1.
type Receipt struct {
	Seq     uint64 // outside the queue's owner, this is the event's mark instead
	Attempt uint32
}

// Received is a leased event.
type Received struct {
	Receipt
	Position        event.Position
	Accepted, First int64 // the cluster's time of the commit and of the first receive, in Unix nanoseconds
	Event           *event.Event

	follows uint64 // its predecessor in the same receive, or 0; only the owner knows it
}

func includes(all []Received, seq uint64) bool {
	return slices.ContainsFunc(all, func(r Received) bool { return r.Seq == seq })
}

// Settlement either acknowledges a received event or sets the remaining length of its lease. A length of 0 returns the
// event to the queue.
type Settlement struct {
	Receipt
	Acknowledge bool
	Lease       time.Duration
}

// Settled is the result of a Settlement. The numbers travel between nodes.
type Settled uint8

// The results.
const (
	Done       Settled = 1 // it is committed
	LeaseOver  Settled = 2 // it came too late, and nothing has changed
	NotPending Settled = 3 // the Run does not have the event; the replicated state says what became of it
)

// Receive leases ready events, and returns once their leases are committed. It does not wait for new events.
func (c *Control) Receive(ctx context.Context, q Receive) ([]Received, error) {
	var got []Received
	var deps *Deps
	err := c.ask(ctx, nil, func(p *pull, c *call, now time.Time) bool {
		if p.awaitsReader(q, now.Sub(c.began)) {
			return false
		}

		var err error
		deps = &p.run.deps
		got, err = p.receive(q, now)
		if len(got) > 0 {
			p.confirm(c)
		} else {
			c.response <- err
		}
		return true
	})
	if err != nil {
		return nil, err
	}
	return withEvents(ctx, got, deps)
}

// Flush returns once the leases and settlements so far are committed.
func (c *Control) Flush(ctx context.Context) error {
	return c.ask(ctx, nil, func(p *pull, c *call, _ time.Time) bool {
		p.confirm(c)
		return true
	})
}

// ReceiveAgain returns the events of a receive whose response was lost, as far as their leases last. leases has their
// receipts. It renews each lease, because the worker counts it from now, and returns once that is committed.
func (c *Control) ReceiveAgain(ctx context.Context, q Receive, leases []Settlement) ([]Received, error) {
	var got []Received
	var deps *Deps
	err := c.ask(ctx, leases, func(p *pull, c *call, _ time.Time) bool {
		deps = &p.run.deps
		got = p.renew(q, leases)
		p.confirm(c)
		return true
	})
	if err != nil {
		return nil, err
	}
	return withEvents(ctx, got, deps)
}

// withEvents loads the payloads that were not in memory, and applies the transform. An unreadable event is left out
// together with the later events of its group. Its error is returned only if no event remains.
func withEvents(ctx context.Context, leases []Received, deps *Deps) (got []Received, failure error) {
	for _, l := range leases {
		if l.follows != 0 && !includes(got, l.follows) {
			continue
		}

		if l.Event == nil {
			b, err := deps.Queue.Load(l.Seq, l.Position)
			if err != nil {
				failure = fmt.Errorf("%w: %s: %w", ErrUnreadable, l.Position, err)
				continue
			}
			l.Event = &b.Deliveries[0].Event
		}

		if deps.Transformer != nil {
			out, err := deps.Transformer.Apply(ctx, *l.Event)
			if ctx.Err() != nil {
				return nil, ErrNotServing // a retry of the receive finds its leases
			}
			if err != nil { // rare, because the queue doesn't offer such an event
				failure = fmt.Errorf("%w: %s: %w", ErrUnreadable, l.Position, err)
				continue
			}
			l.Event = &out.Event
		}
		got = append(got, l)
	}

	if len(got) > 0 {
		return got, nil
	}
	return nil, failure
}

// Settle returns one result for each settlement, once all are committed. The receipts must be genuine.
func (c *Control) Settle(ctx context.Context, worker string, all []Settlement) ([]Settled, error) {
	results := make([]Settled, len(all))
	err := c.ask(ctx, all, func(p *pull, c *call, _ time.Time) bool {
		for i, s := range all {
			results[i] = p.settle(s, worker)
		}
		p.confirm(c)
		return true
	})
	if err != nil {
		return nil, err
	}
	return results, nil
}

// Count describes a queue, after the Run has had a moment to read the latest events.
func (c *Control) Count(ctx context.Context) (*QueueStatus, error) {
	var s *QueueStatus
	err := c.ask(ctx, nil, func(p *pull, c *call, now time.Time) bool {
		if now.Sub(c.began) < catchUpTimeout && p.catchingUp() {
			return false
		}
		s = p.queueStatus()
		c.response <- nil
		return true
	})
	if err != nil {
		return nil, err
	}
	return s, nil
}

// AwaitReady reports whether a receive may be worth trying before ctx ends. It leases nothing. Each node has one such
// wait, so a further one ends the previous.
func (c *Control) AwaitReady(ctx context.Context, node string) bool {
	wake := make(chan struct{})
	err := c.ask(ctx, nil, func(p *pull, c *call, _ time.Time) bool {
		if previous := p.watchers[node]; previous != nil {
			close(previous)
		}
		p.watchers[node] = wake
		c.response <- nil
		return true
	})
	if err == nil {
		select {
		case <-wake:
		case <-c.ended:
		case <-ctx.Done():
		}
	}
	return ctx.Err() == nil
}

// ask runs try in the loop, once the Run has read the events of the settlements. After an error the loop may still be
// running try.
func (c *Control) ask(ctx context.Context, about []Settlement, try func(*pull, *call, time.Time) bool) error {
	req := &call{ctx: ctx, began: time.Now(), about: about, try: try, response: make(chan error, 1)}
	err := c.call(ctx, func(r *runner) {
		if p, ok := r.mode.(*pull); ok {
			p.calls = append(p.calls, req)
		} else {
			req.response <- ErrNotServing // the emitter has only just become a queue
		}
	})
	if err != nil {
		return ErrNotServing
	}

	select {
	case err := <-req.response:
		return err
	case <-c.ended:
	case <-ctx.Done():
	}

	// Check once more, because a Run may end right after its last response.
	select {
	case err := <-req.response:
		return err
	default:
		return ErrNotServing
	}
}
