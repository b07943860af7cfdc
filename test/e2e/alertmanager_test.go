package e2e

import (
	"encoding/json"
	"fmt"
	"net/http"
	"net/http/httptest"
	"os"
	"slices"
	"strings"
	"sync"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"penstock/internal/testkit/launch"
	"penstock/internal/testkit/systems"
	"penstock/internal/testkit/wait"
)

func TestAlertmanagerRoutePagesOnceForEachCause(t *testing.T) {
	systems.Only(t)
	t.Parallel()

	var mu sync.Mutex
	var notifications []string
	receiver := httptest.NewServer(http.HandlerFunc(func(_ http.ResponseWriter, r *http.Request) {
		var body struct{ GroupLabels map[string]string }
		assert.NoError(t, json.NewDecoder(r.Body).Decode(&body))

		mu.Lock()
		defer mu.Unlock()
		notifications = append(notifications, r.URL.Path+" "+body.GroupLabels["job"]+" "+body.GroupLabels["problem"])
	}))
	t.Cleanup(receiver.Close)
	received := func() []string {
		mu.Lock()
		defer mu.Unlock()
		return slices.Clone(notifications)
	}
	await := func(count int) {
		wait.For(t, "notifications", func() error {
			if got := received(); len(got) < count {
				return fmt.Errorf("got %v, want %d", got, count)
			}
			return nil
		})
	}

	shipped, err := os.ReadFile("../../deploy/prometheus/alertmanager.yml")
	require.NoError(t, err)
	config := strings.NewReplacer("https://oncall.example", receiver.URL, "group_wait: 30s", "group_wait: 1s").Replace(string(shipped))
	address := launch.FreeAddr(t)
	startTool(t, "alertmanager", "usr/bin/prometheus-alertmanager", config,
		"--config.file=config", "--storage.path=data", "--web.listen-address="+address, "--cluster.listen-address=")
	waitListening(t, address)

	fire := func(job, severity, problem, channel string) {
		alert := fmt.Sprintf(`[{"labels":{"alertname":"Finding","job":%q,"severity":%q,"problem":%q,"channel":%q}}]`, job, severity, problem, channel)
		req, err := http.NewRequest(http.MethodPost, "http://"+address+"/api/v2/alerts", strings.NewReader(alert))
		require.NoError(t, err)
		req.Header.Set("Content-Type", "application/json")
		status, response := roundTrip(t, req)
		require.Equal(t, http.StatusOK, status, response)
	}

	// One cluster loses a destination, and another its bucket.
	fire("east", "critical", "delivery", "first")
	fire("west", "critical", "bucket-silent", "")

	// A third one has a node that is cut off, which must not hide an outage of a destination.
	fire("north", "critical", "no-leader", "")
	await(3)
	fire("north", "critical", "node", "")
	fire("north", "critical", "delivery", "first")
	await(4)

	// The other channels become late only after those pages. The warning comes last, and marks the end.
	for i := range 49 {
		fire("east", "critical", "delivery", fmt.Sprint(i))
		fire("west", "critical", "delivery", fmt.Sprint(i))
	}
	fire("east", "warning", "no-backup", "")
	await(5)

	require.ElementsMatch(t, []string{
		"/pager east delivery", "/tickets east no-backup",
		"/pager west bucket-silent",
		"/pager north no-leader", "/pager north delivery",
	}, received())
}
