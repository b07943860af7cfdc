package webhook

import (
	"bufio"
	"bytes"
	"crypto/ed25519"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/http/httptest"
	"net/url"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/iotest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"penstock/emit/sink"
	"penstock/emit/sink/sinktest"
	"penstock/internal/spec"
	"penstock/internal/testkit/bubble"
)

// wholeResponses has complete responses whose ends are easy to get wrong.
var wholeResponses = []string{
	"HTTP/1.1 204 No Content\r\n\r\n",
	"HTTP/1.1 204 No Content\r\nContent-Length: 5\r\n\r\n",
	"HTTP/1.1 204 No Content\r\nTransfer-Encoding: chunked\r\n\r\n",
	"HTTP/1.1 200 OK\r\ncontent-length: 0\r\n\r\n",
	"HTTP/1.1 200 OK\nContent-Length: 10\n\nHTTP/1.1 x",
	"HTTP/1.1 100 Continue\r\n\r\nHTTP/1.1 200 OK\r\nX-Long: " + strings.Repeat("x", 4087) + "\r\nContent-Length: 2\r\n\r\nok",
	"HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\nA;x=y\r\n\r\n0\r\n\r\nabc\r\n0\r\nTrailer: 1\r\n\r\n",
}

// Some servers send stray bytes after a response, which would corrupt the next one on the connection. The response reader
// drops them, however the input is split into reads.
func TestResponsesPassUnchangedAndBytesBetweenThemDoNot(t *testing.T) {
	for _, stray := range []string{"", "\r\n", `{"ok":true}`, "HTTP/2 HTTP/1.", strings.Repeat("x", 10_000)} {
		sent := strings.Join(wholeResponses, stray) + stray
		want := strings.Join(wholeResponses, "")
		for _, in := range []io.Reader{strings.NewReader(sent), iotest.OneByteReader(strings.NewReader(sent))} {
			got, err := io.ReadAll(newResponseReader(in))
			require.NoError(t, err)
			require.Equal(t, want, string(got))
		}
	}

	// Only a limited number of stray bytes is skipped.
	_, err := io.ReadAll(newResponseReader(strings.NewReader(wholeResponses[0] + strings.Repeat("x", 2*drainedBytes))))
	require.ErrorIs(t, err, errStrayBytes)
}

// The reader never changes the status of a connection's first response.
func FuzzResponseReader(f *testing.F) {
	for _, response := range wholeResponses {
		f.Add([]byte(response))
	}
	f.Fuzz(func(t *testing.T, sent []byte) {
		got, _ := io.ReadAll(newResponseReader(bytes.NewReader(sent)))
		want, err := http.ReadResponse(bufio.NewReader(bytes.NewReader(sent)), nil)
		if err != nil {
			return
		}
		passed, err := http.ReadResponse(bufio.NewReader(bytes.NewReader(got)), nil)
		require.NoError(t, err)
		require.Equal(t, want.StatusCode, passed.StatusCode)
	})
}

// serveConnections calls serve for each connection, and returns the address.
func serveConnections(t *testing.T, serve func(net.Conn)) string {
	l := bubble.Listen(t, "127.0.0.1:0")
	var running sync.WaitGroup
	running.Go(func() {
		for c, err := l.Accept(); err == nil; c, err = l.Accept() {
			running.Go(func() {
				defer c.Close()
				serve(c)
			})
		}
	})
	t.Cleanup(func() {
		l.Close()
		running.Wait()
	})
	return l.Addr().String()
}

// The server sends stray bytes before every response but the first on a connection. Each of 50 attempts must still succeed
// with exactly one request.
func TestBytesBehindAResponseFailNoAttempt(t *testing.T) {
	for _, response := range wholeResponses {
		var requests atomic.Int64
		address := serveConnections(t, func(c net.Conn) {
			in := bufio.NewReader(c)
			late := ""
			for req, err := http.ReadRequest(in); err == nil; req, err = http.ReadRequest(in) {
				_, _ = io.Copy(io.Discard, req.Body)
				requests.Add(1)
				_, _ = io.WriteString(c, late+response)
				late = "a body that crosses the next request"
			}
		})
		s, err := New(Config{Webhook: spec.Webhook{URL: "http://" + address}})
		require.NoError(t, err)

		for range 50 {
			res := s.Deliver(t.Context(), sinktest.Batch("c", "1"))
			require.True(t, res.OK, "%q: %s", response, res.Reason)
		}
		require.NoError(t, s.Close())
		require.EqualValues(t, 50, requests.Load())
	}
}

// The server never answers the TLS handshake. Each attempt must fail at the webhook's timeout and close its connection,
// including those that end after earlier failures have made the sink replace its connection pool.
func TestAHangingHandshakeEndsWithTheTimeout(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		const attempts = 4
		closed := make(chan error, 2*attempts)
		address := serveConnections(t, func(c net.Conn) {
			_ = c.SetReadDeadline(time.Now().Add(connectTimeout / 2))
			_, err := io.Copy(io.Discard, c)
			closed <- err
		})
		s := newSink(t, "https://"+address, func(c *Config) { c.Webhook.Timeout = spec.Duration(400 * time.Millisecond) })

		var running sync.WaitGroup
		for range attempts {
			running.Go(func() { assert.Contains(t, s.Deliver(t.Context(), sinktest.Batch("c", "1")).Reason, "within 400ms") })
			time.Sleep(50 * time.Millisecond)
		}
		running.Wait()

		for range attempts {
			require.NoError(t, <-closed, "a connection stayed open")
		}
	})
}

func TestAnErrorPageShowsNoSecretOfTheWebhook(t *testing.T) {
	t.Setenv("PENSTOCK_TEST_PATH", "path/secret+1")
	t.Setenv("PENSTOCK_TEST_KEY", "bearer-secret-2")
	t.Setenv("PENSTOCK_TEST_SIGN", "whsec_c2lnbmluZy1zZWNyZXQtNQ==")

	// With the padding, the kept part of the page ends in the middle of the first secret.
	for _, padding := range []int{0, sink.BodyKept - 22} {
		server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			w.WriteHeader(http.StatusNotFound)
			fmt.Fprintf(w, "%sCannot POST %s; %s; %s; %s; want c2lnbmluZy1zZWNyZXQtNQ==",
				strings.Repeat(" ", padding), r.RequestURI, r.URL.Path, r.Header.Get("Authorization"), r.Header.Get("X-Key"))
		}))
		defer server.Close()
		s := newSink(t, server.URL+"/hooks/${env:PENSTOCK_TEST_PATH}?token=query-secret-3", withSigningSecrets("${env:PENSTOCK_TEST_SIGN}"), func(c *Config) {
			c.Webhook.Headers = map[string]string{"Authorization": "Bearer ${env:PENSTOCK_TEST_KEY}", "X-Key": "literal-secret-4"}
		})

		page := s.Deliver(t.Context(), sinktest.Batch("c", "1")).Body.For(asConsumer)
		require.Contains(t, page, "Cannot POST [redacted]")
		require.NotRegexp(t, "hooks|pat|secret|c2ln", page)
	}
}

func TestAReasonNeverQuotesTheDestinationsCertificate(t *testing.T) {
	t.Setenv("PENSTOCK_TEST_KEY", "bearer-secret")

	// The error of the certificate parser quotes this invalid URI, whose text the destination controls.
	public, private, err := ed25519.GenerateKey(nil)
	require.NoError(t, err)
	template := &x509.Certificate{URIs: []*url.URL{{Scheme: "http", Opaque: "//%zz/bearer-secret/payload"}}}
	malformed, err := x509.CreateCertificate(rand.Reader, template, template, public, private)
	require.NoError(t, err)
	address := serveConnections(t, func(c net.Conn) {
		_ = tls.Server(c, &tls.Config{Certificates: []tls.Certificate{{Certificate: [][]byte{malformed}, PrivateKey: private}}}).Handshake()
	})
	s := newSink(t, "https://"+address, func(c *Config) { c.Webhook.Headers = map[string]string{"X-Key": "${env:PENSTOCK_TEST_KEY}"} })

	res := s.Deliver(t.Context(), sinktest.Batch("c", "1"))
	require.Equal(t, "tls: the handshake failed", res.Reason)
	require.Contains(t, res.Body.For(asConsumer), "${env:PENSTOCK_TEST_KEY}/payload")
}
