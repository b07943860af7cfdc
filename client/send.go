package client

import (
	"context"
	"net/http"
	"net/url"
	"slices"

	"penstock/client/apitype"
)

// SendOptions are the options of one ingest request.
type SendOptions struct {
	// IdempotencyKey gives events without an id the ids KEY/ordinal, so that the request may be retried.
	IdempotencyKey string
	// ContentEncoding of the body: gzip, zstd, or empty.
	ContentEncoding string
	// Source and Partition with Offset commit a source offset in the same entry.
	Source, Partition string
	Offset            *apitype.SourceOffset
	// Previous is the offset at which this request's part of the input begins. After a restore, it tells the cluster whether
	// Offset would skip lost events. You can leave it out if Offset.Record counts exactly the events that you send.
	Previous *apitype.SourceOffset
	// Detail asks for the position of each event.
	Detail bool
	// Header is added to the request (ce-*, Penstock-Source, Penstock-Type).
	Header http.Header
}

// Send makes one ingest request, which commits all of body or none. After a Retryable error, the caller may
// retry the call if every event has a producer's id or IdempotencyKey is set.
//
// An event is not stored if the channel has its id with different content. If that holds for every event, the error
// is usually ErrConflict. Otherwise the call succeeds, so check the result's Conflicts.
//
// Use a Producer instead, unless several events must commit together, or together with a source offset.
func (c *Client) Send(ctx context.Context, channel string, body []byte, contentType string, o SendOptions) (apitype.SendResult, error) {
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
	if o.Previous != nil {
		h.Set(apitype.PreviousOffsetHeader, o.Previous.String())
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
	var out apitype.SendResult
	err := c.call(ctx, request{
		method: http.MethodPost,
		path:   path("channels", channel, "events"),
		query:  q,
		header: h,
		body:   body,
		write:  true,
	}, &out)
	return out, err
}

// Offset reads a source offset linearizably. ok is false if there is none, which differs from position 0.
func (c *Client) Offset(ctx context.Context, channel, source, partition string) (o apitype.SourceOffset, ok bool, err error) {
	// A node's router takes a segment that is only a slash for the end of the path, and proxies resolve even escaped dots.
	if slices.ContainsFunc([]string{".", "..", "/"}, func(name string) bool { return name == source || name == partition }) {
		return c.listedOffset(ctx, channel, source, partition)
	}

	var out apitype.Offset
	err = c.read(ctx, path("channels", channel, "offsets", source, partition), nil, &out)
	if kindOf(err) == apitype.KindNotFound {
		return apitype.SourceOffset{}, false, nil
	}
	if err != nil {
		return apitype.SourceOffset{}, false, err
	}
	return out.SourceOffset, true, nil
}

func (c *Client) listedOffset(ctx context.Context, channel, source, partition string) (o apitype.SourceOffset, ok bool, err error) {
	all, err := c.Offsets(ctx, channel)
	for _, listed := range all {
		if listed.Source == source && listed.Partition == partition {
			return listed.SourceOffset, true, nil
		}
	}
	return apitype.SourceOffset{}, false, err
}

// Offsets lists the source offsets of a channel.
func (c *Client) Offsets(ctx context.Context, channel string) ([]apitype.Offset, error) {
	var out apitype.OffsetList
	err := c.read(ctx, path("channels", channel, "offsets"), nil, &out)
	return out.Offsets, err
}

// ReleaseOffsets lets offsets that are held back after a restore or a recovery follow their producer's next request.
func (c *Client) ReleaseOffsets(ctx context.Context, channel string, r apitype.OffsetReleaseRequest) (apitype.OffsetRelease, error) {
	var out apitype.OffsetRelease
	err := c.change(ctx, http.MethodPost, path("channels", channel, "offsets", "release"), nil, r, &out)
	return out, err
}

// PublishOffsets waits until the leader has brought the offsets table up to date.
func (c *Client) PublishOffsets(ctx context.Context, o apitype.PublishRequest, reason string) (apitype.Published, error) {
	var out apitype.Published
	err := c.change(ctx, http.MethodPost, path("offsets", "publish"), url.Values{"reason": {reason}}, o, &out)
	return out, err
}
