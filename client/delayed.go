package client

import (
	"cmp"
	"context"
	"iter"
	"math"
	"net/http"
	"net/url"
	"strconv"
	"time"

	"penstock/client/apitype"
)

// DelayedFilter selects the delayed events of a channel.
type DelayedFilter struct {
	apitype.PendingSelector
	Emitter string // "" selects all
	Limit   int    // 0 means no limit

	// OnWarnings, if set, is told when the list may be incomplete.
	OnWarnings func([]string)
}

// Delayed returns the selected events of a channel that are not due yet, soonest first.
func (c *Client) Delayed(ctx context.Context, channel string, f DelayedFilter) ([]apitype.DelayedEvent, error) {
	all := []apitype.DelayedEvent{}
	for events, err := range c.DelayedPages(ctx, channel, f) {
		if err != nil {
			return nil, err
		}
		all = append(all, events...)
	}
	return all, nil
}

// DelayedPages yields what Delayed returns, one page at a time. A page may be empty. The sequence ends after an error.
func (c *Client) DelayedPages(ctx context.Context, channel string, f DelayedFilter) iter.Seq2[[]apitype.DelayedEvent, error] {
	return func(yield func([]apitype.DelayedEvent, error) bool) {
		query := queryOf(map[string]string{"emitter": f.Emitter, "type": f.Type, "since": f.Since, "until": f.Until})

		// A node of 0.3.0 refuses a higher limit.
		if f.Limit > 0 && f.Limit <= maxPage {
			query.Set("limit", strconv.Itoa(f.Limit))
		}

		for left := cmp.Or(f.Limit, math.MaxInt); left > 0; {
			var page apitype.DelayedPage
			if err := c.get(ctx, path("channels", channel, "delayed"), query, &page); err != nil {
				yield(nil, err)
				return
			}

			if len(page.Warnings) > 0 && f.OnWarnings != nil {
				f.OnWarnings(page.Warnings)
			}

			events := page.Events[:min(len(page.Events), left)]
			if !yield(events, nil) || page.Next == "" {
				return
			}
			left -= len(events)

			// The page fell short of the limit, so few events match. A node that examined only that many at a time would crawl.
			query.Del("limit")
			query.Set("after", page.Next)
		}
	}
}

// SendDelayed sends a delayed event before it is due, and waits for the result of the first attempt. id is the ID of a
// DelayedEvent.
func (c *Client) SendDelayed(ctx context.Context, id, reason string) (apitype.ActionStatus, error) {
	// Give the node a shorter deadline than ours, so that it can still report an unknown outcome.
	query := url.Values{"timeout": {(c.timeout * 8 / 10).Round(time.Millisecond).String()}}

	var out apitype.ActionStatus
	err := c.change(ctx, http.MethodPost, path("delayed", id, "send"), query, apitype.ReasonRequest{Reason: reason}, &out)
	return out, err
}

// CancelDelayed cancels one delayed event as an operator. id is the ID of a DelayedEvent. The call is safe to repeat.
func (c *Client) CancelDelayed(ctx context.Context, id, reason string) (apitype.Cancellation, error) {
	var out apitype.Cancellation
	err := c.changeIdempotent(ctx, http.MethodPost, path("delayed", id, "cancel"), nil, apitype.ReasonRequest{Reason: reason}, &out)
	return out, err
}

// CancelSelected cancels one page of an emitter's selected delayed events. Call it again with the result's Next as the
// cursor, until that is empty. A call with a cursor is safe to repeat, whereas one without would also cancel newer events.
func (c *Client) CancelSelected(ctx context.Context, channel, emitter string, r apitype.CancelSelectedRequest) (apitype.CancelSelectedResult, error) {
	send := c.change
	if r.DryRun || r.Cursor != "" {
		send = c.changeIdempotent
	}

	var out apitype.CancelSelectedResult
	err := send(ctx, http.MethodPost, path("emitters", channel, emitter, "delayed", "cancel"), nil, r, &out)
	return out, err
}

// Cancel cancels a producer's delayed event at every emitter of the channel that has a delay. Check the status of each
// emitter, because it may be too late.
//
// The call is safe to repeat, and should be repeated after a Retryable error or an unknown outcome. Events that an earlier
// call has cancelled are then reported as not pending.
func (c *Client) Cancel(ctx context.Context, channel string, r apitype.CancelRequest) (apitype.CancelResult, error) {
	var out apitype.CancelResult
	err := c.changeIdempotent(ctx, http.MethodPost, path("channels", channel, "cancel"), nil, r, &out)
	return out, err
}
