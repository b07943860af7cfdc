package client

import (
	"context"
	"net/http"

	"penstock/client/apitype"
)

// RestoreProgress returns the state of a channel's restore. Like the other calls of a restore, it is meant for
// "penstock channel restore".
func (c *Client) RestoreProgress(ctx context.Context, channel string) (apitype.RestoreProgress, error) {
	var out apitype.RestoreProgress
	err := c.read(ctx, path("channels", channel, "restore"), nil, &out)
	return out, err
}

// BeginRestore reserves the name of a deleted channel, or begins its restore. It is safe to repeat.
func (c *Client) BeginRestore(ctx context.Context, channel string, r apitype.RestoreRequest) (apitype.RestoreProgress, error) {
	var out apitype.RestoreProgress
	err := c.changeIdempotent(ctx, http.MethodPost, path("channels", channel, "restore"), nil, r, &out)
	return out, err
}

// RestoreEvents adds the next events of a restore. It is safe to repeat.
func (c *Client) RestoreEvents(ctx context.Context, channel string, b apitype.RestoreBatch) (apitype.RestoreProgress, error) {
	var out apitype.RestoreProgress
	err := c.changeIdempotent(ctx, http.MethodPost, path("channels", channel, "restore", "events"), nil, b, &out)
	return out, err
}
