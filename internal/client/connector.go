package client

import (
	"context"
	"encoding/json"
	"net/http"
)

// ConnectorCheck is the result of trying a channel's plugins on one node.
type ConnectorCheck struct {
	Channel  string `json:"channel"`
	Node     string `json:"node"`
	Findings []struct {
		Path    string `json:"path"`
		Subject string `json:"subject"`
		OK      bool   `json:"ok"`
		Detail  string `json:"detail,omitempty"`
	} `json:"findings"`
}

// CheckConnectors tries the plugins of a spec without applying it. With a nil spec it tries the stored channel.
func (c *Client) CheckConnectors(ctx context.Context, channel string, specJSON json.RawMessage) (ConnectorCheck, error) {
	var body any
	if specJSON != nil {
		body = specJSON
	}
	var out ConnectorCheck
	err := c.settle(ctx, http.MethodPost, path("channels", channel, "check"), nil, body, &out)
	return out, err
}
