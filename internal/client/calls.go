package client

import (
	"context"
	"encoding/json"
	"net/http"
	"net/url"
	"time"

	"penstock/event"
	"penstock/internal/spec"
)

// SendOptions are the options of one ingest request.
type SendOptions struct {
	// IdempotencyKey gives events without an id the ids KEY/ordinal, so that the request may be repeated.
	IdempotencyKey string
	// ContentEncoding of the body: gzip, zstd, or empty.
	ContentEncoding string
	// Source and Partition with Offset commit a source offset in the same entry.
	Source, Partition string
	Offset            *event.SourceOffset
	// Detail asks for the position of each event.
	Detail bool
	// Header is added to the request (ce-*, Penstock-Source, Penstock-Type).
	Header http.Header
}

// Send makes one ingest request, which commits all of body or none. After a Retryable error, the caller may
// repeat the call if every event has a producer's id or IdempotencyKey is set.
func (c *Client) Send(ctx context.Context, channel string, body []byte, contentType string, o SendOptions) (SendResult, error) {
	h := http.Header{}
	for k, v := range o.Header {
		h[http.CanonicalHeaderKey(k)] = v
	}
	h.Set("Content-Type", contentType)
	if o.IdempotencyKey != "" {
		h.Set("Idempotency-Key", o.IdempotencyKey)
	}
	if o.ContentEncoding != "" {
		h.Set("Content-Encoding", o.ContentEncoding)
	}
	q := url.Values{}
	if o.Offset != nil {
		q.Set("source", o.Source)
		q.Set("partition", o.Partition)
		q.Set("offset", o.Offset.String())
	}
	if o.Detail {
		q.Set("detail", "1")
	}
	if body == nil {
		body = []byte{}
	}
	var out SendResult
	err := c.call(ctx, request{method: http.MethodPost, path: path("channels", channel, "events"), query: q, header: h, body: body, write: true}, &out)
	return out, err
}

// read is get for routes that support ?stale=1.
func (c *Client) read(ctx context.Context, p string, q url.Values, out any) error {
	if c.stale {
		if q == nil {
			q = url.Values{}
		}
		q.Set("stale", "1")
	}
	return c.get(ctx, p, q, out)
}

func (c *Client) get(ctx context.Context, p string, q url.Values, out any) error {
	return c.call(ctx, request{method: http.MethodGet, path: p, query: q}, out)
}

func (c *Client) change(ctx context.Context, method, p string, q url.Values, body, out any) error {
	return c.send(ctx, request{method: method, path: p, query: q, write: true}, body, out)
}

// settle is change for idempotent requests, which may be repeated at another node.
func (c *Client) settle(ctx context.Context, method, p string, q url.Values, body, out any) error {
	return c.send(ctx, request{method: method, path: p, query: q, write: true, again: true}, body, out)
}

func (c *Client) send(ctx context.Context, r request, body, out any) error {
	r.header = http.Header{}
	if body != nil {
		b, err := json.Marshal(body)
		if err != nil {
			return err
		}
		r.body = b
		r.header.Set("Content-Type", "application/json")
	}
	return c.call(ctx, r, out)
}

// Channels lists all channels, sorted by name.
func (c *Client) Channels(ctx context.Context) ([]Channel, error) {
	var out struct {
		Channels []Channel `json:"channels"`
	}
	err := c.read(ctx, path("channels"), nil, &out)
	return out.Channels, err
}

// Channel returns one channel.
func (c *Client) Channel(ctx context.Context, name string) (Channel, error) {
	var out Channel
	err := c.read(ctx, path("channels", name), nil, &out)
	return out, err
}

// PutOptions are the options of PutChannel and DeleteChannel.
type PutOptions struct {
	// Discard allows a change that drops pending and dead deliveries.
	Discard bool
	// DryRun makes PutChannel return the changes without applying them.
	DryRun bool
	Reason string // for the audit trail
}

func (o PutOptions) query() url.Values {
	q := url.Values{}
	if o.Discard {
		q.Set("discard", "1")
	}
	if o.DryRun {
		q.Set("dry_run", "1")
	}
	if o.Reason != "" {
		q.Set("reason", o.Reason)
	}
	return q
}

// PutChannel creates or updates a channel from a JSON spec. After an unknown outcome it tries the next node.
func (c *Client) PutChannel(ctx context.Context, name string, specJSON json.RawMessage, o PutOptions) (Applied, error) {
	var out Applied
	err := c.settle(ctx, http.MethodPut, path("channels", name), o.query(), specJSON, &out)
	return out, err
}

// DeleteChannel deletes a channel. It needs Discard if deliveries are pending or dead. After an unknown
// outcome it tries the next node, and then treats a missing channel as success.
func (c *Client) DeleteChannel(ctx context.Context, name string, o PutOptions) error {
	err := c.settle(ctx, http.MethodDelete, path("channels", name), o.query(), nil, nil)
	if Unknown(err) && NotFound(err) {
		return nil
	}
	return err
}

// Ledger returns the ledger of a channel.
func (c *Client) Ledger(ctx context.Context, channel string) (Ledger, error) {
	var out Ledger
	err := c.read(ctx, path("channels", channel, "ledger"), nil, &out)
	return out, err
}

// Offset reads a source offset linearizably. ok is false if there is none, which differs from position 0.
func (c *Client) Offset(ctx context.Context, channel, source, partition string) (o event.SourceOffset, ok bool, err error) {
	var out Offset
	err = c.read(ctx, path("channels", channel, "offsets", source, partition), nil, &out)
	if NotFound(err) && kindOf(err) != "no-such-channel" {
		return event.SourceOffset{}, false, nil
	}
	if err != nil {
		return event.SourceOffset{}, false, err
	}
	return event.SourceOffset{Position: out.Position, Record: out.Record, Closed: out.Closed}, true, nil
}

// Offsets lists the source offsets of a channel.
func (c *Client) Offsets(ctx context.Context, channel string) ([]Offset, error) {
	var out struct {
		Offsets []Offset `json:"offsets"`
	}
	err := c.read(ctx, path("channels", channel, "offsets"), nil, &out)
	return out.Offsets, err
}

// Explain returns the state of all events with an id. A non-empty source filters them.
func (c *Client) Explain(ctx context.Context, id, source string) (Explained, error) {
	q := url.Values{}
	if source != "" {
		q.Set("source", source)
	}
	var out Explained
	err := c.read(ctx, path("events", id), q, &out)
	return out, err
}

// DeadLetterFilter selects dead letters. Empty fields match all. Events adds each event's id and source,
// which the node must read from its log.
type DeadLetterFilter struct {
	Channel, Emitter, State string
	Events                  bool
}

// DeadLetters returns all matching dead letters, fetching them page by page.
func (c *Client) DeadLetters(ctx context.Context, f DeadLetterFilter) ([]DeadLetter, error) {
	q := url.Values{}
	for k, v := range map[string]string{"channel": f.Channel, "emitter": f.Emitter, "state": f.State} {
		if v != "" {
			q.Set(k, v)
		}
	}
	if f.Events {
		q.Set("events", "1")
	}
	all := []DeadLetter{}
	for {
		var page struct {
			DeadLetters []DeadLetter `json:"dead_letters"`
			Next        string       `json:"next"`
		}
		if err := c.read(ctx, path("dlq"), q, &page); err != nil {
			return nil, err
		}
		all = append(all, page.DeadLetters...)
		if page.Next == "" {
			return all, nil
		}
		q.Set("after", page.Next)
	}
}

// DeadLetter returns one dead letter as the node sent it.
func (c *Client) DeadLetter(ctx context.Context, id string) (json.RawMessage, error) {
	var out json.RawMessage
	err := c.read(ctx, path("dlq", id), nil, &out)
	return out, err
}

// Cluster returns the answering node's view.
func (c *Client) Cluster(ctx context.Context) (Cluster, error) {
	var out Cluster
	err := c.get(ctx, path("cluster"), nil, &out)
	return out, err
}

// SetMember adds a nonvoter, or promotes or demotes a member. After an unknown outcome it tries the next
// node.
func (c *Client) SetMember(ctx context.Context, id, suffrage string) error {
	return c.settle(ctx, http.MethodPost, path("cluster", "members"), nil, map[string]string{"id": id, "suffrage": suffrage}, nil)
}

// MemberOptions are the options of a membership change.
type MemberOptions struct {
	// Force allows a change that leaves no spare voter.
	Force  bool
	Reason string // for the audit trail
}

// vacateWait is the extra time for a node to hand over its emitters before it loses its vote.
const vacateWait = 15 * time.Second

// RemoveMember removes a node from the cluster.
func (c *Client) RemoveMember(ctx context.Context, id string, o MemberOptions) error {
	q := url.Values{}
	if o.Force {
		q.Set("force", "1")
	}
	if o.Reason != "" {
		q.Set("reason", o.Reason)
	}
	return c.send(ctx, request{method: http.MethodDelete, path: path("cluster", "members", id), query: q, write: true, wait: vacateWait}, nil, nil)
}

// ReplaceMember moves a node's vote from its lost data directory to its new one.
func (c *Client) ReplaceMember(ctx context.Context, id, reason string) error {
	body := map[string]string{"reason": reason}
	return c.send(ctx, request{method: http.MethodPost, path: path("cluster", "members", id, "replace"), write: true}, body, nil)
}

// DemoteMember makes a voter a nonvoter.
func (c *Client) DemoteMember(ctx context.Context, id string, o MemberOptions) error {
	body := map[string]any{"force": o.Force, "reason": o.Reason}
	return c.send(ctx, request{method: http.MethodPost, path: path("cluster", "members", id, "demote"), write: true, wait: vacateWait}, body, nil)
}

// Transfer hands leadership to a node, or to the best one when to is empty.
func (c *Client) Transfer(ctx context.Context, to string) error {
	body := map[string]string{}
	if to != "" {
		body["to"] = to
	}
	return c.change(ctx, http.MethodPost, path("cluster", "transfer"), nil, body, nil)
}

// BoundDedup changes how much memory the ids of all channels may take on each node.
func (c *Client) BoundDedup(ctx context.Context, bound spec.Size, reason string) (d Dedup, err error) {
	query := url.Values{}
	if reason != "" {
		query.Set("reason", reason)
	}
	err = c.change(ctx, http.MethodPut, path("cluster", "dedup"), query, map[string]string{"bound": bound.String()}, &d)
	return d, err
}

// Snapshot asks the answering node to take a snapshot now.
func (c *Client) Snapshot(ctx context.Context) error {
	return c.change(ctx, http.MethodPost, path("cluster", "snapshot"), nil, nil, nil)
}

// Ready returns nil if a node answers /readyz with 200. Otherwise the error has the reason.
func (c *Client) Ready(ctx context.Context) error { return c.probe(ctx, "/readyz") }

// Alive returns nil if a node answers /healthz.
func (c *Client) Alive(ctx context.Context) error { return c.probe(ctx, "/healthz") }

func (c *Client) probe(ctx context.Context, path string) error {
	resp, err := c.do(ctx, request{method: http.MethodGet, path: path})
	if err != nil {
		return err
	}
	return resp.Body.Close()
}

func kindOf(err error) string {
	p, ok := AsProblem(err)
	if !ok {
		return ""
	}
	return p.Kind()
}
