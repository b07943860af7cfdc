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

// sender is the background goroutine of a Producer. It keeps one request in flight, which holds the oldest events of the
// queue. This preserves order: if a lost request arrives late, it can only contain duplicates, the next events in order, or
// events whose outcome was reported as unknown.
type sender struct {
	*Producer
	route *route

	// events limits the number of events in the next request. It halves after a failure and doubles after a definite
	// outcome. This keeps the bytes wasted on rejected requests proportional to the number of events, and shrinks a request
	// that times out until it fits.
	events int

	// bodyBytes limits the size of the next request. It decreases with each 413 response, and never increases.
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

			// Let callers that send in a loop enqueue their next event. Otherwise they would miss the next request, and
			// split into two groups that take turns. No timeout is needed, because these goroutines are ready to run.
			s.resuming.Wait()
			continue
		}

		err = fmt.Errorf("%s: %w", s.route.base(), err)
		willRetry := s.reject(batch, len(body), began, err)
		if willRetry && s.options.OnRetry != nil && ctx.Err() == nil {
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
			s.fail(f, s.withLastFailure(err))
			continue
		}
		if len(batch) > 0 && size+len(f.text)+1 > s.bodyBytes {
			break
		}

		f.sending = true
		batch = append(batch, f)
		size += len(f.text) + 1
	}

	// Put a comma before each event, and then turn the first one into the opening bracket.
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
	if !f.unknownSince.IsZero() && time.Since(f.unknownSince) > s.options.RetryFor {
		return fmt.Errorf("not retried after %s, because the channel may have forgotten its id", s.options.RetryFor)
	}
	return f.ctx.Err()
}

// post makes one request. A 200 response counts only if it has a result for each event, because it could otherwise be a
// proxy's page.
func (s *sender) post(ctx context.Context, body []byte, events int) ([]apitype.SentEvent, error) {
	resp, err := s.client.attempt(ctx, s.route.base(), &s.route.left, request{
		method: http.MethodPost,
		path:   path("channels", s.channel, "events"),
		query:  url.Values{"detail": {"1"}},
		header: http.Header{
			"Content-Type":       {"application/cloudevents-batch+json"},
			apitype.HeaderPrefer: {apitype.PreferMinimal},
		},
		body:  body,
		write: true,
	})
	if errors.Is(err, ErrConflict) {
		// Every event is a conflict. Report them as a 200 would, so that an event's error does not depend on the rest of
		// its batch.
		return slices.Repeat([]apitype.SentEvent{{Conflict: true}}, events), nil
	}
	if err != nil {
		return nil, err
	}
	defer resp.Body.Close()

	results, err := readResults(resp.Body, events)
	if err != nil {
		return nil, &UnknownError{Err: fmt.Errorf("read response: %w", err)}
	}

	s.route.succeeded(resp.Header.Get(apitype.HeaderNode), resp.Header.Get(apitype.HeaderLeader))
	return results, nil
}

// readResults returns a result for each event, from either the full or the short form of a response.
func readResults(body io.Reader, events int) ([]apitype.SentEvent, error) {
	text, err := io.ReadAll(io.LimitReader(body, maxResponse))
	if err != nil {
		return nil, err
	}
	var response apitype.SendResult
	if err := json.Unmarshal(text, &response); err != nil {
		return nil, err
	}

	if len(response.Events) == events {
		return response.Events, nil
	}
	if response.First.IsZero() || response.Accepted != events {
		return nil, fmt.Errorf("it has %d results for %d events", len(response.Events), events)
	}

	results := make([]apitype.SentEvent, events)
	for i := range results {
		results[i].Position = apitype.Position{Index: response.First.Index, Ordinal: response.First.Ordinal + uint32(i)}
	}
	return results, nil
}

// commit completes the futures of a committed batch, and doubles the batch size up to requestEvents.
func (s *sender) commit(batch []*Future, results []apitype.SentEvent) {
	s.mu.Lock()
	defer s.mu.Unlock()

	s.lastFailure = nil
	s.events = min(2*s.events, requestEvents)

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
func (s *sender) reject(batch []*Future, size int, began time.Time, err error) (willRetry bool) {
	s.mu.Lock()
	defer s.mu.Unlock()

	unknown := Unknown(err)
	half := max(len(batch)/2, 1)
	for _, f := range batch {
		f.sending = false
		if unknown && f.unknownSince.IsZero() {
			f.unknownSince = began
		}
	}

	switch p, responded := AsProblem(err); {
	case unknown || !responded || concernsOneNode(p.Status):
		// Each address has its own pause, so the producer waits only when it comes back to one that has failed.
		s.events = half
		s.route.backOff(err)
		s.route.next()
	case p.Ordinal != nil && *p.Ordinal >= 0 && *p.Ordinal < len(batch):
		// The node has named the bad event, so fail only that one.
		s.events = half
		s.fail(batch[*p.Ordinal], err)
		return false
	case p.Status == http.StatusTooManyRequests:
		// Shrink the request, which may never fit a limit such as dedup.max_keys. Stay with this node, because
		// moving on would evade a quota and spread an overload.
		s.events = half
		s.route.backOff(err)
	case p.Status == http.StatusRequestEntityTooLarge && len(batch) > 1:
		s.bodyBytes = size / 2
	case p.Status == http.StatusBadRequest && len(batch) > 1:
		// Bisect to find the event that a proxy rejects.
		s.events = half
	default:
		s.events = min(2*s.events, requestEvents)
		for _, f := range batch {
			s.fail(f, err)
		}
		return false
	}

	s.lastFailure = err
	return true
}
