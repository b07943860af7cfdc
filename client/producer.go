package client

import (
	"container/list"
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"sync"
	"time"
)

// ProducerOptions configures a Producer. A limit that is zero or negative gets its default.
type ProducerOptions struct {
	// MaxEvents and MaxBytes bound the events that have no outcome yet. The defaults are 10,000 and 16 MiB.
	MaxEvents, MaxBytes int
	// RetryFor is how long the producer retries an event after a request with an unknown outcome. Keep it below the
	// channel's dedup.window, or a retry may be stored again. The default is 5 minutes.
	RetryFor time.Duration

	// OnRetry, if set, is called with the reason whenever a request will be retried. It runs synchronously, so it must not
	// block, send events or close the producer. Cancel calls it too, possibly concurrently.
	OnRetry func(error)
}

// Producer sends the events of one source to one channel, in the order in which they were enqueued. It is safe for
// concurrent use. See docs/guides/sending.md for its guarantees.
//
// An event fails with either a *NotCommittedError or an *UnknownError. A failure does not stop later events from being
// sent.
type Producer struct {
	client          *Client
	channel, source string
	options         ProducerOptions

	// turn is held by the one caller that may wait for capacity, so that small events cannot starve a large one.
	turn  chan struct{}
	freed chan struct{} // wakes the holder of turn
	work  chan struct{} // wakes the sender

	closing chan struct{} // closed by Close
	drained chan struct{} // closed once the queue is empty after Close
	stop    context.CancelFunc
	stopped chan struct{}

	// resuming counts the calls to Send whose event is committed, but whose goroutine has not woken up yet.
	resuming sync.WaitGroup
	unseen   unseenFailures

	mu          sync.Mutex
	queue       list.List // of *Future, oldest first, including the events in flight
	bytes       int
	closed      bool
	lastFailure error // why the last request failed
}

// Future is the outcome of an event. It is safe for concurrent use.
type Future struct {
	done    chan struct{}
	receipt Receipt
	err     error
	awaited bool // by a call of Send

	unseen        *unseenFailures
	seen, counted bool // guarded by unseen.mu

	// The remaining fields are guarded by Producer.mu.
	ctx          context.Context
	unwatch      func() bool
	text         []byte
	element      *list.Element // nil once the event has its outcome
	sending      bool          // the event is part of the request in flight
	unknownSince time.Time     // the start of its first request with an unknown outcome
}

// Done returns a channel that is closed when the event has its outcome.
func (f *Future) Done() <-chan struct{} { return f.done }

// Wait blocks until the event has an outcome, which is at the latest when the context passed to Enqueue ends.
func (f *Future) Wait() (Receipt, error) {
	f.unseen.look(f)
	<-f.done
	return f.receipt, f.err
}

// Producer starts a producer, which the caller must close. source is the source attribute of all its events, such as
// "/shop".
func (c *Client) Producer(channel, source string, o ProducerOptions) *Producer {
	if o.MaxEvents <= 0 {
		o.MaxEvents = 10_000
	}
	if o.MaxBytes <= 0 {
		o.MaxBytes = 16 << 20
	}
	if o.RetryFor <= 0 {
		o.RetryFor = 5 * time.Minute
	}

	ctx, stop := context.WithCancel(context.Background())
	p := &Producer{
		client:  c,
		channel: channel,
		source:  source,
		options: o,
		turn:    make(chan struct{}, 1),
		freed:   make(chan struct{}, 1),
		work:    make(chan struct{}, 1),
		closing: make(chan struct{}),
		drained: make(chan struct{}),
		stop:    stop,
		stopped: make(chan struct{}),
	}

	go func() {
		defer close(p.stopped)
		newSender(p).run(ctx)
	}()
	return p
}

// Send returns when the event is committed, has failed, or ctx ends. Concurrent calls share requests.
func (p *Producer) Send(ctx context.Context, e Event) (Receipt, error) {
	f := p.enqueue(ctx, e, true)
	<-f.done
	if f.err == nil {
		p.resuming.Done()
	}
	return f.receipt, f.err
}

// Enqueue returns as soon as the producer has capacity for the event. It keeps no reference to e.
//
// ctx applies until the event has an outcome, so it must outlive the call. Without a deadline, the producer keeps retrying
// for as long as the cluster is unreachable or overloaded, but only for RetryFor once a request has had an unknown outcome.
func (p *Producer) Enqueue(ctx context.Context, e Event) *Future { return p.enqueue(ctx, e, false) }

// enqueue queues an event, giving it a random ID if it has none. If the event cannot be queued, the returned Future has
// already failed.
func (p *Producer) enqueue(ctx context.Context, e Event, awaited bool) *Future {
	if e.ID == "" {
		e.ID = rand.Text()
	}

	f := &Future{done: make(chan struct{}), receipt: Receipt{ID: e.ID}, awaited: awaited, unseen: &p.unseen, seen: awaited, ctx: ctx}
	text, err := e.encode(p.source)
	if err == nil {
		err = p.admit(f, text)
	}
	if err != nil {
		f.err = &NotCommittedError{Err: err}
		p.unseen.fail(f)
		close(f.done)
	}
	return f
}

// admit waits for capacity, and queues the event.
func (p *Producer) admit(f *Future, text []byte) error {
	if len(text) > p.options.MaxBytes {
		return fmt.Errorf("the event has %d bytes, and the producer's MaxBytes is %d", len(text), p.options.MaxBytes)
	}

	select {
	case p.turn <- struct{}{}:
		defer func() { <-p.turn }()
	case <-f.ctx.Done():
		return f.ctx.Err()
	}

	for {
		if added, err := p.add(f, text); added || err != nil {
			return err
		}

		select {
		case <-p.freed:
		case <-p.closing:
		case <-f.ctx.Done():
		}
	}
}

// add queues the event if there is capacity, and reports whether it did.
func (p *Producer) add(f *Future, text []byte) (added bool, err error) {
	p.mu.Lock()
	defer p.mu.Unlock()

	switch {
	case p.closed:
		return false, ErrClosed
	case f.ctx.Err() != nil:
		return false, p.withLastFailure(f.ctx.Err())
	case p.queue.Len() >= p.options.MaxEvents || p.bytes+len(text) > p.options.MaxBytes:
		return false, nil
	}

	f.text = text
	f.element = p.queue.PushBack(f)
	p.bytes += len(text)

	f.unwatch = context.AfterFunc(f.ctx, func() {
		p.mu.Lock()
		defer p.mu.Unlock()
		p.fail(f, p.withLastFailure(f.ctx.Err()))
	})
	wake(p.work)
	return true, nil
}

// Close rejects new events, and waits until all others have their outcome. If ctx ends first, the remaining events fail
// with ErrClosed, and Close returns an error that counts them. It also returns an error if events have failed
// and nobody has called their Wait. It leaves the Client open, and may be called again.
func (p *Producer) Close(ctx context.Context) error {
	p.mu.Lock()
	if !p.closed {
		p.closed = true
		close(p.closing)
		p.noteDrained()
	}
	p.mu.Unlock()

	select {
	case <-p.drained:
	case <-ctx.Done():
	}

	left := p.abandon()
	p.stop()
	<-p.stopped

	unseen := p.unseen.take()
	if left > 0 {
		return errors.Join(fmt.Errorf("close producer: gave up %d events: %w", left, ctx.Err()), unseen)
	}
	return unseen
}

// abandon fails all queued events with ErrClosed, and returns how many there were.
func (p *Producer) abandon() (events int) {
	p.mu.Lock()
	defer p.mu.Unlock()
	for ; p.queue.Len() > 0; events++ {
		p.fail(p.queue.Front().Value.(*Future), p.withLastFailure(ErrClosed))
	}
	return events
}

// fail ends an event with an UnknownError if any request may have committed it, and with a NotCommittedError otherwise. The
// caller must hold p.mu, as for all methods below.
func (p *Producer) fail(f *Future, cause error) {
	if f.sending || !f.unknownSince.IsZero() {
		p.finish(f, f.receipt, &UnknownError{Err: cause})
		return
	}
	p.finish(f, f.receipt, &NotCommittedError{Err: cause})
}

// finish sets the outcome of an event, unless it already has one, and removes it from the queue so that it is never sent
// again.
func (p *Producer) finish(f *Future, r Receipt, err error) {
	if f.element == nil {
		return
	}

	p.queue.Remove(f.element)
	p.bytes -= len(f.text)
	f.unwatch()
	f.element = nil
	f.text = nil

	f.receipt = r
	f.err = err
	if f.awaited && err == nil {
		p.resuming.Add(1)
	}
	if err != nil {
		p.unseen.fail(f)
	}
	close(f.done)

	wake(p.freed)
	p.noteDrained()
}

func (p *Producer) noteDrained() {
	if p.closed && p.queue.Len() == 0 {
		close(p.drained)
	}
}

// withLastFailure adds the last request's failure to the text of err. It does not wrap that failure, because the request's
// outcome may not apply to this event.
func (p *Producer) withLastFailure(err error) error {
	if p.lastFailure == nil {
		return err
	}
	return fmt.Errorf("%w (the last request failed: %v)", err, p.lastFailure)
}

func wake(c chan<- struct{}) {
	select {
	case c <- struct{}{}:
	default:
	}
}
