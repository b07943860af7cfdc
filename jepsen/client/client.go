// Package client calls the public HTTP API of one node. It classifies each response as done, definitely not
// done, or unknown (P7).
//
// A response counts as done only after its whole body is parsed. Anything unrecognised is unknown. The client
// never retries, because the workload records each try as a separate operation.
package client

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"maps"
	"net"
	"net/http"
	"net/url"
	"strings"
	"syscall"
	"time"
)

// Outcome says whether a request took effect.
type Outcome int

// The outcomes. The zero value is Unknown, so that a forgotten case never counts as done.
const (
	Unknown Outcome = iota
	Done
	NotDone
)

// maxBody bounds what is read of a response.
const maxBody = 64 << 20

// Client talks to one node.
type Client struct {
	// Node is its id, Base its URL.
	Node, Base string
	// Token, if set, is sent with each request. Set it before the first.
	Token string
	http  *http.Client
}

// New makes a client whose requests end within timeout.
func New(node, base string, timeout time.Duration) *Client {
	return NewDial(node, base, timeout, (&net.Dialer{Timeout: timeout}).DialContext)
}

// NewDial is like New with a custom dialer.
func NewDial(node, base string, timeout time.Duration, dial func(ctx context.Context, network, addr string) (net.Conn, error)) *Client {
	transport := &http.Transport{
		DialContext:         dial,
		MaxIdleConnsPerHost: 16,
		IdleConnTimeout:     10 * time.Second,
	}
	return &Client{
		Node: node,
		Base: base,
		http: &http.Client{
			Transport:     transport,
			Timeout:       timeout,
			CheckRedirect: func(*http.Request, []*http.Request) error { return http.ErrUseLastResponse },
		},
	}
}

// Response is the result of a request.
type Response struct {
	Outcome Outcome
	Status  int
	Problem string // the last part of the problem's type, e.g. no-leader
	Body    []byte
	Header  http.Header
	Err     error
}

// Do sends one request. Failures are reported in the Response.
func (c *Client) Do(ctx context.Context, method, path string, query url.Values, contentType string, body []byte) Response {
	header := http.Header{}
	if contentType != "" {
		header.Set("Content-Type", contentType)
	}
	return c.DoWith(ctx, method, path, query, header, body)
}

// DoWith is Do with any headers.
func (c *Client) DoWith(ctx context.Context, method, path string, query url.Values, header http.Header, body []byte) Response {
	u := c.Base + path
	if len(query) > 0 {
		u += "?" + query.Encode()
	}

	req, err := http.NewRequestWithContext(ctx, method, u, bytes.NewReader(body))
	if err != nil {
		return Response{Outcome: NotDone, Err: err}
	}
	maps.Copy(req.Header, header)
	if c.Token != "" {
		req.Header.Set("Authorization", "Bearer "+c.Token)
	}

	resp, err := c.http.Do(req)
	if err != nil {
		return Response{Outcome: ofError(err), Err: err}
	}
	defer resp.Body.Close()

	response := Response{Status: resp.StatusCode, Header: resp.Header}
	response.Body, response.Err = io.ReadAll(io.LimitReader(resp.Body, maxBody))
	if response.Err != nil {
		return response // an incomplete response is Unknown, whatever its status
	}

	response.Outcome, response.Problem = ofStatus(resp.StatusCode, response.Body)
	return response
}

// ofError classifies a transport error. Only a failure to connect is definitely not done.
func ofError(err error) Outcome {
	var op *net.OpError
	if errors.Is(err, syscall.ECONNREFUSED) || (errors.As(err, &op) && op.Op == "dial") {
		return NotDone
	}
	return Unknown
}

// ofStatus classifies a complete response, and returns its problem type. A 5xx is unknown unless its problem type rules out
// a commit. The server itself reports an unknown outcome as 504.
func ofStatus(status int, body []byte) (Outcome, string) {
	problem := ""
	if status >= 400 {
		var p struct {
			Type string `json:"type"`
		}
		if json.Unmarshal(body, &p) == nil {
			problem = p.Type[strings.LastIndexAny(p.Type, ":/")+1:]
		}
	}

	switch {
	case status >= 200 && status < 300:
		return Done, problem
	case status >= 400 && status < 500:
		return NotDone, problem
	case status == http.StatusServiceUnavailable || status == http.StatusInsufficientStorage:
		if problem != "" && problem != "unknown-outcome" {
			return NotDone, problem
		}
	}
	return Unknown, problem
}

// Error describes a response that is not Done.
func (a Response) Error() string {
	if a.Err != nil {
		return a.Err.Error()
	}
	return fmt.Sprintf("HTTP %d %s: %.300s", a.Status, a.Problem, a.Body)
}

// GetJSON reads one route into v.
func (c *Client) GetJSON(ctx context.Context, path string, query url.Values, v any) error {
	a := c.Do(ctx, http.MethodGet, path, query, "", nil)
	if a.Outcome != Done {
		return fmt.Errorf("get %s of %s: %s", path, c.Node, a.Error())
	}
	if err := json.Unmarshal(a.Body, v); err != nil {
		return fmt.Errorf("get %s of %s: %w", path, c.Node, err)
	}
	return nil
}

// Close drops idle connections.
func (c *Client) Close() { c.http.CloseIdleConnections() }
