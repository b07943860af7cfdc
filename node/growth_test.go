package node

import (
	"fmt"
	"io"
	"net/http"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"penstock/internal/testkit/bubble"
	"penstock/internal/testkit/systems"
)

// Events that arrive one at a time take one block of the log each. When only their payload was counted, the log
// grew to 64 times cluster.snapshot_bytes before its first truncation.
func TestSmallEventsKeepTheLogWithinItsBound(t *testing.T) {
	systems.Only(t)
	bubble.Test(t, func(t *testing.T) {
		cfg := single(t)
		cfg.Cluster.SnapshotBytes = 1 << 20
		r := start(t, cfg)
		code, body := r.request("PUT", "/v1/channels/orders", "application/json", strings.NewReader(
			`{"semantics":"at-least-once","order":"none","retention":{"keep":"0s"},"emitters":[{"name":"out","kind":"stdout"}]}`))
		require.Equal(t, 201, code, body)

		client, most := &http.Client{Transport: bubble.Transport(t)}, 0.0
		event := `"` + strings.Repeat("x", 98) + `"`
		began := time.Now()
		for i := range 10_000 {
			// The emitter may need 200 ms to get an owner. Until then, a very fast disk could fill any bound.
			time.Sleep(time.Until(began.Add(time.Duration(min(i, 500)) * 500 * time.Microsecond)))
			resp, err := client.Post("http://"+cfg.Node.HTTP+"/v1/channels/orders/events", "application/x-ndjson", strings.NewReader(event))
			require.NoError(t, err)
			_, err = io.Copy(io.Discard, resp.Body)
			require.NoError(t, err)
			require.NoError(t, resp.Body.Close())
			require.Equal(t, 200, resp.StatusCode)
			if i%50 == 0 {
				most = max(most, r.metric("penstock_wal_retained_bytes"))
			}
		}

		require.Greater(t, r.metric("penstock_wal_appended_bytes_total"), 40e6, "without a bound the log would be this large")
		t.Logf("the log held at most %.1f MiB", most/(1<<20))
		require.Less(t, most, float64(8<<20))

		r.stop()
		require.NoError(t, r.wait())
	})
}

// metric is the value of a series without labels.
func (r *running) metric(name string) (value float64) {
	r.t.Helper()
	_, body := r.request("GET", "/metrics", "", nil)
	for line := range strings.Lines(body) {
		if rest, ok := strings.CutPrefix(line, name+" "); ok {
			_, err := fmt.Sscan(rest, &value)
			require.NoError(r.t, err)
			return value
		}
	}
	require.Fail(r.t, "no metric "+name)
	return 0
}
