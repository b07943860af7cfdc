package api

import (
	"context"
	"io"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"penstock/internal/testkit/bubble"
	"penstock/node/access"
)

// A stream outlives the server's write timeout, but ends when the client loses its permission.
func TestStreamOutlastsTheWriteTimeout(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		s, tokens, _ := guarded(t)
		parts := make(chan string)
		s.stub("GET /v1/dlq/export", func(w http.ResponseWriter, r *http.Request) {
			for part := range parts {
				if _, err := io.WriteString(w, part); err != nil {
					panic(http.ErrAbortHandler)
				}
			}
		})
		server := bubble.UnstartedServer(t, s.api)
		server.Config.WriteTimeout = 200 * time.Millisecond
		server.Start()
		export := func() (*http.Response, error) {
			req, err := http.NewRequest("GET", server.URL+"/v1/dlq/export", nil)
			require.NoError(t, err)
			req.Header.Set("Authorization", "Bearer "+tokens["all"])
			return bubble.Client(t).Do(req)
		}
		part := string(make([]byte, 8<<10))
		go func() {
			defer close(parts)
			for range 6 {
				parts <- part
				time.Sleep(100 * time.Millisecond)
			}
		}()
		resp, err := export()
		require.NoError(t, err)
		b, err := io.ReadAll(resp.Body)
		require.NoError(t, err)
		require.Len(t, b, 6*len(part))
		require.NoError(t, resp.Body.Close())

		w := &streamWriter{ResponseWriter: httptest.NewRecorder(), rc: http.NewResponseController(httptest.NewRecorder()), still: func() error { return access.ErrUnknown }}
		_, err = w.Write([]byte("x"))
		require.ErrorIs(t, err, access.ErrUnknown)
	})
}

// The server's timeouts are fixed at startup, but a limit raised by a reload must still apply.
func TestRaisedTimeoutExtendsTheWriteDeadline(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		s := newSurface(t)
		s.Put(orders())
		s.BeforePropose = func(context.Context, []byte) error { time.Sleep(400 * time.Millisecond); return nil }
		server := bubble.UnstartedServer(t, s.api)
		server.Config.WriteTimeout = 200 * time.Millisecond
		server.Start()
		s.api.SetTimeout(s.api.timeout() + time.Second)
		resp, err := bubble.Client(t).Post(server.URL+ordersPath, "application/json", strings.NewReader("1"))
		responseOf(t, resp, err).ok(nil)
	})
}
