package client

import (
	"context"
	"encoding/json"
	"fmt"
	"net/http"
	"net/url"

	"penstock/client/apitype"
)

// Channels lists all channels, sorted by name.
func (c *Client) Channels(ctx context.Context) ([]apitype.Channel, error) {
	var out apitype.ChannelList
	err := c.read(ctx, path("channels"), nil, &out)
	return out.Channels, err
}

// LatestChannels is Channels with every change that was committed before the call. It needs a majority.
func (c *Client) LatestChannels(ctx context.Context) ([]apitype.Channel, error) {
	var out apitype.ChannelList
	err := c.read(ctx, path("channels"), url.Values{"stale": {"0"}}, &out)
	return out.Channels, err
}

// Channel returns one channel as the node knows it, which may be out of date.
func (c *Client) Channel(ctx context.Context, name string) (apitype.Channel, error) {
	var out apitype.Channel
	err := c.read(ctx, path("channels", name), nil, &out)
	return out, err
}

// LatestChannel is Channel with every change that was committed before the call, so use it to fetch a spec that you will
// change. It needs a majority, unless [Config.Stale] is set.
func (c *Client) LatestChannel(ctx context.Context, name string) (apitype.Channel, error) {
	var out apitype.Channel
	err := c.read(ctx, path("channels", name), url.Values{"stale": {"0"}}, &out)
	return out, err
}

// PutOptions are the options of PutChannel and PreviewChannel.
type PutOptions struct {
	// Discard allows a change that drops pending and dead deliveries, or aborts a job.
	Discard bool
	Reason  string // for the audit trail
	// IfMatch, unless it is empty, is the ETag of the channel that the caller has read. The change and its preview
	// fail if the channel has changed since. See ChangedMeanwhile.
	IfMatch string
	// IfAbsent makes the change and its preview fail if the channel exists. See ChangedMeanwhile. A node of 0.3.0 ignores it.
	IfAbsent bool
}

func (o PutOptions) query() url.Values {
	q := url.Values{}
	if o.Discard {
		q.Set("discard", "1")
	}
	if o.Reason != "" {
		q.Set("reason", o.Reason)
	}
	return q
}

// request returns a change of a channel. It is idempotent, so it may be retried at another node.
func (o PutOptions) request(method, name string) request {
	r := request{
		method:     method,
		path:       path("channels", name),
		query:      o.query(),
		header:     http.Header{},
		write:      true,
		idempotent: true,
	}
	if o.IfMatch != "" {
		r.header.Set("If-Match", o.IfMatch)
	}
	if o.IfAbsent {
		r.header.Set("If-None-Match", "*")
	}
	return r
}

// ChangedMeanwhile reports whether a change was rejected because the channel no longer meets IfMatch or IfAbsent. It
// returns false after an unknown outcome, because the call itself may have changed the channel.
func ChangedMeanwhile(err error) bool {
	return kindOf(err) == apitype.KindPrecondition && !Unknown(err)
}

// PutChannel creates or updates a channel from a JSON spec. REDACTED in the spec keeps the stored value. After an
// unknown outcome it tries the next node.
func (c *Client) PutChannel(ctx context.Context, name string, specJSON json.RawMessage, o PutOptions) (apitype.Applied, error) {
	var out apitype.Applied
	err := c.send(ctx, o.request(http.MethodPut, name), specJSON, &out)
	if kindOf(err) == apitype.KindPrecondition && Unknown(err) {
		err = fmt.Errorf("the channel has changed, perhaps by this call's first attempt; read it again: %w", err)
	}
	return out, err
}

// PreviewChannel returns the changes that PutChannel would make, without making them.
func (c *Client) PreviewChannel(ctx context.Context, name string, specJSON json.RawMessage, o PutOptions) (apitype.ChannelPreview, error) {
	r := o.request(http.MethodPut, name)
	r.query.Set("dry_run", "1")

	var out apitype.ChannelPreview
	err := c.send(ctx, r, specJSON, &out)
	if p, ok := AsProblem(err); ok && p.Kind() == apitype.KindPrecondition {
		// A dry run changes nothing, so an earlier attempt with an unknown outcome cannot be the cause.
		return out, p
	}
	return out, err
}

// PutPreviewed is PutChannel for a spec whose preview somebody has approved. It fails if the channel was changed or created
// after that preview, unless it now has this very spec, as it does after an attempt whose response was lost. So it is safe
// to repeat. The spec must include its name, and the preconditions in o are ignored.
func (c *Client) PutPreviewed(
	ctx context.Context, name string, specJSON json.RawMessage, preview apitype.ChannelPreview, o PutOptions,
) (apitype.Applied, error) {
	o.IfMatch, o.IfAbsent = "", preview.Version == 0
	if !o.IfAbsent {
		o.IfMatch = apitype.ChannelETag(preview.Index, preview.Version)
	}

	applied, err := c.PutChannel(ctx, name, specJSON, o)
	if kindOf(err) != apitype.KindPrecondition {
		return applied, err
	}

	same, compareErr := c.UnchangedChannels(ctx, []json.RawMessage{specJSON})
	if compareErr != nil || len(same) == 0 {
		return applied, err
	}

	// Of two callers who create the same channel, only one may be told that it has done so.
	same[0].Changed = preview.Changed && !o.IfAbsent
	return same[0], nil
}

// UnchangedChannels finds the JSON specs that would change nothing, and returns what PutChannel would return for them. Each
// spec must include its name. The node may omit some unchanged specs, so call PutChannel for all the others. It sends one
// request per apitype.MaxComparedBytes of specs.
func (c *Client) UnchangedChannels(ctx context.Context, specs []json.RawMessage) ([]apitype.Applied, error) {
	var all []apitype.Applied
	for len(specs) > 0 {
		count, size := 1, len(specs[0])
		for count < len(specs) && size+len(specs[count]) < apitype.MaxComparedBytes {
			size += len(specs[count]) + len(",")
			count++
		}

		var out apitype.UnchangedChannels
		r := request{method: http.MethodPost, path: path("channels", "compare")}
		if err := c.send(ctx, r, apitype.CompareRequest{Channels: specs[:count]}, &out); err != nil {
			return nil, err
		}
		all = append(all, out.Unchanged...)
		specs = specs[count:]
	}
	return all, nil
}

// DeleteOptions are the options of DeleteChannel.
type DeleteOptions struct {
	// Discard allows deleting a channel that has pending or dead deliveries or an unfinished job, which are then lost.
	Discard bool
	Reason  string // for the audit trail
	// IfMatch, unless it is empty, is the ETag of the channel that the caller has read. The deletion fails if the
	// channel has changed since. See ChangedMeanwhile.
	IfMatch string
}

// DeleteChannel deletes a channel, and returns what went with it. It needs Discard if deliveries are pending or dead, or a
// job is unfinished. After an unknown outcome it tries the next node, and then treats a missing channel as success. The
// result then has only the name.
func (c *Client) DeleteChannel(ctx context.Context, name string, o DeleteOptions) (apitype.Applied, error) {
	options := PutOptions{Discard: o.Discard, Reason: o.Reason, IfMatch: o.IfMatch}

	var out apitype.Applied
	err := c.send(ctx, options.request(http.MethodDelete, name), nil, &out)
	if Unknown(err) && NotFound(err) {
		return apitype.Applied{Name: name}, nil
	}
	return out, err
}

// Ledger returns the ledger of a channel.
func (c *Client) Ledger(ctx context.Context, channel string) (apitype.Ledger, error) {
	var out apitype.Ledger
	err := c.read(ctx, path("channels", channel, "ledger"), nil, &out)
	return out, err
}

// Ledgers returns the ledgers of all channels, sorted by name.
func (c *Client) Ledgers(ctx context.Context) ([]apitype.Ledger, error) {
	var out apitype.LedgerList
	err := c.read(ctx, path("ledgers"), nil, &out)
	return out.Ledgers, err
}

// ExplainOptions narrow the search for an id. All are optional.
type ExplainOptions struct {
	Source  string
	Channel string
	// Until is where the node begins to scan its log backwards: a time in RFC 3339, or a duration before now.
	Until string
}

// Explain returns the state of the events with an id. The node scans its log only for a short time. If that was not
// enough, the error is a problem with SearchedBackTo. Pass that as Until to look further.
func (c *Client) Explain(ctx context.Context, id string, o ExplainOptions) (apitype.Explained, error) {
	q := queryOf(map[string]string{"source": o.Source, "channel": o.Channel, "until": o.Until})
	var out apitype.Explained
	err := c.read(ctx, path("events", id), q, &out)
	return out, err
}

// CheckConnectors tries the plugins of a spec without applying it. With a nil spec it tries the stored channel.
func (c *Client) CheckConnectors(ctx context.Context, channel string, specJSON json.RawMessage) (apitype.ConnectorCheck, error) {
	var body any
	if specJSON != nil {
		body = specJSON
	}

	var out apitype.ConnectorCheck
	err := c.changeIdempotent(ctx, http.MethodPost, path("channels", channel, "check"), nil, body, &out)
	return out, err
}

// Sources returns the status of a channel's sources.
func (c *Client) Sources(ctx context.Context, channel string) ([]apitype.Source, error) {
	var out apitype.SourceList
	err := c.read(ctx, path("channels", channel, "sources"), nil, &out)
	return out.Sources, err
}

// PauseEmitter stops an emitter's attempts. Its deliveries stay pending until [Client.ResumeEmitter] is called.
func (c *Client) PauseEmitter(ctx context.Context, channel, emitter, reason string) error {
	return c.control(ctx, path("emitters", channel, emitter, "pause"), reason)
}

// ResumeEmitter lets a paused emitter deliver again.
func (c *Client) ResumeEmitter(ctx context.Context, channel, emitter, reason string) error {
	return c.control(ctx, path("emitters", channel, emitter, "resume"), reason)
}

// PauseSource stops a source, which keeps its checkpoint.
func (c *Client) PauseSource(ctx context.Context, channel, source, reason string) error {
	return c.control(ctx, path("sources", channel, source, "pause"), reason)
}

// ResumeSource restarts a paused source from its checkpoint.
func (c *Client) ResumeSource(ctx context.Context, channel, source, reason string) error {
	return c.control(ctx, path("sources", channel, source, "resume"), reason)
}

// SkipGap restarts a source that has stopped at a gap, and accepts the loss of the missing records.
func (c *Client) SkipGap(ctx context.Context, channel, source, reason string) error {
	return c.control(ctx, path("sources", channel, source, "skip"), reason)
}

// RetryGap restarts a source that has stopped at a gap, so that it looks for the missing records again.
func (c *Client) RetryGap(ctx context.Context, channel, source, reason string) error {
	return c.control(ctx, path("sources", channel, source, "retry"), reason)
}

// control posts an action whose only argument is the reason for the audit trail.
func (c *Client) control(ctx context.Context, actionPath, reason string) error {
	return c.change(ctx, http.MethodPost, actionPath, nil, apitype.ReasonRequest{Reason: reason}, nil)
}
