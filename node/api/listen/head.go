package listen

import (
	"bytes"
	"context"
	"crypto/tls"
	"fmt"
	"io"
	"net"
	"net/http"
	"strings"
	"time"

	"penstock/node/api"
)

// A parsed header field takes about 100 bytes, even if it was sent as 4. So a limit in bytes is not enough.
const (
	maxFields = 100
	// maxLines stops the parser. It leaves space for the lines that are not fields.
	maxLines = 2 * maxFields
	// maxTarget limits the path and the query, which are copied when they are decoded or quoted.
	maxTarget = 16 << 10
	// maxParameters limits the query, whose parameters cost as much as fields.
	maxParameters = 100
	// maxHost fits the longest name of DNS with a port. A list of queues has a copy of the host in each URL.
	maxHost = 260
)

// Serve is server.Serve with limits on the memory that a request can hold without being served. The connections of l
// must carry HTTP/1 in plain text, so any TLS lies below. Serve wraps the server's Handler and ConnContext, and sets
// its ConnState.
func Serve(server *http.Server, l net.Listener) error {
	connContext := server.ConnContext
	server.ConnContext = func(ctx context.Context, c net.Conn) context.Context {
		head := c.(counted).counter()
		return connContext(context.WithValue(ctx, counterKey{}, head), head.Conn)
	}

	server.ConnState = func(c net.Conn, state http.ConnState) {
		if state == http.StateActive || state == http.StateIdle {
			head := c.(counted).counter()
			head.parsed = state == http.StateActive
			head.lines = 0
			head.unwatched = false
		}
	}

	server.Handler = skipUnreadBody(limitHead(skipWatching(server.Handler)))
	return server.Serve(countingListener{l})
}

// limitHead rejects a request with too many fields or parameters, or too long a target or host.
func limitHead(next http.Handler) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		fields := len(r.Trailer) // net/http makes an entry for each name that the header announces
		for _, values := range r.Header {
			fields += len(values)
		}

		switch {
		case fields > maxFields:
			api.RejectHead(w, http.StatusRequestHeaderFieldsTooLarge, "fields in the header", maxFields)
		case len(r.Host) > maxHost:
			api.RejectHead(w, http.StatusRequestHeaderFieldsTooLarge, "bytes in the field Host", maxHost)
		case len(r.RequestURI) > maxTarget:
			api.RejectHead(w, http.StatusRequestURITooLong, "bytes in the path and the query", maxTarget)
		case strings.Count(r.URL.RawQuery, "&") >= maxParameters:
			api.RejectHead(w, http.StatusRequestURITooLong, "parameters in the query", maxParameters)
		default:
			next.ServeHTTP(w, r)
		}
	})
}

// fieldPunctuation is what a header field or a query parameter counts for by itself, because it takes an entry in a map.
const fieldPunctuation = 8

// punctuation counts the bytes of the target and of the header values that are neither letters nor digits. Each may begin a
// list item or need escaping, so the cost of parsing the head grows with this number.
func punctuation(r *http.Request) int {
	n := punctuationIn(r.RequestURI) + fieldPunctuation*strings.Count(r.URL.RawQuery, "&")
	for _, values := range r.Header {
		for _, value := range values {
			n += fieldPunctuation + punctuationIn(value)
		}
	}
	return n
}

func punctuationIn(text string) (n int) {
	for _, c := range []byte(text) {
		if !(('a' <= c && c <= 'z') || ('A' <= c && c <= 'Z') || ('0' <= c && c <= '9')) {
			n++
		}
	}
	return n
}

type countingListener struct{ net.Listener }

// Accept implements net.Listener.
func (l countingListener) Accept() (net.Conn, error) {
	c, err := l.Listener.Accept()
	if err != nil {
		return nil, err
	}
	if secure, ok := c.(*tls.Conn); ok {
		return secureCounter{&lineCounter{Conn: c}, secure}, nil
	}
	return &lineCounter{Conn: c}, nil
}

type counted interface{ counter() *lineCounter }

// lineCounter ends a connection whose header has too many lines, before net/http has parsed them all. The server never
// reads while it changes the connection's state, so the fields need no lock.
type lineCounter struct {
	net.Conn
	parsed    bool // the header of the current request is complete
	lines     int
	unwatched bool // see skipWatching
}

func (c *lineCounter) counter() *lineCounter { return c }

// Read implements net.Conn. A read may include lines of the body, so only the read after the limit was passed is rejected.
// If the parser asks for more, then all lines so far were part of the header.
func (c *lineCounter) Read(p []byte) (int, error) {
	if c.unwatched && len(p) == 1 {
		return 0, nil
	}
	if c.parsed {
		return c.Conn.Read(p)
	}
	if c.lines > maxLines {
		c.reject()
		return 0, io.EOF
	}

	n, err := c.Conn.Read(p)
	c.lines += bytes.Count(p[:n], []byte("\n"))
	return n, err
}

// reject responds and closes. It ignores errors, because they mean that the client is gone or does not read.
func (c *lineCounter) reject() {
	text := fmt.Sprintf("a request may have at most %d fields in the header\n", maxFields)
	_ = c.SetWriteDeadline(time.Now().Add(linger))
	_, _ = fmt.Fprintf(c.Conn, "HTTP/1.1 431 Request Header Fields Too Large\r\nConnection: close\r\n"+
		"Content-Type: text/plain\r\nContent-Length: %d\r\n\r\n%s", len(text), text)
	_ = c.Close()
}

// CloseWrite lets the server end a response without a reset while the client still sends.
func (c *lineCounter) CloseWrite() error { return closeWrite(c.Conn) }

// secureCounter is a lineCounter from which net/http can fill Request.TLS.
type secureCounter struct {
	*lineCounter
	secure *tls.Conn
}

// ConnectionState returns the result of the handshake, which must be complete.
func (c secureCounter) ConnectionState() tls.ConnectionState { return c.secure.ConnectionState() }
