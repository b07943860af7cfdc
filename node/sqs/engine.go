package sqs

import (
	"context"
	"errors"
	"time"

	"penstock/event"
	"penstock/internal/delivery"
	"penstock/internal/spec"
)

// Engine carries out one request of one caller. An error that is not an *Error reaches the client as a 503.
type Engine interface {
	Directory
	Messages
	Moves
}

// Directory finds and changes queues. It rejects a caller without the role.
type Directory interface {
	// Queue finds a queue for a use. It returns NoQueue only after a linearizable read.
	Queue(ctx context.Context, name string, use Use) (Queue, error)
	// Queues returns all that the caller may describe.
	Queues(ctx context.Context) ([]Queue, error)
	// Put commits a channel if it still has the version, which is 0 for a new one. Otherwise it returns ErrChanged.
	// A routine change is one that clients make without end, so the audit trail must not reject it.
	Put(ctx context.Context, c *spec.Channel, version uint64, routine bool) error
	// Delete removes the queue's channel with all its events, if it is still that of q. Otherwise it returns ErrChanged.
	Delete(ctx context.Context, q Queue) error
	// EnforcesRetention reports whether a retention that a client sets now takes effect.
	EnforcesRetention() bool
}

// Messages works on a queue that was found for the matching use. A nil error means committed.
type Messages interface {
	// IDKey returns the key for the ids of the queue's events.
	IDKey(q Queue) event.IDKey

	// Send calls convert with q, and again with the latest queue of that name whenever it finds that the spec has changed. It
	// returns one result for each event of the last call.
	Send(ctx context.Context, q Queue, convert Converter) ([]Sent, error)
	// Receive leases up to most events. Without a lease, they get the one that the queue has when they are leased.
	Receive(ctx context.Context, q Queue, most int, lease *time.Duration, wait time.Duration) ([]Leased, error)
	// Settle returns one result for each: nil, ErrHandle, ErrLeaseOver or ErrNotPending.
	Settle(ctx context.Context, q Queue, all []Settlement) ([]error, error)
	Count(ctx context.Context, q Queue) (Counts, error)
	Purge(ctx context.Context, q Queue) error
}

// Converter turns the messages of a request into events for a queue. malformed is the number of messages that it has rejected,
// so events may be empty.
type Converter func(Queue) (events []event.Event, malformed int)

// Use decides which role a caller needs.
type Use uint8

// The uses.
const (
	ToDescribe Use = iota // any role on the queue or on its channel but consumer
	ToSend                // producer
	ToWork                // worker
	ToPurge               // operator or admin
)

// Queue is a queue with its channel, at one version of the spec. It must not be modified.
type Queue struct {
	*spec.Queue
	Emitter *spec.Emitter
	Channel *spec.Channel
	Version uint64
	Ref     delivery.EmitterRef
}

// Sent is a committed event, or the reason why the channel has rejected it alone.
type Sent struct {
	ID        string
	Place     Place
	Rejection error
}

// Leased is a received event.
type Leased struct {
	ID, Handle          string
	Place               Place
	Event               *event.Event
	Form                string      // the queue's body setting, which may be newer than the request
	Trace               event.Trace // for the worker to continue
	Receives            uint32
	Sent, FirstReceived time.Time
}

// Settlement acknowledges a message, or else sets the rest of its lease.
type Settlement struct {
	Handle      string
	Acknowledge bool
	Lease       time.Duration
}

// Counts are the pending messages of a queue.
type Counts struct{ Waiting, Leased, Delayed uint64 }

// The errors to which this package reacts.
var (
	ErrChanged    = errors.New("the queue's channel was changed during the request")
	ErrHandle     = errors.New("this queue has not issued the receipt handle")
	ErrLeaseOver  = errors.New("the receipt handle has expired")
	ErrNotPending = errors.New("the message is no longer in the queue")
)
