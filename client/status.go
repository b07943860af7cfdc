package client

import (
	"context"
	"net/http"
	"strconv"
	"time"

	"penstock/client/apitype"
)

// Status returns the findings for the whole cluster, and lists up to top channels, emitters and sources. It works without a
// leader.
func (c *Client) Status(ctx context.Context, top int) (apitype.Status, error) {
	return c.StatusOf(ctx, "", top)
}

// StatusOf is Status for the channels that match a pattern, which is a name or a prefix followed by *. It includes the findings
// about the cluster itself. An empty pattern matches all channels.
func (c *Client) StatusOf(ctx context.Context, pattern string, top int) (apitype.Status, error) {
	var out apitype.Status
	err := c.get(ctx, path("status"), queryOf(map[string]string{"channel": pattern, "top": strconv.Itoa(top)}), &out)
	return out, err
}

// Emitters returns the status of a channel's emitters, or of all if channel is "".
func (c *Client) Emitters(ctx context.Context, channel string) (apitype.EmitterList, error) {
	var out apitype.EmitterList
	err := c.get(ctx, path("emitters"), queryOf(map[string]string{"channel": channel}), &out)
	return out, err
}

// Emitter returns the status and the findings of one emitter.
func (c *Client) Emitter(ctx context.Context, channel, emitter string) (apitype.EmitterDetail, error) {
	var out apitype.EmitterDetail
	err := c.get(ctx, path("emitters", channel, emitter), nil, &out)
	return out, err
}

// EmitterFailures is like Emitter, but its RecentAttempts are the latest attempts that failed.
func (c *Client) EmitterFailures(ctx context.Context, channel, emitter string) (apitype.EmitterDetail, error) {
	var out apitype.EmitterDetail
	err := c.get(ctx, path("emitters", channel, emitter), queryOf(map[string]string{"only_failed": "1"}), &out)
	return out, err
}

// RetryEmitter makes an emitter probe its destination and retry its parked keys immediately.
func (c *Client) RetryEmitter(ctx context.Context, channel, emitter, reason string) (apitype.Retried, error) {
	var out apitype.Retried
	err := c.change(ctx, http.MethodPost, path("emitters", channel, emitter, "retry"), nil, apitype.ReasonRequest{Reason: reason}, &out)
	return out, err
}

// Purge takes one step in discarding an emitter's pending events. Call it again with the result's Next as the cursor, until
// that is empty. A call with a cursor is safe to repeat, whereas one without would also discard newer events.
func (c *Client) Purge(ctx context.Context, channel, emitter string, r apitype.PurgeRequest) (apitype.Purged, error) {
	send := c.change
	if r.DryRun || r.Cursor != "" {
		send = c.changeIdempotent
	}

	var out apitype.Purged
	err := send(ctx, http.MethodPost, path("emitters", channel, emitter, "purge"), nil, r, &out)
	return out, err
}

// TestEmitter sends one marked request to a webhook, or checks another kind of destination. A failed test is reported in
// the result, not as an error.
func (c *Client) TestEmitter(ctx context.Context, channel, emitter, reason string) (apitype.EmitterTest, error) {
	return c.TestEmitterWith(ctx, channel, emitter, apitype.EmitterTestRequest{Reason: reason})
}

// TestEmitterWith is TestEmitter, with a sample in place of the fixed event if the request has one.
func (c *Client) TestEmitterWith(ctx context.Context, channel, emitter string, req apitype.EmitterTestRequest) (apitype.EmitterTest, error) {
	r := request{
		method: http.MethodPost,
		path:   path("emitters", channel, emitter, "test"),
		write:  true,
		wait:   20 * time.Second, // the node's time limit for a test
	}

	var out apitype.EmitterTest
	err := c.send(ctx, r, req, &out)
	return out, err
}

// History returns the rates of the last 15m, 1h, 24h or 7d. Without an emitter they are the channel's, and without a
// channel the cluster's.
func (c *Client) History(ctx context.Context, channel, emitter, last string) (apitype.History, error) {
	var out apitype.History
	err := c.get(ctx, path("history"), queryOf(map[string]string{"channel": channel, "emitter": emitter, "last": last}), &out)
	return out, err
}
