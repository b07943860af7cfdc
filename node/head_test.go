package node

import (
	"bufio"
	"fmt"
	"io"
	"net/http"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"penstock/internal/spec"
	"penstock/internal/testkit/bubble"
	"penstock/internal/testkit/systems"
)

// patient starts a node whose ordinary timeouts are longer than any test.
func patient(t *testing.T) *running {
	cfg := single(t)
	cfg.Limits.Header, cfg.Limits.Request = spec.Duration(time.Minute), spec.Duration(10*time.Minute)
	r := start(t, cfg)
	t.Cleanup(func() { r.stop(); require.NoError(t, r.wait()) })
	r.putChannel("orders")
	return r
}

// sendRaw writes text to a new connection, and returns the connection's input.
func (r *running) sendRaw(t *testing.T, text string) *bufio.Reader {
	c := bubble.Dial(t, r.cfg.Node.HTTP)
	require.NoError(t, c.SetDeadline(time.Now().Add(10*time.Second)))
	_, _ = io.WriteString(c, text) // the node may close before the end
	return bufio.NewReader(c)
}

func nextStatus(t *testing.T, in *bufio.Reader) int {
	response, err := http.ReadResponse(in, nil)
	require.NoError(t, err)
	_, err = io.Copy(io.Discard, response.Body)
	require.NoError(t, err)
	return response.StatusCode
}

func numbered(format string, n int) string {
	var all strings.Builder
	for i := range n {
		fmt.Fprintf(&all, format, i)
	}
	return all.String()
}

func TestAHeaderHasFewFields(t *testing.T) {
	const get, post = "GET /healthz HTTP/1.1\r\nHost: localhost\r\n", "POST /v1/channels/orders/events HTTP/1.1\r\nHost: localhost\r\n"
	lines := post + "Content-Type: application/x-ndjson\r\nContent-Length: 10000\r\n\r\n" + strings.Repeat("1\n", 5000)

	for name, c := range map[string]struct {
		text string
		want []int
	}{
		"at the limit":             {strings.Repeat(get+numbered("%x:\r\n", 100)+"\r\n", 3), []int{200, 200, 200}},
		"lines of a body are free": {lines + lines, []int{200, 200}},
		"one more":                 {get + numbered("%x:\r\n", 101) + "\r\n", []int{431}},
		"one name":                 {get + strings.Repeat("a:\n", 101) + "\r\n", []int{431}},
		"half sent":                {get + numbered("%x:\n", 5000), []int{431}},
		"half sent after a POST":   {lines + "\r\n\r\n" + get + numbered("%x:\n", 5000), []int{200, 431}},
		"announced trailers":       {post + "Transfer-Encoding: chunked\r\nTrailer: " + numbered("%x,", 5000) + "\r\n\r\n", []int{431}},
		"many parameters":          {"GET /healthz?" + numbered("%x&", 100) + "a HTTP/1.1\r\nHost: localhost\r\n\r\n", []int{414}},
		"long host":                {"GET /healthz HTTP/1.1\r\nHost: localhost:" + strings.Repeat("1", 251) + "\r\n\r\n", []int{431}},
		"long query":               {"GET /healthz?" + numbered("%x&", 5000) + " HTTP/1.1\r\nHost: localhost\r\n\r\n", []int{414}},
	} {
		bubble.Run(t, name, func(t *testing.T) {
			in := patient(t).sendRaw(t, c.text)
			for _, want := range c.want {
				require.Equal(t, want, nextStatus(t, in))
			}
		})
	}
}

func TestANodeDoesNotWaitForABodyThatNobodyReads(t *testing.T) {
	systems.Only(t)
	for request, want := range map[string]int{
		"GET /healthz": 400,
		"GET /v1/channels/orders/events?wait=60s": 400,
		"POST /nowhere":                                404,
		"POST /healthz":                                405,
		"POST /v1/channels/none/inbound":               404,
		"POST /v1/channels/none/events":                404,
		"POST /v1/channels/orders/events?timeout=x":    400,
		"GET //v1/events/" + strings.Repeat("a", 8000): 307, // net/http starts to send a long response before the handler ends
	} {
		for _, framing := range []string{"Content-Length: 100", "Transfer-Encoding: chunked"} {
			bubble.Run(t, fmt.Sprintf("%.50s %s", request, framing), func(t *testing.T) {
				in := patient(t).sendRaw(t, request+" HTTP/1.1\r\nHost: localhost\r\n"+framing+"\r\n\r\n")
				require.Equal(t, want, nextStatus(t, in))
				_, err := in.ReadByte()
				require.ErrorIs(t, err, io.EOF)
			})
		}
	}
}

func TestAnEmptyChunkedBodyIsNoBody(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		const request = "GET /v1/channels HTTP/1.1\r\nHost: localhost\r\nTransfer-Encoding: chunked\r\n\r\n"
		in := patient(t).sendRaw(t, request+"0\r\n\r\n"+request+"0\r\n\r\n"+request+"1\r\nx\r\n0\r\n\r\n")
		for _, want := range []int{200, 200, 400} {
			require.Equal(t, want, nextStatus(t, in))
		}
	})
}
