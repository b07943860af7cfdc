package load

import (
	"bufio"
	"context"
	"crypto/tls"
	"errors"
	"io"
	"net"
	"net/http"
	"time"
)

// maxResponse bounds the body of a response.
const maxResponse = 1 << 20

// conn is one HTTP/1.1 connection with at most one request under way. It is opened again after an error.
type conn struct {
	address string
	timeout time.Duration
	tls     *tls.Config

	conn net.Conn
	in   *bufio.Reader
	body []byte
}

type response struct {
	status int
	body   []byte // valid until the next round trip
}

func (c *conn) open(ctx context.Context) error {
	d := net.Dialer{Timeout: min(c.timeout, 3*time.Second)}
	dial := d.DialContext
	if c.tls != nil {
		dial = (&tls.Dialer{NetDialer: &d, Config: c.tls}).DialContext
	}

	conn, err := dial(ctx, "tcp", c.address)
	if err != nil {
		return err
	}
	c.conn, c.in = conn, bufio.NewReader(conn)
	return nil
}

func (c *conn) close() {
	if c.conn != nil {
		_ = c.conn.Close()
		c.conn = nil
	}
}

// roundTrip sends one request. After an error, wrote reports whether the node may have received it.
func (c *conn) roundTrip(raw []byte) (result response, wrote bool, err error) {
	_ = c.conn.SetDeadline(time.Now().Add(c.timeout))
	if _, err := c.conn.Write(raw); err != nil {
		// The body is incomplete, so the node will not act on it.
		c.close()
		return response{}, false, err
	}

	resp, err := http.ReadResponse(c.in, nil)
	if err != nil {
		c.close()
		return response{}, true, err
	}

	if n := resp.ContentLength; n >= 0 && n <= maxResponse {
		if int64(cap(c.body)) < n {
			c.body = make([]byte, n)
		}
		c.body = c.body[:n]
		_, err = io.ReadFull(resp.Body, c.body)
	} else {
		c.body, err = io.ReadAll(io.LimitReader(resp.Body, maxResponse+1))
		if err == nil && len(c.body) > maxResponse {
			err = errors.New("response body is too large")
		}
	}

	if err != nil || resp.Close {
		c.close()
	}
	return response{resp.StatusCode, c.body}, true, err
}
