package api

import (
	"cmp"
	"context"
	"errors"
	"slices"
	"time"

	"penstock/cluster/peer"
	"penstock/emit"
	"penstock/event"
	"penstock/fsm"
	"penstock/node/dispatch/queue"
	"penstock/node/ingest"
	"penstock/node/sqs"
)

func queueOf(q sqs.Queue) queue.Queue { return queue.Queue{Name: q.Name, Ref: q.Ref} }

// IDKey implements sqs.Messages.
func (c *sqsCall) IDKey(q sqs.Queue) event.IDKey { return c.machine.IDKey(q.Ref.ChannelIndex) }

// Send implements sqs.Messages. Queue has admitted the request.
func (c *sqsCall) Send(ctx context.Context, q sqs.Queue, convert sqs.Converter) ([]sqs.Sent, error) {
	latest := func() (sqs.Queue, error) {
		if err := c.catchUp(ctx); err != nil {
			return sqs.Queue{}, err
		}
		now, ok := c.localQueue(q.Name)
		if !ok {
			return now, sqs.NoQueue.Errorf("the queue %s was deleted", q.Name)
		}
		return now, nil
	}

	sent, err := ingest.UntilCurrent(q, latest, func(q sqs.Queue) ([]sqs.Sent, error) { return c.sendOnce(ctx, q, convert) })
	if _, rejected := errors.AsType[*ingest.Error](err); rejected {
		return nil, c.ingestError(err)
	}
	return sent, err
}

// sendOnce commits the messages under one version of the queue's spec. It checks the role each time, because the queue's name
// may have passed to another channel.
func (c *sqsCall) sendOnce(ctx context.Context, q sqs.Queue, convert sqs.Converter) ([]sqs.Sent, error) {
	ctx, err := c.granted(ctx, needProducer, q.Channel.Name)
	if err != nil {
		return nil, err
	}

	ch := fsm.ChannelInfo{Name: q.Channel.Name, Index: q.Ref.ChannelIndex, Version: q.Version, Spec: *q.Channel}
	events, malformed := convert(q)
	receipt, invalid, err := c.send.Enqueue(ctx, ch, events, malformed)
	if err != nil {
		return nil, err
	}

	// A follower gets the result before it applies the entry. Just after an election, it may not know the messages' timeline yet.
	if applied, _ := c.machine.Applied(); applied < receipt.Timeline {
		if err := c.catchUp(ctx); err != nil {
			return nil, err
		}
	}

	sent := make([]sqs.Sent, len(events))
	committed := 0
	for i := range sent {
		if invalid != nil && invalid[i] != nil {
			sent[i].Rejection = c.violationError(ch.Name, invalid[i])
			continue
		}
		at := receipt.Position(committed)
		sent[i] = sqs.Sent{ID: c.machine.MessageID(at), Place: c.placeOf(at)}
		committed++
	}
	return sent, nil
}

func (c *sqsCall) placeOf(p event.Position) sqs.Place {
	timeline, _ := c.machine.TimelineAt(p.Index) // those of pending messages and remembered ids are never pruned
	return sqs.Place{Timeline: timeline.Base, Position: p}
}

// Receive implements sqs.Messages. It has its own deadlines, and ends early if the client leaves or the node drains.
func (c *sqsCall) Receive(_ context.Context, q sqs.Queue, most int, lease *time.Duration, wait time.Duration) ([]sqs.Leased, error) {
	// Watch the client's input, because the request's own context outlives an orderly close.
	client := inputOf(c.r.Context())
	ctx, cancel := context.WithCancel(client)
	defer cancel()
	defer context.AfterFunc(c.r.Context(), cancel)()
	defer context.AfterFunc(c.drain.begun, cancel)()

	ctx, err := c.granted(ctx, needWorker, q.Name)
	if err != nil {
		return nil, err
	}

	if wait > 0 {
		c.Evictable(c.r.Context(), c.actor.Name, true)
		defer c.Evictable(c.r.Context(), c.actor.Name, false)
	}

	got, err := c.queues.Receive(ctx, queueOf(q), queue.Poll{
		Receive: emit.Receive{Worker: c.actor.Name, Most: most, Lease: *cmp.Or(lease, new(queue.DefaultLease))},
		Wait:    wait,
		Within:  c.timeout(),
		Admit:   func() error { return c.admitLease(q) },
	})
	if len(got) == 0 {
		return nil, c.queueError(q, err)
	}

	bytes := dataBytes(got)
	c.access.Owe(c.actor, int64(len(got)), bytes)
	if client.Err() != nil || c.r.Context().Err() != nil {
		return nil, c.giveBack(ctx, q, got)
	}

	c.hold(bytes)
	return c.leasedOf(c.queueAfter(ctx, q, got), got), nil
}

// queueAfter returns the queue with settings that are at least as new as the events that it has leased, which can be much newer
// than the start of a long poll. If that fails, it returns older settings rather than leave the events leased to nobody.
func (c *sqsCall) queueAfter(ctx context.Context, q sqs.Queue, got []emit.Received) sqs.Queue {
	applied, _ := c.machine.Applied()
	if slices.ContainsFunc(got, func(r emit.Received) bool { return r.Position.Index > applied }) {
		ctx, cancel := context.WithTimeout(ctx, c.timeout())
		defer cancel()
		_, _ = c.cluster.ReadIndex(ctx)
	}

	if now, ok := c.localQueue(q.Name); ok && now.Ref == q.Ref {
		return now
	}
	return q
}

// admitLease checks the role again, because the access key may have expired or been revoked during a long poll.
func (c *sqsCall) admitLease(q sqs.Queue) error {
	if err := c.access.Allow(c.actor, needWorker, q.Name); err != nil {
		return c.denied(err)
	}
	return cmp.Or(quotaError(c.access.Charge(c.actor, 0, 0)), c.capacityForResponse())
}

func dataBytes(got []emit.Received) (bytes int64) {
	for _, r := range got {
		attributes, _ := r.Event.Extension(event.ExtensionMessageAttributes)
		bytes += int64(len(r.Event.Data) + len(attributes))
	}
	return bytes
}

// giveBack ends the leases of a client that has left while they were committed.
func (c *sqsCall) giveBack(ctx context.Context, q sqs.Queue, got []emit.Received) error {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), c.timeout())
	defer cancel()

	all := make([]emit.Settlement, len(got))
	for i, r := range got {
		all[i].Receipt = r.Receipt
	}

	_, err := c.queues.Settle(ctx, queueOf(q), c.actor.Name, all)
	return err
}

func (c *sqsCall) leasedOf(q sqs.Queue, got []emit.Received) []sqs.Leased {
	all := make([]sqs.Leased, len(got))
	handles := c.queues.Handles(queueOf(q))
	cal := c.machine.Calendar()

	for i, r := range got {
		all[i] = sqs.Leased{
			Handle:        handles.Of(r.Receipt),
			Place:         c.placeOf(r.Position),
			Event:         r.Event,
			Form:          q.Body,
			Receives:      r.Attempt,
			FirstReceived: cal.Time(r.First),
			Trace:         c.traceReceive(q.Channel.Name, q.Emitter.Name, r),
		}
		id, sent := c.queues.Origin(r.Event, r.Position, r.Accepted)
		all[i].ID = id
		all[i].Sent = cal.Convert(sent)
	}
	return all
}

var settleErrors = map[emit.Settled]error{emit.LeaseOver: sqs.ErrLeaseOver, emit.NotPending: sqs.ErrNotPending}

// Settle implements sqs.Messages.
func (c *sqsCall) Settle(ctx context.Context, q sqs.Queue, all []sqs.Settlement) ([]error, error) {
	results := make([]error, len(all))
	handles := c.queues.Handles(queueOf(q))

	var valid []emit.Settlement
	var indexes []int
	for i, s := range all {
		results[i] = sqs.ErrHandle
		if receipt, ok := handles.Parse(s.Handle); ok {
			valid = append(valid, emit.Settlement{Receipt: receipt, Acknowledge: s.Acknowledge, Lease: s.Lease})
			indexes = append(indexes, i)
		}
	}

	ctx, err := c.granted(ctx, needWorker, q.Name)
	if err != nil || len(valid) == 0 {
		return results, err
	}
	if err := c.chargeExtensions(valid); err != nil {
		return nil, err
	}

	settled, err := c.queues.Settle(ctx, queueOf(q), c.actor.Name, valid)
	if err != nil {
		return nil, c.queueError(q, err)
	}
	for i, result := range settled {
		results[indexes[i]] = settleErrors[result]
	}
	return results, nil
}

// extensionCredit is how far a caller may be over its quota and still extend a lease. A rejection makes work run twice.
const extensionCredit = time.Minute

// chargeExtensions charges lease extensions to the caller's quota, which bounds the commits that one handle can cause. A
// lease can end only once, so a request that only ends leases is never rejected.
func (c *sqsCall) chargeExtensions(all []emit.Settlement) error {
	if !slices.ContainsFunc(all, func(s emit.Settlement) bool { return !s.Acknowledge && s.Lease > 0 }) {
		return nil
	}
	return quotaError(c.access.ChargeOnCredit(c.actor, int64(len(all)), extensionCredit))
}

// Count implements sqs.Messages.
func (c *sqsCall) Count(ctx context.Context, q sqs.Queue) (sqs.Counts, error) {
	counts, err := c.queues.Count(ctx, queueOf(q))
	return sqs.Counts(counts), c.queueError(q, err)
}

// queueError converts an error of package queue, which may be nil.
func (c *sqsCall) queueError(q sqs.Queue, err error) error {
	switch {
	case errors.Is(err, emit.ErrNoQueue):
		return sqs.NoQueue.Errorf("the queue %s was deleted", q.Name)
	case errors.Is(err, emit.ErrTooManyLeases):
		return sqs.OverLimit.Errorf("%v; acknowledge some, or raise dead_letter.max_open", err)
	case errors.Is(err, peer.ErrForbidden):
		return c.denied(err)
	}
	return err
}
