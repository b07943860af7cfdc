package explain

import (
	"context"
	"errors"
	"time"

	"penstock/client/apitype"
	"penstock/emit"
	"penstock/fsm"
	"penstock/internal/delivery"
	"penstock/node/dispatch/deadletter"
	"penstock/node/dispatch/pending"
	"penstock/node/storage/logread"
)

// maxExplained limits the events in one response. An id can occur in several channels and sources.
const maxExplained = 20

// ErrUnfinished means that the search stopped early without a result. The event may exist.
var ErrUnfinished = errors.New("the event was not found before the search reached the deadline or a lost log entry")

// NotFoundError means that the search was complete, and that no readable event has the id. Stamp is that of the oldest
// entry that it read, or 0 if there was none.
type NotFoundError struct{ Stamp int64 }

func (e *NotFoundError) Error() string { return "no readable event has the id" }

// NotReachedError means that a scan has used its time without a result. The event may be older than Stamp. A query with
// Stamp as Until goes on from there.
type NotReachedError struct{ Stamp int64 }

func (e *NotReachedError) Error() string {
	return "the search ended before it found an event with the id"
}

// Pending knows why a pending delivery waits. See pending.Service.
type Pending interface {
	DueOf(ctx context.Context, id pending.ID) (due int64, delayed bool)
	Inspect(ctx context.Context, owner string, ref delivery.EmitterRef, seq, orderKey uint64) (emit.Waiting, error)
}

// DeadLetters knows the attempts at a dead letter. See deadletter.Service.
type DeadLetters interface {
	Attempts(ctx context.Context, d fsm.FailedDelivery) []deadletter.Attempt
}

// Service explains events. It is safe for concurrent use.
type Service struct {
	machine *fsm.Machine
	reader  *logread.Reader
	pending Pending
	letters DeadLetters
	now     func() time.Time
}

// New returns a service that reads this node's state and log. now is the cluster's time.
func New(machine *fsm.Machine, reader *logread.Reader, pending Pending, letters DeadLetters, now func() time.Time) *Service {
	return &Service{machine: machine, reader: reader, pending: pending, letters: letters, now: now}
}

// Query selects the events to explain.
type Query struct {
	// ID is an event's id, its position, its SQS message id, or the webhook-id of an event or a batch.
	ID string
	// Source, unless it is empty, restricts the search to the events with this source.
	Source string
	// ChannelIndex, unless it is 0, restricts the search to one channel. A scan then reads only its entries.
	ChannelIndex uint64
	// Until, unless it is 0, is the stamp from which a scan goes back. Later events may still be found.
	Until int64
	// MayConsume reports whether the caller may read a channel's events. Only such a caller sees a destination's
	// response, because the response may quote the event. It is required.
	MayConsume func(channel string) bool
	// Scan, unless it is 0, limits the scan of the log for the outcomes of one event's resolved deliveries.
	Scan time.Duration
}

// Event describes up to 20 events that match q. It looks in the dedup table first. For older events and for ids that
// the server made, it scans the log, newest first, for half a second.
//
// The error is a NotFoundError, a NotReachedError, ErrUnfinished, or an error of package logread.
func (s *Service) Event(ctx context.Context, q Query) (out apitype.Explained, err error) {
	events, complete, err := s.locate(ctx, wantedOf(q))
	if err != nil {
		return out, err
	}

	out.Incomplete = !complete
	for _, f := range events {
		out.Events = append(out.Events, s.describe(ctx, q, f))
	}
	return out, nil
}

// identify says which event was found under an id.
func (s *Service) identify(id string, f found) apitype.ExplainedEvent {
	return apitype.ExplainedEvent{
		ID:         id,
		Source:     f.event.Source,
		Channel:    f.channel.Name,
		Position:   apitype.Position(f.pos),
		Seq:        f.seq,
		AcceptedAt: s.machine.Calendar().Timestamp(f.stamp),
		Readable:   f.readable,
	}
}

func (s *Service) describe(ctx context.Context, q Query, f found) apitype.ExplainedEvent {
	e := s.identify(q.ID, f)
	e.Deliveries = s.explainDeliveries(ctx, q, f)

	if f.readable {
		e.ID = f.event.ID
		e.WebhookID = f.event.WebhookID()
		e.Type = f.event.Type
		e.Size = len(f.event.Data)
		trace := f.event.Trace()
		e.TraceID, e.TraceSampled = trace.ID(), trace.Sampled()

		// Only consumers may see the key, because key_from takes it from the event's data.
		if q.MayConsume(f.channel.Name) {
			e.Key = f.event.OrderKey()
		}
	}

	s.askOwners(ctx, q, f, e.Deliveries)
	return e
}
