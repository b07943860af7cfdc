package listen

import (
	"bufio"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/http/httptest"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"penstock/internal/limit/unauthenticated"
	"penstock/internal/testkit/bubble"
)

// holdConnections opens 100 connections from five loopback addresses, each with one request.
func holdConnections(t *testing.T, from func(ip string) net.Conn, request string, started func()) {
	for i := range 100 {
		c := from(fmt.Sprint("127.0.0.", 10+i%5))
		_, err := io.WriteString(c, request)
		require.NoError(t, err)
		started()
	}
}

// This is tails.py, with and without a token, and its variants with idle connections and with slow logins.
func TestWaitingTailsGiveWayToOtherClients(t *testing.T) {
	const limit = 64
	for _, attack := range []string{"GET /wait", "GET /wait?token=eve", "GET /?token=eve", "POST /console/login"} {
		t.Run(attack, func(t *testing.T) {
			l, from := listenForManyAddresses(t)

			var waiting atomic.Int64
			arrived, finish := make(chan struct{}, 1), make(chan struct{})
			handler := http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
				arrived <- struct{}{}
				if r.URL.Path != "/" {
					waiting.Add(1)
					defer waiting.Add(-1)
					select {
					case <-r.Context().Done():
					case <-finish:
					}
				}
			})

			server := &httptest.Server{
				Listener: Limit(l, Limits{Served: limit, Crowded: 4, PerAddress: limit, Local: 0}),
				Config: &http.Server{
					ConnContext: ConnContext,
					Handler:     Handler(handler, func(r *http.Request) string { return r.URL.Query().Get("token") }),
				},
			}
			server.Start()
			defer server.Close()
			release := sync.OnceFunc(func() { close(finish) })
			defer release()

			served := func() {
				select {
				case <-arrived:
				case <-time.After(time.Minute):
					require.Fail(t, "the request was rejected")
				}
			}

			send := func(line string) net.Conn {
				c, err := net.Dial("tcp", l.Addr().String())
				require.NoError(t, err)
				t.Cleanup(func() { _ = c.Close() })
				_, err = io.WriteString(c, line+" HTTP/1.1\r\nHost: x\r\n\r\n")
				require.NoError(t, err)
				served()
				return c
			}

			honestTail, write := send("GET /wait?token=ada"), send("POST /wait?token=eve")
			holdConnections(t, from, attack+" HTTP/1.1\r\nHost: x\r\n\r\n", served)

			require.Equal(t, 200, readStatus(t, send("POST /?token=shop")))
			require.Eventually(t, func() bool { return waiting.Load() <= limit }, time.Minute, time.Millisecond)

			release()
			require.Equal(t, 200, readStatus(t, honestTail), "a client with few connections keeps them")
			require.Equal(t, 200, readStatus(t, write), "a write is never interrupted")
		})
	}
}

// A pipelined request is paid for, although it has a credential. Its price therefore shows as a wait once the budget is
// used up. A client that waits for each response pays nothing.
func TestPipelinedRequestsTakeTurns(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		const request, requests = "GET / HTTP/1.1\r\nHost: x\r\n\r\n", 1000
		serve := func() (net.Conn, *bufio.Reader, *Listener) {
			l := bubble.Listen(t, "127.0.0.1:0")
			limited := Limit(l, Limits{10, 0, 10, 0})
			limited.unauthenticatedCPU = unauthenticated.NewBudget(1)
			server := &httptest.Server{
				Listener: limited,
				Config: &http.Server{
					ConnContext: ConnContext,
					Handler: Handler(http.HandlerFunc(func(_ http.ResponseWriter, r *http.Request) { unauthenticated.MarkAuthenticated(r.Context()) }),
						func(*http.Request) string { return "ada" }),
				},
			}
			server.Start()
			t.Cleanup(server.Close)
			c := bubble.Dial(t, l.Addr().String())
			return c, bufio.NewReader(c), limited
		}
		exchange := func(c net.Conn, responses *bufio.Reader, n int) {
			_, err := io.WriteString(c, strings.Repeat(request, n))
			require.NoError(t, err)
			for range n {
				response, err := http.ReadResponse(responses, nil)
				require.NoError(t, err)
				require.Equal(t, 200, response.StatusCode)
			}
		}

		c, responses, l := serve()
		exchange(c, responses, 1)
		first := l.unauthenticatedCPU.Waited()
		for range 100 {
			exchange(c, responses, 1)
		}
		require.Equal(t, first, l.unauthenticatedCPU.Waited(), "no request took a turn")

		// These cost 100 ms. An eighth of a core earns that in 800 ms, of which 500 ms were saved up.
		began := time.Now()
		exchange(c, responses, requests)
		require.Greater(t, time.Since(began), 250*time.Millisecond)
		require.Greater(t, l.unauthenticatedCPU.Waited(), first)
	})
}
