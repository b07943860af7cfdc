package ingest

import (
	"context"
	"io"

	"penstock/event"
	"penstock/fsm/command"
	"penstock/internal/limit/cores"
	"penstock/node/access"
)

// Producer is a caller with a credential, whose role on the channel has been checked.
type Producer struct {
	Actor  access.Actor
	Access *access.Authorizer // has the actor's sources and quota
}

// Request is one request of a producer or of a webhook's sender, from its admission to its response. An entrance gets
// it from Enter or EnterWebhook, hands over its events, and then calls Leave. It may hand them over again after SpecChanged.
//
// A Request belongs to one goroutine, and must not be copied after its first use.
type Request struct {
	service     *Service
	producer    Producer // zero for a webhook
	reservation Reservation
	// charged means that the producer's quota has been charged, which happens only on the first try.
	charged bool
	// uncounted is the number of events that Leave counts as rejected, unless the request has another result by then.
	uncounted int
}

// Enter admits a producer's request before its events are read, so that a flood costs the node no parsing. It fails
// with OverQuota or NoCapacity. After success the caller must call Leave.
func (s *Service) Enter(ctx context.Context, p Producer) (Request, error) {
	// The request's size is not known yet. A charge of zero only asks whether earlier requests have used up the quota.
	if over := p.Access.Charge(p.Actor, 0, 0); over != nil {
		s.events.countRejected(unreadRequest)
		return Request{}, &Error{OverQuota, over}
	}

	reservation, ok := s.Producers.Enter(p.Actor.Name)
	if !ok {
		s.events.countRejected(unreadRequest)
		return Request{}, s.NoCapacityError()
	}

	// A producer may use the whole node, so its work doesn't count as a flood. RejectBody takes that back.
	cores.Exempt(ctx)
	return Request{service: s, producer: p, reservation: reservation, uncounted: unreadRequest}, nil
}

// EnterWebhook is Enter for an inbound webhook from an address. While there is no capacity it calls freeCapacity, and
// gives up when that reports false. Anyone can send a webhook, so none is counted before its signature is verified.
func (s *Service) EnterWebhook(address string, freeCapacity func() bool) (Request, error) {
	reservation, ok := s.Webhooks.EnterEvicting(address, freeCapacity)
	if !ok {
		return Request{}, s.NoCapacityError()
	}
	return Request{service: s, reservation: reservation}, nil
}

// Body wraps the body of the request, so that its parser reserves memory and CPU time.
func (r *Request) Body(ctx context.Context, body io.Reader) Body {
	return r.reservation.Body(ctx, body)
}

// RejectBody charges a producer for a body that could not be read or parsed.
func (r *Request) RejectBody(ctx context.Context) {
	cores.Wasted(ctx)
	r.producer.Access.Charge(r.producer.Actor, unreadRequest, r.reservation.bodyBytes())
}

// RejectUnparsed is RejectBody for an entrance that must parse a body before it can call Enter. It also counts the request.
func (s *Service) RejectUnparsed(p Producer, bodyBytes int) {
	s.events.countRejected(unreadRequest)
	p.Access.Charge(p.Actor, unreadRequest, int64(bodyBytes))
}

// admit reserves memory for a producer's events, checks their sources, and charges the quota. The charge includes the
// malformed events, which the entrance has left out. admit returns the bytes that it has charged.
func (r *Request) admit(ctx context.Context, channel string, offset *event.Offset, events []event.Event, malformed int) (int64, error) {
	r.uncounted = len(events) + malformed

	bytes, ok := r.reservation.keep(ctx, events)
	if !ok {
		return 0, r.service.NoCapacityError()
	}

	p := &r.producer
	forbidden := p.Access.Sources(p.Actor, channel).Check(offset, events)

	// A request with a wrong source is charged too, because it has already been read and parsed. One that only moves an
	// offset counts as one event, because it costs a commit.
	var over *access.OverQuota
	if !r.charged {
		r.charged = true
		over = p.Access.Charge(p.Actor, int64(max(1, len(events)+malformed)), bytes)
	}

	switch {
	case forbidden != nil:
		return 0, &Error{WrongSource, forbidden}
	case over != nil:
		return 0, &Error{OverQuota, over}
	}
	return bytes, nil
}

// count adds the events that are not counted yet to the metrics, under the request's result.
func (r *Request) count(result *command.RequestResult, err error) {
	r.service.events.count(r.uncounted, result, err)
	r.uncounted = 0
}

// Leave ends the request. Its body, and so the data of its events, must not be used afterwards. A producer's request that
// has handed over no events was rejected by its entrance, and Leave counts it as one rejected event. Leave does nothing for
// the zero value.
func (r *Request) Leave() {
	if r.service == nil {
		return
	}
	if r.uncounted > 0 {
		r.service.events.countRejected(r.uncounted)
	}
	r.reservation.Leave()
}
