package e2e

import (
	"bytes"
	"fmt"
	"net/http"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"penstock/client"
	"penstock/client/apitype"
	"penstock/internal/testkit/systems"
	"penstock/internal/testkit/wait"
)

// neighbours is a cluster with the channels evil and honest. An unknown dataschema is poison in both.
type neighbours struct {
	*group
	hook          *receiver
	sent, invalid int // by the honest producer
}

const (
	knownSchemas = `"schemas":{"urn:v:1":{}}`
	evilPath     = "/v1/channels/evil/events"
)

func startNeighbours(t *testing.T, opts options, evilEmitters ...string) *neighbours {
	n := &neighbours{group: startGroup(t, opts), hook: startReceiver(t)}
	for name, emitters := range map[string][]string{"evil": evilEmitters, "honest": {webhookEmitter("hook", n.hook.url(), "")}} {
		_, err := n.client().PutChannel(t.Context(), name, channelSpec(name, knownSchemas, emitters...), client.PutOptions{})
		require.NoError(t, err)
		waitOwned(t, n.client(), name)
	}
	return n
}

// nowhere returns emitters whose destination is down.
func nowhere(n int) (all []string) {
	for i := range n {
		all = append(all, webhookEmitter(fmt.Sprint("e", i), "http://127.0.0.1:1/", ""))
	}
	return all
}

// poisonBatch returns n events with an unknown dataschema, and with ids from first on.
func poisonBatch(first, n int) []byte {
	events := make([]string, n)
	for i := range events {
		events[i] = fmt.Sprintf(`{"specversion":"1.0","id":"p%d","source":"/e2e","type":"t","dataschema":"urn:v:2","data":1}`, first+i)
	}
	return []byte("[" + strings.Join(events, ",") + "]")
}

// honest sends one request of the honest channel, and requires that no limit rejects it.
func (n *neighbours) honest(body []byte) {
	for {
		status, response := n.nodes[n.sent%len(n.nodes)].post("/v1/channels/honest/events", batchType, body)
		if status != 503 && status != 504 { // an election on a busy machine; the ids stay the same
			require.Equal(n.t, 200, status, response)
			return
		}
		time.Sleep(100 * time.Millisecond)
	}
}

func (n *neighbours) valid(size int) {
	n.honest(noisyBatch(n.sent, 1, size))
	n.sent++
}

// attack sends evil's requests, with an honest one after each, until done returns true for a response.
func (n *neighbours) attack(what string, within time.Duration, body func(i int) []byte, done func(status int, response string) bool) {
	i := 0
	wait.Within(n.t, within, what, func() error {
		i++
		status, response := n.nodes[i%len(n.nodes)].post(evilPath, batchType, body(i))
		n.valid(16)
		if done(status, response) {
			return nil
		}
		return fmt.Errorf("request %d: %d %s", i, status, response)
	})
}

// unharmed requires that the honest channel can make a few dead letters, and that the events behind them arrive.
func (n *neighbours) unharmed() {
	for range 3 {
		n.honest(poisonBatch(n.invalid, 1))
		n.invalid++
		n.valid(16)
	}
	row := waitDelivered(n.t, n.client(), "honest").Emitters[0]
	require.EqualValues(n.t, n.invalid, row.Poison)
	require.Len(n.t, n.hook.takenIDs(n.t), n.sent)
}

func TestAHostileChannelFillsOnlyItsQuotaOfTheVolumes(t *testing.T) {
	systems.Only(t)
	t.Parallel()
	n := startNeighbours(t, options{Env: []string{"PENSTOCK_DEAD_LETTER_MAX_BYTES=1MiB"}}, nowhere(6)...)
	n.attack("every volume is full", wait.Limit, func(i int) []byte { return poisonBatch(500*i, 500) }, func(int, string) bool {
		return !slices.ContainsFunc(n.nodes, func(p *process) bool { return p.metric("penstock_dlq_full") == 0 })
	})
	n.unharmed()
}

// The full form reaches the default of dead_letter.max_open.
func TestAHostileChannelFillsOnlyItsQuotaOfTheMemory(t *testing.T) {
	systems.Only(t)
	t.Parallel()
	most := scale(t, 1_000_000, 8000)
	size := min(most/40, 10_000)
	n := startNeighbours(t, options{Env: []string{fmt.Sprint("PENSTOCK_DEAD_LETTER_MAX_OPEN=", most)}, Profiles: true}, nowhere(8)...)
	idle := n.nodes[0].memory()

	n.attack("poison is rejected", 15*time.Minute, func(i int) []byte { return poisonBatch(size*i, size) }, func(status int, response string) bool {
		return status == 429 && strings.Contains(response, "dead_letter.max_open") &&
			n.nodes[0].metric("penstock_fsm_poison_deliveries") > 0.8*float64(most)
	})

	status, response := n.nodes[0].post(evilPath, batchType, noisyBatch(0, 1, 16))
	require.Equal(t, 200, status, "a valid event: %s", response)
	n.unharmed()

	for _, p := range n.nodes {
		open := p.metric("penstock_fsm_poison_deliveries")
		used := p.memory()
		t.Logf("%s: %.0f dead letters, %d MiB, idle %d MiB", p.ID, open, used/mib, idle/mib)
		require.Less(t, open, 0.9*float64(most))
		require.Less(t, used, idle+int64(most)<<10+int64(scale(t, 256, 64))*mib, "1 KiB for each, and space for caches and garbage")
	}
}

// The backlog pins the oldest end of the log, so the honest channel's delivered events must be freed behind it.
func TestAHostileChannelFillsOnlyItsQuotaOfTheLog(t *testing.T) {
	systems.Only(t)
	t.Parallel()
	n := startNeighbours(t, options{SegmentBytes: "1MiB", SnapshotBytes: "1MiB", MaxBytes: "48MiB", TrailingEntries: 16}, nowhere(1)...)

	n.attack("the backlog is rejected", wait.Limit, func(i int) []byte { return noisyBatch(100*i, 100, 5000) }, func(status int, response string) bool {
		require.NotEqual(t, 507, status, response)
		return status == 429 && strings.Contains(response, "quota of the log")
	})

	held := func() float64 { return n.nodes[0].metric("penstock_retention_pinned_ratio") / 2 } // a quota is half of this log
	for range scale(t, 20, 1) {
		for held() < 0.69 { // a pass begins at 11/16 in so small a log
			n.valid(128 << 10)
		}
		wait.For(t, "the delivered events behind the backlog are freed", func() error {
			n.valid(16)
			if ratio := held(); ratio > 0.68 {
				time.Sleep(100 * time.Millisecond) // a small log is freed slowly, and each request takes 8 KiB of it
				return fmt.Errorf("%.2f of the log is held", ratio)
			}
			return nil
		})
	}

	n.unharmed()
}

func TestOperatorsFillOnlyTheirQuotaOfTheAuditTrail(t *testing.T) {
	systems.Only(t)
	systems.OnlyInAll(t)
	t.Parallel()
	g, k := startGuarded(t, options{}, map[string][]string{
		"eve": {"operator"}, "mallory": {"operator"}, "ada": {"operator"}, "admin": {"admin"}, "root": oneOfEach["root"],
	})

	putOrders(t, g.client(), knownSchemas, nowhere(1)...)
	waitOwned(t, g.client(), "orders")
	status, response := g.nodes[0].post("/v1/channels/orders/events", batchType, poisonBatch(0, 1))
	require.Equal(t, 200, status, response)
	waitRow(t, g.client(), "e0", func(r apitype.LedgerRow) bool { return r.Poison == 1 })
	_, response = g.leader().do("GET", "/v1/dlq", "", nil)
	id := regexp.MustCompile(`"id": ?("[0-9a-f]{32}")`).FindStringSubmatch(response)[1]

	as := func(name, method, path string, body []byte) (int, string) {
		req, err := http.NewRequest(method, "http://"+g.nodes[0].HTTP+path, bytes.NewReader(body))
		require.NoError(t, err)
		req.Header.Set("Authorization", "Bearer "+k.tokens[name])
		req.Header.Set("Content-Type", "application/json")
		return roundTrip(t, req)
	}

	// The replay fails because nothing listens at the destination, but leaves a record with all its ids.
	replay := fmt.Appendf(nil, `{"reason":%q,"force":true,"ids":[%s%s]}`, strings.Repeat("x", 1000), id, strings.Repeat(`,"`+strings.Repeat("f", 64)+`"`, 49))
	for _, name := range []string{"eve", "mallory"} {
		for status = 0; status != 429; {
			status, response = as(name, "POST", "/v1/dlq/replay", replay)
			require.True(t, status == 429 || strings.Contains(response, `"intent"`), "%d left no record: %s", status, response)
		}
		require.Contains(t, response, "the account of "+name+" has reached its quota of the audit trail")
	}

	status, response = as("ada", "POST", "/v1/emitters/orders/e0/pause", []byte(`{}`))
	require.Equal(t, 200, status, response)
	for i := range 50 {
		status, response = as("admin", "PUT", fmt.Sprint("/v1/channels/c", i), channelSpec(fmt.Sprint("c", i), ""))
		require.Less(t, status, 300, response)
	}
}
