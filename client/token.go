package client

import (
	"context"

	"penstock/client/apitype"
)

// Tokens returns the static tokens and access keys of all nodes, with their expiry and last use. It needs no leader.
func (c *Client) Tokens(ctx context.Context) (apitype.TokenList, error) {
	var out apitype.TokenList
	err := c.get(ctx, path("tokens"), nil, &out)
	return out, err
}
