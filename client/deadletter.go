package client

import (
	"context"
	"encoding/json"
	"fmt"
	"io"
	"maps"
	"net/http"
	"net/url"
	"strconv"
	"time"

	"penstock/client/apitype"
)

// DeadLetterFilter selects dead letters. Events adds each event's id, source and type, which the node must read from
// its log.
type DeadLetterFilter struct {
	apitype.Selector
	Events bool
	Limit  int // of DeadLetters; 0 means all
	// Local limits Export to the records on the node that responds, which works even while another owner is down.
	Local bool
}

// maxPage is the size of the largest page of dead letters.
const maxPage = 1000

func selectorQuery(s apitype.Selector) url.Values {
	return queryOf(map[string]string{
		"channel":     s.Channel,
		"emitter":     s.Emitter,
		"state":       s.State,
		"type":        s.Type,
		"key":         s.Key,
		"error":       s.Error,
		"fingerprint": s.Fingerprint,
		"since":       s.Since,
		"until":       s.Until,
	})
}

func (f DeadLetterFilter) query() url.Values { return selectorQuery(f.Selector) }

// NewestDeadLetters returns one page of up to limit dead letters, newest event first, with each event's ID, source and
// type. Pass "" as after for the first page, and the previous page's Next after that.
func (c *Client) NewestDeadLetters(ctx context.Context, s apitype.Selector, limit int, after string) (apitype.DeadLetterPage, error) {
	q := selectorQuery(s)
	maps.Copy(q, queryOf(map[string]string{"order": "newest", "events": "1", "limit": strconv.Itoa(limit), "after": after}))

	var out apitype.DeadLetterPage
	err := c.read(ctx, path("dlq"), q, &out)
	return out, err
}

// Groups returns the selected dead letters, grouped by cause.
func (c *Client) Groups(ctx context.Context, s apitype.Selector) (apitype.Groups, error) {
	var out apitype.Groups
	err := c.read(ctx, path("dlq", "groups"), selectorQuery(s), &out)
	return out, err
}

// DiscardSelected discards as many of an emitter's selected dead letters as one request allows. The result says how many
// remain.
func (c *Client) DiscardSelected(ctx context.Context, r apitype.DiscardRequest) (apitype.Discarded, error) {
	var out apitype.Discarded
	err := c.change(ctx, http.MethodPost, path("dlq", "discard", "selected"), nil, r, &out)
	return out, err
}

// DeadLetters returns the matching dead letters, fetching them page by page.
func (c *Client) DeadLetters(ctx context.Context, f DeadLetterFilter) ([]apitype.DeadLetter, error) {
	all := []apitype.DeadLetter{}
	for after := ""; ; {
		rest := f
		if f.Limit > 0 {
			rest.Limit -= len(all)
		}

		page, err := c.DeadLetterPage(ctx, rest, after)
		if err != nil {
			return nil, err
		}
		all = append(all, page.DeadLetters...)

		if page.Next == "" || (f.Limit > 0 && len(all) >= f.Limit) {
			return all, nil
		}
		after = page.Next
	}
}

// DeadLetterPage returns one page of DeadLetters. Pass "" as after for the first page, and the previous page's Next after that.
func (c *Client) DeadLetterPage(ctx context.Context, f DeadLetterFilter, after string) (apitype.DeadLetterPage, error) {
	q := f.query()
	if f.Events {
		q.Set("events", "1")
	}
	if f.Limit > 0 {
		q.Set("limit", strconv.Itoa(min(f.Limit, maxPage)))
	}
	if after != "" {
		q.Set("after", after)
	}

	var out apitype.DeadLetterPage
	err := c.read(ctx, path("dlq"), q, &out)
	return out, err
}

// LookUp finds many events and dead letters at once. A node of 0.3.0 rejects it.
func (c *Client) LookUp(ctx context.Context, r apitype.LookupRequest) (apitype.LookedUp, error) {
	var out apitype.LookedUp
	err := c.send(ctx, request{method: http.MethodPost, path: path("lookup")}, r, &out)
	return out, err
}

// DeadLetter returns one dead letter as the node sent it: an apitype.DeadLetter or an apitype.ResolvedLetter.
func (c *Client) DeadLetter(ctx context.Context, id string) (json.RawMessage, error) {
	var out json.RawMessage
	err := c.read(ctx, path("dlq", id), nil, &out)
	return out, err
}

// Replay replays 1 to 50 dead letters. After an Unknown error, look up the ids instead of retrying the call.
func (c *Client) Replay(ctx context.Context, r apitype.ActionRequest) (apitype.ActionResult, error) {
	return c.perform(ctx, path("dlq", "replay"), r)
}

// Discard discards 1 to 50 dead letters.
func (c *Client) Discard(ctx context.Context, r apitype.ActionRequest) (apitype.ActionResult, error) {
	return c.perform(ctx, path("dlq", "discard"), r)
}

func (c *Client) perform(ctx context.Context, p string, r apitype.ActionRequest) (apitype.ActionResult, error) {
	// Give the node a shorter deadline than ours, so that it can still report which IDs have an unknown outcome.
	q := url.Values{"timeout": {(c.timeout * 8 / 10).Round(time.Millisecond).String()}}

	var out apitype.ActionResult
	err := c.change(ctx, http.MethodPost, p, q, r, &out)
	if err == nil && len(out.Results) != len(r.IDs) {
		return out, fmt.Errorf("the response has %d statuses for %d ids", len(out.Results), len(r.IDs))
	}
	return out, err
}

// exportWait gives the node time to skip records that do not match the filter.
const exportWait = 45 * time.Second

// Export copies the records of the selected dead letters from all nodes to w, byte for byte. After an error, what it has written
// is incomplete, and may end with a line that is not a record. It does not time out as long as data keeps arriving.
func (c *Client) Export(ctx context.Context, f DeadLetterFilter, w io.Writer) error {
	q := f.query()
	if f.Local {
		q.Set("all_nodes", "0")
	}

	resp, err := c.do(ctx, request{
		method: http.MethodGet,
		path:   path("dlq", "export"),
		query:  q,
		stream: true,
		wait:   exportWait,
	})
	if err != nil {
		return err
	}
	defer func() { _ = resp.Body.Close() }()

	out := &lineTracker{w: w}
	_, err = io.Copy(out, resp.Body)

	// A proxy may end an aborted response cleanly, but only a complete export ends with a whole line.
	if err == nil && out.midLine {
		err = io.ErrUnexpectedEOF
	}
	if err != nil {
		return fmt.Errorf("export ended early: %w", err)
	}
	return nil
}

// lineTracker remembers whether the output so far ends in the middle of a line.
type lineTracker struct {
	w       io.Writer
	midLine bool
}

func (l *lineTracker) Write(p []byte) (int, error) {
	if len(p) > 0 {
		l.midLine = p[len(p)-1] != '\n'
	}
	return l.w.Write(p)
}
