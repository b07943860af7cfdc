package client

import (
	"context"
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"net/url"
	"strings"
)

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

// change sends a write that is not idempotent, so it is never retried after an unknown outcome.
func (c *Client) change(ctx context.Context, method, p string, q url.Values, body, out any) error {
	return c.send(ctx, request{method: method, path: p, query: q, write: true}, body, out)
}

// changeIdempotent is change for idempotent requests, which may be retried at another node.
func (c *Client) changeIdempotent(ctx context.Context, method, p string, q url.Values, body, out any) error {
	return c.send(ctx, request{method: method, path: p, query: q, write: true, idempotent: true}, body, out)
}

func (c *Client) send(ctx context.Context, r request, body, out any) error {
	if r.header == nil {
		r.header = http.Header{}
	}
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

// call sends a request and decodes the JSON response into out. If out is nil, the response is discarded.
func (c *Client) call(ctx context.Context, r request, out any) error {
	resp, err := c.do(ctx, r)
	if err != nil {
		return err
	}
	defer resp.Body.Close()

	b, err := io.ReadAll(io.LimitReader(resp.Body, maxResponse))
	if err == nil && out != nil {
		err = json.Unmarshal(b, out)
	}
	if err != nil && r.write {
		return &UnknownError{Err: fmt.Errorf("read response: %w", err)}
	}
	if err != nil {
		return fmt.Errorf("read response: %w", err)
	}
	return nil
}

// path joins escaped segments after /v1.
func path(segments ...string) string {
	var b strings.Builder
	b.WriteString("/v1")
	for _, s := range segments {
		escaped := url.PathEscape(s)

		// Unescaped, these would mean a directory and its parent.
		if s == "." || s == ".." {
			escaped = strings.Repeat("%2E", len(s))
		}
		b.WriteString("/" + escaped)
	}
	return b.String()
}
