package e2e

import (
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"os"
	"regexp"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"penstock/client"
	"penstock/client/apitype"
	"penstock/internal/testkit/systems"
	"penstock/internal/testkit/wait"
)

// batchRecorder is a destination that remembers the batch id of every event id.
type batchRecorder struct {
	mu                  sync.Mutex
	status              int
	window              string
	batchOf             map[string]string
	duplicates, changed int
	// From stallAt events on, it records requests but does not respond to them, so the next owner must redeliver them.
	stallAt int
}

func (d *batchRecorder) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	events := []struct{ ID string }{{r.Header.Get("ce-id")}}
	body, err := io.ReadAll(r.Body)
	if err != nil || (events[0].ID == "" && json.Unmarshal(body, &events) != nil) {
		w.WriteHeader(http.StatusBadGateway)
		return
	}
	batch := r.Header.Get("Penstock-Compaction-Id")
	d.mu.Lock()
	for _, e := range events {
		if before, seen := d.batchOf[e.ID]; seen && before == batch {
			d.duplicates++
		} else if seen {
			d.changed++
		}
		d.batchOf[e.ID] = batch
	}
	d.window = r.Header.Get("Penstock-Retry-Window")
	status, stall := d.status, d.stallAt > 0 && len(d.batchOf) >= d.stallAt
	d.mu.Unlock()
	if stall {
		<-r.Context().Done()
	}
	w.WriteHeader(status)
}

func (d *batchRecorder) locked(do func()) {
	d.mu.Lock()
	defer d.mu.Unlock()
	do()
}

// finishedEvents sends n events, a multiple of 1000, to a destination that responds with status. The destination then
// forgets them and returns 200.
func finishedEvents(g *group, n, status int) *batchRecorder {
	t, c := g.t, g.client()
	dest := &batchRecorder{status: status, batchOf: map[string]string{}}
	web := httptest.NewServer(dest)
	t.Cleanup(web.Close)
	t.Cleanup(web.CloseClientConnections)
	emitter := webhookEmitter("w", web.URL, `"batch":{"events":100,"linger":"10ms"},"dead_letter":{"max_retries":0},"retry":{"ttl":"1h"}`)
	_, err := c.PutChannel(t.Context(), "orders", channelSpec("orders", "", emitter), client.PutOptions{})
	require.NoError(t, err)
	for first := 0; first < n; first += 1000 {
		sendByID(t, c, "orders", batch("k", first, 1000))
	}
	wait.Within(t, 5*time.Minute, "the first attempts", func() error {
		if l, err := c.Ledger(t.Context(), "orders"); err != nil || l.Emitters[0].Pending > 0 {
			return fmt.Errorf("%+v, %v", l, err)
		}
		return nil
	})
	dest.locked(func() { dest.status, dest.batchOf, dest.duplicates = http.StatusOK, map[string]string{}, 0 })
	return dest
}

func TestReplayJobsFromTheCommandLine(t *testing.T) {
	t.Parallel()
	g := startGroup(t, options{Size: 1, Single: true})
	dest := finishedEvents(g, 1000, http.StatusGone)

	out, _ := g.run(0, "", "dlq", "replay", "orders/w", "--error", "4xx", "--since", "2h", "--wait", "--yes")
	require.Regexp(t, `1000 +1000 +0 +0 +0 +0 +0`, out)

	out, warnings := g.run(0, "", "replay", "orders/w", "--since", "2h", "--dry-run")
	require.Regexp(t, `1000 +10 +0 +0 +0`, out)
	require.Contains(t, warnings, "--new-ids")

	g.run(0, "", "replay", "orders/w", "--since", "2h", "--new-ids", "--wait", "--yes")
	out, _ = g.run(0, "", "job", "list")
	require.Regexp(t, `(?s)delivered +done.*dead_letters +done`, out)

	out, _ = g.run(0, "", "channel", "show", "orders")
	require.Contains(t, out, "w must remember ids for at least 1h5m15s")

	const windowSeconds = "3915" // 1h5m15s
	dest.locked(func() {
		require.Equal(t, 2000, len(dest.batchOf))
		require.Equal(t, windowSeconds, dest.window)
	})
}

// With PENSTOCK_FULL=1, each job has a million events.
func TestReplayJobSurvivesTheDeathOfOwnerAndLeader(t *testing.T) {
	systems.Only(t)
	n := 30_000
	if os.Getenv("PENSTOCK_FULL") == "1" {
		n = 1_000_000
	}
	t.Run(apitype.JobDelivered, func(t *testing.T) { replayThroughKills(t, apitype.JobDelivered, n, http.StatusOK) })
	t.Run(apitype.JobDeadLetters, func(t *testing.T) { replayThroughKills(t, apitype.JobDeadLetters, n, http.StatusGone) })
}

func replayThroughKills(t *testing.T, kind string, n, status int) {
	g := startGroup(t, options{Env: []string{"PENSTOCK_DEAD_LETTER_MAX_BYTES=4GiB", "PENSTOCK_DEAD_LETTER_MAX_FILES=10000", "PENSTOCK_DEAD_LETTER_MAX_OPEN=2000000"}})
	c, dest := g.client(), finishedEvents(g, n, status)
	dest.locked(func() { dest.stallAt = n / 3 })
	began := time.Now()
	job, err := c.StartJob(t.Context(), apitype.JobRequest{Kind: kind, FromIndex: 1, Selector: apitype.Selector{Channel: "orders", Emitter: "w"}})
	require.NoError(t, err)
	follow := func(arrived, delivered int) {
		wait.Within(t, 3*time.Minute, "the job's progress", func() error {
			now, err := c.Job(t.Context(), job.ID)
			if err != nil {
				return err
			}
			require.GreaterOrEqual(t, now.Delivered, job.Delivered, "progress went back")
			job = now
			dest.locked(func() {
				require.LessOrEqual(t, int(job.Delivered), len(dest.batchOf))
				if len(dest.batchOf) < arrived || int(job.Delivered) < delivered {
					err = fmt.Errorf("%d arrived: %+v", len(dest.batchOf), job)
				}
			})
			return err
		})
	}
	owner := func() *process {
		owners, err := ownersOf(g, "orders")
		require.NoError(t, err)
		return g.byID(owners[0])
	}

	follow(n/3, 1)
	first := owner()
	first.Kill() // it stays down, so another node must take over
	dest.locked(func() { dest.stallAt = 2 * n / 3 })
	follow(2*n/3, n/3)
	both := slices.Compact([]*process{g.leader(), owner()})
	for _, p := range both {
		p.Kill()
	}
	dest.locked(func() { dest.stallAt = 0 })
	for _, p := range append(both, first) {
		p.Start()
	}
	follow(n, n)

	dest.locked(func() {
		t.Logf("%d events in %s, %d redelivered", n, time.Since(began).Round(time.Second), dest.duplicates)
		require.Equal(t, n, len(dest.batchOf))
		for i := range n {
			require.NotEmpty(t, dest.batchOf[fmt.Sprint("k-", i)], "event %d", i)
		}
		require.Positive(t, dest.duplicates)
		require.Zero(t, dest.changed, "duplicates with another batch id")
	})
	g.run(0, "", "job", "show", job.ID, "--wait")
	require.EqualValues(t, n, waitDelivered(t, c, "orders").Emitters[0].Delivered)
}

// startWithRateLimit starts a node with the webhook emitter orders/w. While limited is set, every request gets a 429.
func startWithRateLimit(t *testing.T) (g *group, limited *atomic.Bool) {
	g, limited = startGroup(t, options{Size: 1, Single: true}), new(atomic.Bool)
	web := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		if limited.Swap(false) {
			w.Header().Set("Retry-After", "300")
			w.WriteHeader(http.StatusTooManyRequests)
		}
	}))
	t.Cleanup(web.Close)
	emitter := webhookEmitter("w", web.URL, `"retry":{"ttl":"1h"}`)
	_, err := g.client().PutChannel(t.Context(), "orders", channelSpec("orders", "", emitter), client.PutOptions{})
	require.NoError(t, err)
	return g, limited
}

func TestJobLeavesARateLimitedKeyAlone(t *testing.T) {
	systems.Only(t)
	t.Parallel()
	g, limited := startWithRateLimit(t)
	send := func(id, key string) {
		event := fmt.Sprintf(`[{"specversion":"1.0","source":"s","type":"t","id":%q,"subject":%q}]`, id, key)
		sendByID(t, g.client(), "orders", []byte(event))
	}

	send("first", "free")
	send("second", "held")
	g.awaitOutput(`"delivered": *2`, "ledger", "orders", "-o", "json")

	limited.Store(true)
	send("third", "held")
	g.awaitOutput("Too Many Requests", "explain", "third")

	g.run(0, "", "replay", "orders/w", "--since", "1h", "--yes")
	g.awaitOutput(`"delivered": *[12]`, "job", "list", "-o", "json")
	time.Sleep(time.Second)
	out, _ := g.run(0, "", "job", "list", "-o", "json")
	require.Regexp(t, `"delivered": *1`, out, "the second event waits for its key")
	require.Regexp(t, `"pending": *1`, out, "the third is counted as too early meanwhile")
}

func TestJobShowsWhyItWaits(t *testing.T) {
	systems.Only(t)
	t.Parallel()
	g, limited := startWithRateLimit(t)
	sendByID(t, g.client(), "orders", batch("e", 0, 1))
	waitDelivered(t, g.client(), "orders")
	limited.Store(true)
	g.run(0, "", "replay", "orders/w", "--since", "1h", "--yes")
	id := g.awaitOutput(`"id": *"(\w+)"`, "job", "list", "-o", "json")[1]
	g.awaitOutput("waiting for another .+, because the destination has rate-limited a replay", "job", "show", id)
}

// awaitOutput reruns a command until its output matches, and returns the submatches.
func (g *group) awaitOutput(pattern string, args ...string) (match []string) {
	wait.For(g.t, pattern, func() error {
		out, _ := g.run(0, "", args...)
		if match = regexp.MustCompile(pattern).FindStringSubmatch(out); match == nil {
			return errors.New(out)
		}
		return nil
	})
	return match
}
