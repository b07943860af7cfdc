package client

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/url"
	"slices"
	"time"

	"penstock/client/apitype"
)

// The limits of one request. They are well below a node's defaults.
const (
	requestEvents = 1000
	requestBytes  = 1 << 20
)

// sender is the goroutine of a Producer. It has one request under way, which holds the oldest events of the queue.
// So a lost request that arrives late has only duplicates, the next events in order, or events that ended as unknown.
type sender struct {
	*Producer
	route *route
	// events bounds the next request. It halves after a failure and doubles after an outcome. So the bytes of rejected
	// requests stay in proportion to the events, and a request that is too slow for its timeout shrinks until it fits.
	events int
	// bodyBytes bounds the next request too. It falls with each 413, and never rises.
	bodyBytes int
}

func newSender(p *Producer) *sender {
	return &sender{Producer: p, route: newRoute(p.client.bases), events: requestEvents, bodyBytes: requestBytes}
}

func (s *sender) run(ctx context.Context) {
	for sleep(ctx, s.route.wait()) {
		batch, body := s.take()
		if len(batch) == 0 {
			select {
			case <-s.work:
			case <-ctx.Done():
			}
			continue
		}
		began := time.Now()
		results, err := s.post(ctx, body, len(batch))
		if err == nil {
			s.commit(batch, results)
			// Callers that send in a loop are back at once. Without this wait, they would miss the next request, and form two
			// groups that take turns. It needs no timer, because it waits only for goroutines that are ready to run.
			s.resuming.Wait()
			continue
		}
		err = fmt.Errorf("%s: %w", s.route.base(), err)
		if again := s.reject(batch, len(body), began, err); again && s.options.OnRetry != nil && ctx.Err() == nil {
			s.options.OnRetry(err)
		}
	}
}

// take returns the events of the next request, and its body.
func (s *sender) take() (batch []*Future, body []byte) {
	s.mu.Lock()
	defer s.mu.Unlock()
	size := 1
	for next := s.queue.Front(); next != nil && len(batch) < s.events; {
		f := next.Value.(*Future)
		next = next.Next()
		if err := s.overdue(f); err != nil {
			s.fail(f, s.withTrouble(err))
			continue
		}
		if len(batch) > 0 && size+len(f.text)+1 > s.bodyBytes {
			break
		}
		f.sending = true
		batch = append(batch, f)
		size += len(f.text) + 1
	}
	body = make([]byte, 0, size)
	for _, f := range batch {
		body = append(append(body, ','), f.text...)
	}
	body = append(body, ']')
	body[0] = '['
	return batch, body
}

// overdue returns the reason why an event must not be sent any more, or nil.
func (s *sender) overdue(f *Future) error {
	if !f.doubted.IsZero() && time.Since(f.doubted) > s.options.RetryFor {
		return fmt.Errorf("not retried after %s, because the channel may have forgotten its id", s.options.RetryFor)
	}
	return f.ctx.Err()
}

// post makes one request. A 200 counts only if it has a result for each event, which the page of a proxy has not.
func (s *sender) post(ctx context.Context, body []byte, events int) ([]apitype.SentEvent, error) {
	resp, err := s.client.attempt(ctx, s.route.base(), request{
		method: http.MethodPost, path: path("channels", s.channel, "events"), query: url.Values{"detail": {"1"}},
		header: http.Header{"Content-Type": {"application/cloudevents-batch+json"}}, body: body, write: true,
	})
	if errors.Is(err, ErrConflict) {
		// Every event is a conflict. Each ends as it would have in a 200, so its error does not depend on its neighbours.
		return slices.Repeat([]apitype.SentEvent{{Conflict: true}}, events), nil
	}
	if err != nil {
		return nil, err
	}
	defer resp.Body.Close()
	var response apitype.SendResult
	text, err := io.ReadAll(io.LimitReader(resp.Body, maxResponse))
	if err == nil {
		err = json.Unmarshal(text, &response)
	}
	if err == nil && len(response.Events) != events {
		err = fmt.Errorf("it has %d results for %d events", len(response.Events), events)
	}
	if err != nil {
		return nil, &UnknownError{Err: fmt.Errorf("read response: %w", err)}
	}
	s.route.succeeded(resp.Header.Get(apitype.HeaderNode), resp.Header.Get(apitype.HeaderLeader))
	return response.Events, nil
}

func (s *sender) commit(batch []*Future, results []apitype.SentEvent) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.trouble, s.events = nil, min(2*s.events, requestEvents)
	for i, f := range batch {
		f.sending = false
		if r := results[i]; r.Conflict {
			s.fail(f, ErrConflict)
		} else {
			s.finish(f, Receipt{ID: f.receipt.ID, Position: r.Position, Duplicate: r.DuplicateOf != nil, Poisoned: r.Poisoned}, nil)
		}
	}
}

// reject handles a failed request. It reports whether all its events stay in the queue.
func (s *sender) reject(batch []*Future, size int, began time.Time, err error) (again bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	unknown, half := Unknown(err), max(len(batch)/2, 1)
	for _, f := range batch {
		f.sending = false
		if unknown && f.doubted.IsZero() {
			f.doubted = began
		}
	}
	switch p, responded := AsProblem(err); {
	case unknown || !responded || p.Status == http.StatusServiceUnavailable || p.Status == http.StatusRequestTimeout:
		s.events = half
		s.route.rest(err)
		s.route.next()
	case p.Ordinal != nil && *p.Ordinal >= 0 && *p.Ordinal < len(batch):
		s.events = half
		s.fail(batch[*p.Ordinal], err)
		return false
	case p.Status == http.StatusTooManyRequests || p.Status == http.StatusInsufficientStorage:
		s.events = half   // the whole request may never fit, for example into dedup.max_keys
		s.route.rest(err) // to go elsewhere would evade a quota, and spread an overload
	case p.Status == http.StatusRequestEntityTooLarge && len(batch) > 1:
		s.bodyBytes = size / 2
	case p.Status == http.StatusBadRequest && len(batch) > 1:
		s.events = half // finds the event that a proxy dislikes
	default:
		s.events = min(2*s.events, requestEvents)
		for _, f := range batch {
			s.fail(f, err)
		}
		return false
	}
	s.trouble = err
	return true
}
