package node

import (
	"fmt"
	"net/http"
	"os"
	"path/filepath"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"penstock/client/apitype"
	"penstock/internal/testkit/bubble"
	"penstock/node/config"
)

func TestEmitterRetryAlwaysDropsTheToken(t *testing.T) {
	secrets := t.TempDir()
	secret := filepath.Join(secrets, "client")
	require.NoError(t, os.WriteFile(secret, []byte("a secret"), 0o600))

	withQueues(t, 1, func(t *testing.T, q queues) {
		var issued atomic.Int32
		var used atomic.Value
		server := bubble.UnstartedServer(t, http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			if r.URL.Path == "/token" {
				fmt.Fprintf(w, `{"access_token":"token-%d","expires_in":86400}`, issued.Add(1))
				return
			}
			used.Store(r.Header.Get("Authorization"))
		}))
		server.Start()

		// The transform puts a further wrapper around the sink.
		q.declare("", "", fmt.Sprintf(`{"name":"crm","kind":"webhook","transform":"data.n","webhook":{"url":%q,
			"oauth2":{"token_url":"%[1]s/token","client_id":"id","client_secret":"${file:%s}"}}}`, server.URL, secret))

		for n := 1; n <= 3; n++ {
			ask[map[string]any](q.nodes[0], "POST /v1/channels/c/events", `{"n":1}`)
			time.Sleep(time.Second)
			require.Equal(t, fmt.Sprint("Bearer token-", n), used.Load())

			ask[apitype.Retried](q.nodes[0], "POST /v1/emitters/c/crm/retry", `{"reason":"a new permission"}`)
		}
	}, func(c *config.Config) { c.Emitters.SecretDirs = []string{secrets} })
}
