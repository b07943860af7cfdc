package node

import (
	"fmt"
	"net/http"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"penstock/internal/testkit/bubble"
)

// A receiver may close an idle connection just as a request is sent on it, which would lose an at-most-once event.
func TestAnAtMostOnceEmitterReusesOnlyAConnectionThatWasJustInUse(t *testing.T) {
	for _, test := range []struct {
		semantics   string
		pause       time.Duration
		connections int
	}{
		{"at-most-once", 10 * time.Millisecond, 1},
		{"at-most-once", 100 * time.Millisecond, 4},
		{"at-least-once", 100 * time.Millisecond, 1},
	} {
		bubble.Run(t, fmt.Sprint(test.semantics, " ", test.pause), func(t *testing.T) {
			var mu sync.Mutex
			connections := map[string]bool{}
			arrived := make(chan struct{}, 1)
			receiver := bubble.Server(t, http.HandlerFunc(func(_ http.ResponseWriter, r *http.Request) {
				mu.Lock()
				defer mu.Unlock()
				connections[r.RemoteAddr] = true
				arrived <- struct{}{}
			}))

			r := start(t, single(t))
			channel := fmt.Sprintf(`{"semantics":%q,"order":"none","emitters":[{"name":"w","kind":"webhook","webhook":{"url":%q}}]}`,
				test.semantics, receiver.URL)
			code, body := r.request("PUT", "/v1/channels/c", "application/json", strings.NewReader(channel))
			require.Less(t, code, 300, body)

			for range 4 {
				code, body = r.request("POST", "/v1/channels/c/events", "application/json", strings.NewReader("1"))
				require.Equal(t, http.StatusOK, code, body)
				<-arrived
				time.Sleep(test.pause)
			}

			r.stop()
			require.NoError(t, r.wait())
			require.Len(t, connections, test.connections)
		})
	}
}
