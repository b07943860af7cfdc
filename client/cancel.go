package client

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"

	"penstock/client/apitype"
)

// Cancel cancels a delayed event, and returns the status at each emitter that has a delay: apitype.Cancelled, TooLate or
// NotPending. r needs either ID or IdempotencyKey, and its Source defaults to the producer's.
//
// If the producer still holds an event with that id, Cancel first waits for its outcome. It then retries until a node
// responds or ctx ends, even if Close is called. NotPending can therefore also mean that an earlier request cancelled the
// event, but its response was lost.
//
// The error is either a *NotCommittedError or an *UnknownError. The call is safe to repeat after both.
func (p *Producer) Cancel(ctx context.Context, r apitype.CancelRequest) (map[string]string, error) {
	if (r.ID == "") == (r.IdempotencyKey == "") {
		return nil, &NotCommittedError{Err: errors.New("want either ID or IdempotencyKey")}
	}
	r.Source = cmp.Or(r.Source, p.source)

	// A cancellation that overtook its event would find nothing, and the event would be delivered.
	if err := p.awaitSends(ctx, r); err != nil {
		return nil, &NotCommittedError{Err: err}
	}

	route := newRoute(p.client.bases)
	var last error
	var unknown bool
	for sleep(ctx, route.wait()) {
		statuses, err := p.postCancel(ctx, route, r)
		if err == nil {
			return statuses, nil
		}
		last = fmt.Errorf("%s: %w", route.base(), err)

		// A node also responds with 503 if it has reached only some of the emitters.
		problem, responded := AsProblem(err)
		mayHaveCancelled := Unknown(err) || (responded && problem.Status == http.StatusServiceUnavailable)
		unknown = unknown || mayHaveCancelled

		switch {
		case mayHaveCancelled || !responded || concernsOneNode(problem.Status):
			route.backOff(err)
			route.next()
		case Retryable(err):
			route.backOff(err)
		default:
			return nil, cancelError(last, unknown)
		}
		if p.options.OnRetry != nil && ctx.Err() == nil {
			p.options.OnRetry(last)
		}
	}

	if last == nil {
		return nil, cancelError(ctx.Err(), false)
	}
	return nil, cancelError(fmt.Errorf("%w (the last request failed: %v)", ctx.Err(), last), unknown)
}

func cancelError(cause error, unknown bool) error {
	if unknown {
		return &UnknownError{Err: cause}
	}
	return &NotCommittedError{Err: cause}
}

// awaitSends waits until the queued events that r names have their outcome.
func (p *Producer) awaitSends(ctx context.Context, r apitype.CancelRequest) error {
	p.mu.Lock()
	closed := p.closed
	var sends []*Future
	for e := p.queue.Front(); e != nil; e = e.Next() {
		if f := e.Value.(*Future); f.receipt.ID == r.ID && r.Source == p.source {
			sends = append(sends, f)
		}
	}
	p.mu.Unlock()

	if closed {
		return ErrClosed
	}
	for _, f := range sends {
		select {
		case <-f.done:
		case <-ctx.Done():
			return fmt.Errorf("wait until the event is sent: %w", ctx.Err())
		}
	}
	return nil
}

// postCancel makes one request. A 200 response counts only if it lists emitters, because it could otherwise be a proxy's
// page.
func (p *Producer) postCancel(ctx context.Context, route *route, r apitype.CancelRequest) (map[string]string, error) {
	body, _ := json.Marshal(r) // Strings cannot fail.
	resp, err := p.client.attempt(ctx, route.base(), &route.left, request{
		method: http.MethodPost,
		path:   path("channels", p.channel, "cancel"),
		header: http.Header{"Content-Type": {"application/json"}},
		body:   body,
		write:  true,
	})
	if err != nil {
		return nil, err
	}
	defer resp.Body.Close()

	var result apitype.CancelResult
	if err := json.NewDecoder(io.LimitReader(resp.Body, maxResponse)).Decode(&result); err != nil {
		return nil, &UnknownError{Err: fmt.Errorf("read response: %w", err)}
	}
	if len(result.Emitters) == 0 {
		return nil, &UnknownError{Err: errors.New("read response: it has no emitters")}
	}

	statuses := map[string]string{}
	for _, e := range result.Emitters {
		statuses[e.Emitter] = e.Status
	}
	return statuses, nil
}
