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

// Channel returns one channel.
func (c *Client) Channel(ctx context.Context, name string) (apitype.Channel, error) {
	var out apitype.Channel
	err := c.read(ctx, path("channels", name), nil, &out)
	return out, err
}

// PutOptions are the options of PutChannel, PreviewChannel and DeleteChannel.
type PutOptions struct {
	// Discard allows a change that drops pending and dead deliveries.
	Discard bool
	Reason  string // for the audit trail
	// IfMatch, unless it is empty, is the ETag of the channel that the caller has read. The change and its preview
	// fail if the channel has changed since. See ChangedMeanwhile.
	IfMatch string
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
	return r
}

// ChangedMeanwhile reports whether a change was rejected because the channel no longer matches PutOptions.IfMatch. It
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

// DeleteChannel deletes a channel. It needs Discard if deliveries are pending or dead. After an unknown
// outcome it tries the next node, and then treats a missing channel as success.
func (c *Client) DeleteChannel(ctx context.Context, name string, o PutOptions) error {
	err := c.send(ctx, o.request(http.MethodDelete, name), nil, nil)
	if Unknown(err) && NotFound(err) {
		return nil
	}
	return err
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

// PauseEmitter stops or resumes the attempts of an emitter; its deliveries stay pending.
func (c *Client) PauseEmitter(ctx context.Context, channel, emitter string, paused bool, reason string) error {
	return c.change(ctx, http.MethodPost, path("emitters", channel, emitter, pauseVerb(paused)), nil, apitype.ReasonRequest{Reason: reason}, nil)
}

// PauseSource stops or resumes a source, which keeps its checkpoint.
func (c *Client) PauseSource(ctx context.Context, channel, source string, paused bool, reason string) error {
	return c.change(ctx, http.MethodPost, path("sources", channel, source, pauseVerb(paused)), nil, apitype.ReasonRequest{Reason: reason}, nil)
}

// DecideGap starts a source that has stopped at a gap. With skip it accepts the loss. Otherwise the source checks again.
func (c *Client) DecideGap(ctx context.Context, channel, source string, skip bool, reason string) error {
	verb := "retry"
	if skip {
		verb = "skip"
	}
	return c.change(ctx, http.MethodPost, path("sources", channel, source, verb), nil, apitype.ReasonRequest{Reason: reason}, nil)
}

func pauseVerb(paused bool) string {
	if paused {
		return "pause"
	}
	return "resume"
}
