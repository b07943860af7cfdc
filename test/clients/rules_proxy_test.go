package clients

import (
	"encoding/base64"
	"encoding/pem"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/http/httptest"
	"net/url"
	"strings"
	"sync"
	"testing"

	"github.com/stretchr/testify/require"
)

// A node ends an old connection like this, so that its client resolves the name again.
func reconnects(t *testing.T, language string) {
	s := newScripted(t, 1, func(c *call) {
		c.Header().Set("Connection", "close")
		c.commit()
	})
	d := open(t, language, command{Addresses: s.addresses})
	d.oneByOne(3)
	calls, _ := s.seen()
	require.Len(t, calls, 3)
	require.NotEqual(t, calls[0].request.RemoteAddr, calls[1].request.RemoteAddr)
	d.until("no retry", func() bool { return d.retries == 0 })
}

func usesProxy(t *testing.T, language string) {
	s := newScripted(t, 0, (*call).commit)
	node := httptest.NewTLSServer(s.handler(0))
	t.Cleanup(node.Close)
	var asked sync.Map
	proxy := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		asked.Store(r.Method+" "+r.RequestURI, true)
		if r.Header.Get("Proxy-Authorization") != "Basic "+base64.StdEncoding.EncodeToString([]byte("me:p@ss")) {
			w.WriteHeader(http.StatusProxyAuthRequired)
			return
		}
		tunnel(w, node.Listener.Addr().String())
	}))
	t.Cleanup(proxy.Close)
	ca := string(pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: node.Certificate().Raw}))
	through := func(login, address string) *driver {
		proxyURL := "http://" + login + "@" + proxy.Listener.Addr().String()
		return open(t, language, command{
			Addresses: []string{address},
			CA:        ca,
			Env: []string{
				"HTTPS_PROXY=" + proxyURL, "HTTP_PROXY=" + proxyURL, "NO_PROXY=other.example, direct.invalid,0.0.0.0/8",
			},
		})
	}
	through("me:p%40ss", "example.com:7070").oneByOne(2)
	through("me:p%40ss", node.Listener.Addr().String()).oneByOne(1)
	for _, failing := range [][2]string{
		{"me:wrong", "example.com:7070"},
		{"me:p%40ss", "uncertified.invalid:7070"},
		{"me:p%40ss", "a.direct.invalid:7070"},
		{"me:p%40ss", "0.0.0.0:1"},
		{"me:p%40ss", "http://plain.invalid:7070"},
	} {
		d := through(failing[0], failing[1])
		n := d.enqueue(command{})
		d.until("a retry", func() bool { return d.retries > 0 })
		d.do(command{Op: "close", TimeoutMS: 1})
		require.NotEqual(t, committed, d.outcome(n).Outcome, failing)
	}
	var requests []any
	for request := range asked.Range {
		requests = append(requests, request)
	}
	require.ElementsMatch(t, []string{"CONNECT example.com:7070", "CONNECT uncertified.invalid:7070"}, requests)
}

// tunnel responds to CONNECT, and leads the connection to an address.
func tunnel(w http.ResponseWriter, address string) {
	far, err := net.Dial("tcp", address)
	if err != nil {
		w.WriteHeader(http.StatusBadGateway)
		return
	}
	near, _, _ := http.NewResponseController(w).Hijack()
	_, _ = io.WriteString(near, "HTTP/1.1 200 Connection established\r\n\r\n")
	pipe := func(to, from net.Conn) {
		_, _ = io.Copy(to, from)
		_ = to.Close()
	}
	go pipe(far, near)
	pipe(near, far)
}

func hidesToken(t *testing.T, language string) {
	const head = "Connection: close\r\n\r\n"
	quoting := []string{
		"HTTP/1.1 502 Bad Gateway\r\n" + head + "no route for Bearer " + url.QueryEscape(token),
		"HTTP/1.1 502 Bad Gateway\r\n" + head + strings.Repeat(".", 180) + token,
		"HTTP/1.1 502 " + token + "\r\n" + head,
		token + "\r\n" + head,
		"HTTP/1.1 403 Forbidden\r\n" + head + "denied: Bearer " + token,
	}
	s := newScripted(t, 1, func(c *call) {
		connection, _, _ := http.NewResponseController(c.ResponseWriter).Hijack()
		fmt.Fprint(connection, quoting[c.number])
		_ = connection.Close()
	})
	d := open(t, language, command{Addresses: s.addresses})
	shown := d.expect(d.enqueue(command{}), unknown).Error
	d.until("the retries", func() bool {
		shown += d.reasons
		return d.retries == len(quoting)-1
	})
	require.Contains(t, shown, "no route for Bearer")
	require.Contains(t, shown, "denied: Bearer")
	require.NotContains(t, shown, token[8:18])
}
