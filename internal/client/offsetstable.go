package client

import (
	"context"
	"net/http"
	"net/url"
)

// PublishOptions widen the work of PublishOffsets.
type PublishOptions struct {
	All      bool `json:"all,omitempty"`       // also write the offsets that seem up to date
	TakeOver bool `json:"take_over,omitempty"` // take the table from another cluster of this name
}

// Published says that the offsets table is at least as new as the log index Through.
type Published struct {
	Generation uint64 `json:"generation"`
	Through    uint64 `json:"through"`
}

// PublishOffsets waits until the leader has brought the offsets table up to date.
func (c *Client) PublishOffsets(ctx context.Context, o PublishOptions, reason string) (out Published, err error) {
	err = c.change(ctx, http.MethodPost, path("offsets", "publish"), url.Values{"reason": {reason}}, o, &out)
	return out, err
}
