package client

import (
	"context"
	"io"
	"net/http"
	"net/url"
	"time"
)

// backupWait is the time that a node may need for its snapshot, before it sends the first byte.
const backupWait = 2 * time.Minute

// Backup starts a backup on the first node that can take one. The caller must verify and close the stream.
func (c *Client) Backup(ctx context.Context, reason string) (io.ReadCloser, error) {
	resp, err := c.do(ctx, request{
		method: http.MethodPost, path: path("cluster", "backup"), query: url.Values{"reason": {reason}},
		stream: true, wait: backupWait,
	})
	if err != nil {
		return nil, err
	}
	return resp.Body, nil
}
