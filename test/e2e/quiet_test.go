package e2e

import (
	"fmt"
	"maps"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"penstock/internal/testkit/systems"
	"penstock/internal/testkit/wait"
)

// logOf returns, for each node, values that change with any write to its log.
func (g *group) logOf() map[string]float64 {
	out := map[string]float64{}
	for _, p := range g.nodes {
		for _, name := range []string{
			"penstock_cluster_commit_index", "penstock_wal_appended_bytes_total", "penstock_wal_fsync_seconds_count", "penstock_wal_retained_bytes", "penstock_wal_segments",
		} {
			out[p.ID+" "+name] = p.metric(name)
		}
	}
	return out
}

// awaitQuiet waits until the log has not moved for a second.
func (g *group) awaitQuiet() map[string]float64 {
	g.t.Helper()
	before := g.logOf()
	wait.For(g.t, "a quiet log", func() error {
		time.Sleep(time.Second)
		now := g.logOf()
		defer func() { before = now }()
		if !maps.Equal(before, now) {
			return fmt.Errorf("%v", now)
		}
		return nil
	})
	return before
}

// Polls of an idle cluster, requests for missing things and changes without effect write nothing to any log.
// Without a majority they are rejected like a write, and the response to a read names the remedy.
func TestReadsAndNoOpChangesWriteNothingToTheLog(t *testing.T) {
	systems.Only(t)
	b := bury(t, 1)
	spec := string(channelSpec("orders", "", webhookEmitter("billing", b.web+"/hook/it", `"dead_letter":{"max_retries":0}`)))

	reads := []string{
		"/v1/channels/orders/ledger", "/v1/channels/orders/offsets", "/v1/dlq", "/v1/dlq/" + b.ids[0], "/v1/audit", "/v1/events/d-0", "/v1/channels/nobody",
	}

	leader := b.leader().ID
	acts := []struct {
		method, path, body string
		status             int
	}{
		{"PUT", "/v1/channels/orders", spec, 200},
		{"DELETE", "/v1/channels/nobody", "", 404},
		{"POST", "/v1/channels/nobody/events", `{"n":1}`, 404},
		{"POST", "/v1/emitters/orders/billing/resume", "", 200},
		{"POST", "/v1/dlq/replay", `{"ids":["00000000000000000000000000000000"]}`, 200},
		{"POST", "/v1/dlq/discard", `{"ids":["00000000000000000000000000000000"],"reason":"r"}`, 200},
		{"POST", "/v1/cluster/transfer", `{"to":"` + leader + `"}`, 200},
		{"POST", "/v1/cluster/members", `{"id":"n2","suffrage":"voter"}`, 200},
		{"POST", "/v1/cluster/members", `{"id":"n9","suffrage":"voter"}`, 503},
		{"DELETE", "/v1/cluster/members/n9", "", 404},
	}

	t.Run("with a majority", func(t *testing.T) {
		before := b.awaitQuiet()
		var wg sync.WaitGroup
		for _, p := range b.nodes {
			for range 2 {
				wg.Go(func() {
					for range 50 {
						for _, path := range reads {
							if status, response := p.do("GET", path, "", nil); status != 200 && status != 404 {
								t.Errorf("GET %s: %d %s", path, status, response)
							}
						}
					}
					for _, a := range acts {
						if status, response := p.do(a.method, a.path, "application/json", []byte(a.body)); status != a.status {
							t.Errorf("%s %s: %d %s", a.method, a.path, status, response)
						}
					}
				})
			}
		}
		wg.Wait()
		require.Equal(t, before, b.logOf())
	})

	t.Run("polling the ledger", func(t *testing.T) {
		before, polls := b.awaitQuiet(), scale(t, 10_000, 300)
		const pollers = 10
		var wg sync.WaitGroup
		for range pollers {
			wg.Go(func() {
				for i := range polls / pollers {
					if status, response := b.nodes[i%len(b.nodes)].do("GET", "/v1/channels/orders/ledger", "", nil); status != 200 {
						t.Errorf("GET the ledger: %d %s", status, response)
						return
					}
				}
			})
		}
		wg.Wait()
		require.Equal(t, before, b.logOf())
	})

	t.Run("without a majority", func(t *testing.T) {
		for _, p := range b.nodes[1:] {
			p.Kill()
		}

		wait.For(t, "a node without a leader", func() error {
			s, err := b.nodes[0].Client().Cluster(t.Context())
			if err == nil && s.Leader != "" {
				err = fmt.Errorf("%s leads", s.Leader)
			}
			return err
		})

		var wg sync.WaitGroup
		ask := func(method, path, body, says string) {
			wg.Go(func() {
				status, response := b.nodes[0].do(method, path, "application/json", []byte(body))
				if status != 503 {
					t.Errorf("%s %s: %d %s", method, path, status, response)
				}
				if method == "GET" {
					if status, response := b.nodes[0].do(method, path+"?stale=1", "", nil); status == 503 {
						t.Errorf("%s %s?stale=1: %s", method, path, response)
					}
				}
				if !strings.Contains(response, says) {
					t.Errorf("%s %s does not say %q: %s", method, path, says, response)
				}
			})
		}

		for _, path := range reads {
			ask("GET", path, "", "?stale=1")
		}
		for _, a := range acts {
			ask(a.method, a.path, a.body, "")
		}
		ask("PUT", "/v1/channels/new", `{"semantics":"at-least-once","order":"none"}`, "")
		ask("PUT", "/v1/channels/new?dry_run=1", `{"semantics":"at-least-once","order":"none"}`, "")
		ask("POST", "/v1/channels/orders/events", `{"n":1}`, "")
		ask("POST", "/v1/emitters/orders/billing/pause", "", "")
		ask("POST", "/v1/dlq/replay", `{"ids":["`+b.ids[0]+`"],"dry_run":true}`, "")
		ask("POST", "/v1/dlq/replay", `{"ids":["`+b.ids[0]+`"]}`, "")
		ask("POST", "/v1/dlq/discard", `{"ids":["`+b.ids[0]+`"],"reason":"r"}`, "")
		ask("POST", "/v1/cluster/transfer", `{}`, "")
		ask("DELETE", "/v1/cluster/members/n3", "", "")
		wg.Wait()

		_, errs := runPenstock(t, 1, "", "--addr", b.nodes[0].HTTP, "ledger", "orders")
		require.Contains(t, errs, "--stale")
		out, _ := runPenstock(t, 0, "", "--addr", b.nodes[0].HTTP, "ledger", "orders", "--stale")
		require.Contains(t, out, "billing")
	})
}
