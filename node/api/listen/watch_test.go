package listen

import (
	"bufio"
	"context"
	"fmt"
	"io"
	"net"
	"net/http"
	"strings"
	"sync"
	"testing"
	"testing/synctest"

	"github.com/stretchr/testify/require"
)

// oneConn is a listener that accepts a single connection.
type oneConn struct {
	conns chan net.Conn
	once  sync.Once
}

func (l *oneConn) Addr() net.Addr { return &net.TCPAddr{} }

func (l *oneConn) Close() error {
	l.once.Do(func() { close(l.conns) })
	return nil
}

func (l *oneConn) Accept() (net.Conn, error) {
	if c, ok := <-l.conns; ok {
		return c, nil
	}
	return nil, net.ErrClosed
}

// dialInMemory serves one connection, and returns its client's end.
func dialInMemory(t *testing.T, handler http.HandlerFunc) net.Conn {
	client, served := net.Pipe()
	l := &oneConn{conns: make(chan net.Conn, 1)}
	l.conns <- served

	server := &http.Server{Handler: handler, ConnContext: ConnContext}
	go Serve(server, l)
	t.Cleanup(func() { _ = server.Close() })
	return client
}

func post(path, body string) string {
	return fmt.Sprintf("POST %s HTTP/1.1\r\nHost: node\r\nContent-Length: %d\r\n\r\n%s", path, len(body), body)
}

// This pins what skipWatching assumes of net/http. If a new release of Go fails it, the saving is gone.
func TestOnlyARequestThatPostsEventsGoesUnwatched(t *testing.T) {
	const ingest = "/v1/channels/orders/events"
	for path, watched := range map[string]bool{ingest: false, "/v1/channels/orders/preview": true} {
		synctest.Test(t, func(t *testing.T) {
			contexts, respond := make(chan context.Context, 1), make(chan struct{}, 1)
			client := dialInMemory(t, func(_ http.ResponseWriter, r *http.Request) {
				_, _ = io.Copy(io.Discard, r.Body)
				contexts <- r.Context()
				<-respond
			})

			// An earlier request on the connection must make no difference.
			respond <- struct{}{}
			_, err := io.WriteString(client, post(ingest, "{}"))
			require.NoError(t, err)
			_, err = http.ReadResponse(bufio.NewReader(client), nil)
			require.NoError(t, err)
			<-contexts

			_, err = io.WriteString(client, post(path, "{}"))
			require.NoError(t, err)
			ctx := <-contexts
			require.NoError(t, client.Close())
			synctest.Wait()

			require.Equal(t, watched, ctx.Err() != nil, path)
			close(respond)
		})
	}
}

func TestUnwatchedBodiesArriveWholeHoweverTheyAreCutAndRead(t *testing.T) {
	const bufferBytes = 4096 // of net/http
	bodies := []string{"1", "22", strings.Repeat("3", bufferBytes+1), "4"}

	for _, piece := range []int{1, bufferBytes, 1 << 20} {
		synctest.Test(t, func(t *testing.T) {
			client := dialInMemory(t, func(w http.ResponseWriter, r *http.Request) {
				var body []byte
				for b := make([]byte, 1); ; {
					n, err := r.Body.Read(b)
					body = append(body, b[:n]...)
					if err != nil {
						break
					}
				}
				_, _ = w.Write(body)
			})

			// The requests are pipelined.
			var requests string
			for _, body := range bodies {
				requests += post("/v1/channels/orders/events", body)
			}
			go func() {
				for ; requests != ""; requests = requests[min(piece, len(requests)):] {
					_, _ = io.WriteString(client, requests[:min(piece, len(requests))])
				}
			}()

			responses := bufio.NewReader(client)
			for _, want := range bodies {
				response, err := http.ReadResponse(responses, nil)
				require.NoError(t, err)
				got, err := io.ReadAll(response.Body)
				require.NoError(t, err)
				require.Equal(t, want, string(got))
			}
		})
	}
}
