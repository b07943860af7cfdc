package node

import (
	"context"
	"crypto/rand"
	"encoding/json"
	"fmt"
	"io"
	"net"
	"net/http"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"penstock/client/apitype"
	"penstock/internal/spec"
	"penstock/internal/testkit/bubble"
	"penstock/internal/testkit/simnet"
	"penstock/internal/testkit/sqsclient"
	"penstock/internal/testkit/systems"
	"penstock/node/config"
)

const shortMaxAge = 2 * time.Minute

// quietCluster is a pilot without traffic of its own.
type quietCluster struct {
	*pilot
	running  int // the nodes before this one are started
	store    *memoryBucket
	up       atomic.Bool // the destination /down accepts
	received marks       // by /down; guarded by mu
}

// withQuietCluster configures size nodes, and starts all but the spare ones.
func withQuietCluster(t *testing.T, size, spare int, tune func(*config.Config), test func(t *testing.T, c *quietCluster)) {
	if systems.Race() && size > 1 { // it would take minutes; the tests of one node look for races
		systems.RunsWith(t, "test or test-systems")
	}
	bubble.Test(t, func(t *testing.T) {
		time.Sleep(time.Until(time.Date(2030, 1, 1, 0, 0, 0, 0, time.UTC)))
		c := &quietCluster{
			pilot:    &pilot{t: t, net: simnet.New(1), dir: t.TempDir()},
			running:  size - spare,
			store:    newMemoryBucket(),
			received: marks{},
		}
		c.store.inject(func(_ context.Context, method string) error {
			if method == "PUT" {
				time.Sleep(5 * time.Millisecond)
			}
			return nil
		})
		c.logBucket = c.store
		outside := c.net.Start(loopback)
		defer outside.Kill()
		// A node would close an idle connection at the very moment at which a test wakes up.
		c.client = &http.Client{Transport: &http.Transport{DialContext: outside.DialContext, DisableKeepAlives: true}, Timeout: 30 * time.Second}
		listener, err := outside.Listen(net.ListenConfig{}, "127.0.0.1:8080")
		require.NoError(t, err)
		destination := &http.Server{Handler: c}
		go func() { _ = destination.Serve(listener) }()
		defer destination.Close()
		c.configureNodes(size, func(cfg *config.Config) {
			cfg.WAL.MaxAge, cfg.WAL.MaxBytes = spec.Duration(shortMaxAge), 64<<20
			tune(cfg)
		})
		defer func() {
			for _, n := range slices.Backward(c.nodes) {
				n.stop()
			}
		}()
		for i := range c.running {
			c.startNode(i)
			time.Sleep(time.Second) // with a bucket, the first one becomes the active node
		}
		c.awaitReady(0)
		test(t, c)
	})
}

// ServeHTTP is the destination.
func (c *quietCluster) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	body, _ := io.ReadAll(r.Body)
	switch {
	case r.URL.Path == "/rejects":
		w.WriteHeader(http.StatusBadRequest)
		_, _ = w.Write(markPattern.Find(body))
	case r.URL.Path == "/down" && !c.up.Load():
		w.WriteHeader(http.StatusServiceUnavailable)
	case r.URL.Path == "/down":
		c.mu.Lock()
		defer c.mu.Unlock()
		c.received.search("/down", body)
	}
}

func (c *quietCluster) declare(name, keep, emitter string) string {
	return c.must("PUT /v1/channels/"+name, fmt.Sprintf(`{"semantics":"at-least-once","order":"none","retention":{"keep":%q},"emitters":[{"name":%q,%s}]}`, keep, name, emitter))
}

func webhookTo(path string) string {
	return `"kind":"webhook","webhook":{"url":"http://127.0.0.1:8080` + path + `"}`
}

// send sends one request, and returns the position of its first event.
func (c *quietCluster) send(channel string, events ...string) string {
	code, text := c.call(context.Background(), "POST /v1/channels/"+channel+"/events", shopToken, "["+strings.Join(events, ",")+"]",
		"Content-Type", "application/cloudevents-batch+json")
	require.Equal(c.t, http.StatusOK, code, text)
	var result struct{ Index uint64 }
	require.NoError(c.t, json.Unmarshal([]byte(text), &result))
	return fmt.Sprint(result.Index, ".0")
}

// acknowledge receives from the queue jobs until it has the marked message, and deletes only that one.
func (c *quietCluster) acknowledge(name string) {
	q := c.queue(0, "jobs")
	for range 10 {
		out, err := q.Call(c.t.Context(), "ReceiveMessage", sqsclient.In{"MaxNumberOfMessages": 10, "WaitTimeSeconds": 5, "VisibilityTimeout": 5})
		require.NoError(c.t, err)
		for _, m := range out.Messages {
			if strings.Contains(m.Body, "MARK:"+name+":KRAM") {
				require.NoError(c.t, q.Delete(c.t.Context(), m))
				return
			}
		}
	}
	c.t.Fatalf("the queue does not deliver %s", name)
}

func (c *quietCluster) stored() marks {
	found := marks{}
	for _, n := range c.nodes {
		found.searchDirectory(n.cfg.Node.DataDir)
	}
	found.searchBucket(c.store)
	return found
}

func (c *quietCluster) backedUp() marks {
	found := marks{}
	found.search("a backup", []byte(c.must("POST /v1/cluster/backup", "")))
	return found
}

// metric returns the value of a node's series, or -1.
func (c *quietCluster) metric(node int, name string) float64 {
	_, text := c.callAt(context.Background(), node, "GET /metrics", sqsclient.Token, "")
	match := regexp.MustCompile(`(?m)^penstock_` + name + `(?:\{.*\})? (\S+)$`).FindStringSubmatch(text)
	if match == nil {
		return -1
	}
	value, err := strconv.ParseFloat(match[1], 64)
	require.NoError(c.t, err)
	return value
}

// sendMarks leaves three events that are needed, among others that are not. The pending ones are the oldest.
func (c *quietCluster) sendMarks() {
	c.declare("jobs", "0s", `"kind":"queue"`)
	c.declare("batch", "0s", webhookTo("/down")+`,"types":["wanted"],"batch":{"events":3,"linger":"1s"}`)
	c.declare("orders", "0s", webhookTo("/"))
	c.declare("rejected", "0s", webhookTo("/rejects"))
	c.declare("purged", "0s", `"kind":"queue"`)
	c.declare("deleted", "72h", `"kind":"queue"`)
	c.send("jobs", marked("acknowledged", "t"), marked("pending", "t"), marked("acknowledged-later", "t"))
	c.send("batch", marked("filtered-first", "other"), marked("pending-in-batch", "wanted"), marked("filtered-last", "other"))
	c.send("orders", marked("delivered", "t"))
	c.send("rejected", marked("dead", "t"))
	time.Sleep(time.Second)
	c.send("rejected", marked("discarded", "discarded"))
	c.send("purged", marked("purged", "t"))
	c.send("deleted", marked("deleted", "t"))
	time.Sleep(3 * time.Second)
}

func (c *quietCluster) releaseMarks() {
	c.acknowledge("acknowledged")
	require.Contains(c.t, c.must("POST /v1/dlq/discard/selected", `{"channel":"rejected","emitter":"rejected","type":"discarded","reason":"erasure"}`), `"discarded":1`)
	c.must("POST /v1/emitters/purged/purged/purge", `{"reason":"erasure"}`)
	c.must("DELETE /v1/channels/deleted?discard=1&reason=erasure", "")
	c.declare("deleted", "72h", `"kind":"queue"`)
}

var (
	neededMarks   = []string{"acknowledged-later", "dead", "pending", "pending-in-batch"}
	releasedMarks = []string{"acknowledged", "deleted", "delivered", "discarded", "filtered-first", "filtered-last", "purged"}
)

func logInBucket(c *config.Config) {
	c.WAL.Storage, c.WAL.S3.Bucket = config.StorageS3, "log"
	c.Cluster.Seeds, c.Cluster.GossipKeys = nil, nil
}

func TestErasureCoversTheDeadLettersOfAFormerActiveNode(t *testing.T) {
	t.Parallel()
	withQuietCluster(t, 2, 0, logInBucket, func(t *testing.T, c *quietCluster) {
		c.declare("rejected", "0s", webhookTo("/rejects"))
		c.send("rejected", marked("discarded", "t"))
		time.Sleep(5 * time.Second)
		c.nodes[0].stop()
		c.awaitReady(1)
		c.startNode(0)
		require.Contains(t, c.must("POST /v1/dlq/discard/selected", `{"channel":"rejected","emitter":"rejected","reason":"erasure"}`), `"discarded":1`)
		time.Sleep(shortMaxAge)
		require.Empty(t, c.stored())
	})
}

func TestErasureLeavesOnlyNeededPayloadsInTheFilesOfAQuietNode(t *testing.T) {
	t.Parallel()
	checkQuietErasure(t, 1, 0, func(*config.Config) {})
}

func TestErasureLeavesOnlyNeededPayloadsInTheFilesOfAQuietCluster(t *testing.T) {
	systems.Only(t)
	t.Parallel()
	t.Run("three nodes and a new one", func(t *testing.T) { checkQuietErasure(t, 4, 1, func(*config.Config) {}) })
	t.Run("a bucket with a standby", func(t *testing.T) { checkQuietErasure(t, 2, 0, logInBucket) })
}

func checkQuietErasure(t *testing.T, size, spare int, tune func(*config.Config)) {
	withQuietCluster(t, size, spare, tune, func(t *testing.T, c *quietCluster) {
		c.sendMarks()
		all := slices.Concat(neededMarks, releasedMarks)
		require.ElementsMatch(t, all, c.stored().names(), "the search finds them")
		require.ElementsMatch(t, all, c.backedUp().names())
		c.releaseMarks()
		require.Positive(t, c.metric(0, "retention_unerased_seconds"))

		time.Sleep(shortMaxAge)
		stored := c.stored()
		require.Equal(t, neededMarks, stored.names(), stored)
		require.Equal(t, neededMarks, c.backedUp().names())
		if spare > 0 {
			c.startNode(c.running)
			time.Sleep(5 * time.Second)
			c.must("POST /v1/cluster/members", `{"id":"n4"}`)
			c.awaitReady(c.running)
			joined := marks{}
			joined.searchDirectory(c.nodes[c.running].cfg.Node.DataDir)
			require.Equal(t, neededMarks, joined.names())
		}

		c.acknowledge("acknowledged-later") // it shares its carried copy with a pending event
		c.up.Store(true)
		c.must("POST /v1/emitters/batch/batch/retry", `{}`)
		time.Sleep(5 * time.Second)
		c.mu.Lock()
		require.Equal(t, []string{"pending-in-batch"}, c.received.names())
		c.mu.Unlock()
		time.Sleep(shortMaxAge)
		stored = c.stored()
		require.Equal(t, []string{"dead", "pending"}, stored.names(), stored)
		require.Contains(t, c.must("GET /v1/dlq/export?channel=rejected", ""), "MARK:dead:KRAM")
		c.acknowledge("pending")
	})
}

func TestErasureEndsWhenOnlyNeededPayloadsAreLeft(t *testing.T) {
	systems.Only(t)
	t.Parallel()
	withQuietCluster(t, 3, 0, func(*config.Config) {}, func(t *testing.T, c *quietCluster) {
		c.declare("jobs", "0s", `"kind":"queue"`)
		c.send("jobs", marked("pending", "t"), marked("acknowledged-later", "t"))
		time.Sleep(shortMaxAge)
		written := c.metric(0, "wal_appended_bytes_total")
		require.Positive(t, written)
		time.Sleep(2 * shortMaxAge)
		require.Equal(t, written, c.metric(0, "wal_appended_bytes_total"))
		require.Zero(t, c.metric(0, "retention_unerased_seconds"))

		c.acknowledge("acknowledged-later")
		time.Sleep(10 * time.Second)
		require.InDelta(t, 10, c.metric(0, "retention_unerased_seconds"), 2, "it counts from the acknowledgement, although the copy is older than the deadline")
	})
}

func TestErasureMeetsItsDeadlineUnderTrafficBesideALargeBacklog(t *testing.T) {
	systems.Only(t)
	systems.OnlyInAll(t)
	t.Parallel()
	withQuietCluster(t, 1, 0, func(*config.Config) {}, func(t *testing.T, c *quietCluster) {
		c.declare("jobs", "0s", `"kind":"queue"`)
		c.declare("orders", "72h", webhookTo("/"))
		c.send("jobs", marked("pending", "t"))
		c.send("orders", marked("delivered", "t"))

		noise := make([]byte, 100<<10)
		for i := range 200 { // 26 MiB of 64, so that it takes several steps
			_, _ = rand.Read(noise)
			data, _ := json.Marshal(noise)
			c.send("jobs", fmt.Sprintf(`{"specversion":"1.0","id":"%d","source":"/shop","type":"t","data":%s}`, i, data))
		}

		for i := range 60 {
			time.Sleep(4 * time.Second)
			c.send("orders", fmt.Sprintf(`{"specversion":"1.0","id":"%d","source":"/shop","type":"t"}`, i))
			require.Less(t, c.metric(0, "retention_unerased_seconds"), shortMaxAge.Seconds())
		}

		require.Equal(t, []string{"pending"}, c.stored().names())
		require.Contains(t, c.must("GET /v1/channels/jobs/ledger", ""), `"pending":201`)
	})
}

func TestErasureFollowsTheShortestDeadlineOfAnyNode(t *testing.T) {
	systems.Only(t)
	t.Parallel()
	onlyTheLast := func(c *config.Config) {
		if c.Node.ID != "n3" {
			c.WAL.MaxAge = config.Default().WAL.MaxAge
		}
	}
	withQuietCluster(t, 3, 0, onlyTheLast, func(t *testing.T, c *quietCluster) {
		c.call(t.Context(), "POST /v1/cluster/transfer", sqsclient.Token, `{"to":"n1"}`) // n1 may lead already
		time.Sleep(5 * time.Second)
		c.declare("jobs", "0s", `"kind":"queue"`)
		c.declare("orders", "72h", webhookTo("/"))
		c.send("jobs", marked("pending", "t"))
		c.send("orders", marked("delivered", "t"))
		_, applied := c.callAt(t.Context(), 2, "PUT /v1/channels/other", sqsclient.Token, `{"semantics":"at-least-once","order":"none","emitters":[{"name":"other","kind":"queue"}]}`)
		require.Contains(t, applied, "but node n3 has a wal.max_age of 2m")

		time.Sleep(75 * time.Second)
		require.Contains(t, c.must("GET /v1/channels/orders/events", ""), "MARK:delivered:KRAM", "keep holds for as long as the warning says")
		time.Sleep(shortMaxAge - 75*time.Second)
		found := marks{}
		found.searchDirectory(c.nodes[2].cfg.Node.DataDir)
		require.Equal(t, []string{"pending"}, found.names())
	})
}

func TestErasureThatAJobHoldsUpIsAFinding(t *testing.T) {
	t.Parallel()
	withQuietCluster(t, 1, 0, func(*config.Config) {}, func(t *testing.T, c *quietCluster) {
		c.declare("orders", "1m", webhookTo("/down"))
		c.up.Store(true)
		c.send("orders", marked("delivered", "t"))
		time.Sleep(time.Second)
		c.up.Store(false)
		var job apitype.Job
		require.NoError(t, json.Unmarshal([]byte(c.must("POST /v1/jobs",
			`{"kind":"delivered","channel":"orders","emitter":"orders","from_index":1,"reason":"test"}`)), &job))
		c.must("POST /v1/jobs/"+job.ID+"/pause", `{}`)
		time.Sleep(shortMaxAge + 30*time.Second)
		require.Contains(t, fmt.Sprint(c.status().Findings), "because of a replay job")
		require.Equal(t, []string{"delivered"}, c.stored().names())

		c.must("POST /v1/jobs/"+job.ID+"/cancel", `{"reason":"test"}`)
		time.Sleep(30 * time.Second)
		require.NotContains(t, fmt.Sprint(c.status().Findings), "wal.max_age")
		require.Empty(t, c.stored())
	})
}

func TestRoutesReturnNoUnneededPayloadAfterAMinute(t *testing.T) {
	t.Parallel()
	byDefault := func(c *config.Config) { c.WAL.MaxAge = config.Default().WAL.MaxAge }
	withQuietCluster(t, 1, 0, byDefault, func(t *testing.T, c *quietCluster) {
		c.sendMarks()
		c.declare("kept", "1h", webhookTo("/"))
		c.send("kept", marked("kept", "t"))
		position := c.send("orders", marked("delivered-at-position", "t"))
		const preview = `"emitters":[{"name":"mark","transform":"{\"mark\": data.mark}"}]`
		routes := map[string]string{
			"GET /v1/channels/orders/events?from=" + position: "", "GET /v1/channels/orders/events/" + position: "",
			"POST /v1/channels/orders/preview?stale=0": `{"position":"` + position + `",` + preview + `}`,
		}
		for route, body := range routes {
			require.Contains(t, c.must(route, body), "MARK:delivered-at-position:KRAM", route)
		}
		// read returns the ids of the events that a route shows. Each of them would show some of the data too.
		read := func(route, body string) (ids []string) {
			for _, channel := range []string{"jobs", "batch", "orders", "rejected", "purged", "deleted", "kept"} {
				for _, match := range regexp.MustCompile(`MARK:([a-z-]+)[ :]`).FindAllStringSubmatch(c.must(fmt.Sprintf(route, channel), body), -1) {
					ids = append(ids, match[1])
				}
			}
			slices.Sort(ids)
			return slices.Compact(ids)
		}
		lists := map[string]string{
			"GET /v1/channels/%s/events": "", "GET /v1/channels/%s/search": "", "POST /v1/channels/%s/preview": "{" + preview + "}",
		}
		for route, body := range lists {
			require.Subset(t, read(route, body), releasedMarks, route)
		}
		require.Contains(t, c.must("GET /v1/events/delivered", ""), `"/shop"`)
		c.releaseMarks()
		require.Equal(t, []string{"dead"}, read("GET /v1/dlq/export?channel=%s", ""))

		time.Sleep(time.Minute)
		require.Subset(t, c.stored().names(), releasedMarks, "the log still has them")
		for route, body := range routes {
			code, text := c.call(t.Context(), route, sqsclient.Token, body)
			require.Equal(t, http.StatusGone, code, "%s: %s", route, text)
		}
		for route, body := range lists {
			require.ElementsMatch(t, append([]string{"kept"}, neededMarks...), read(route, body), route)
		}
		_, explained := c.call(t.Context(), "GET /v1/events/delivered", sqsclient.Token, "")
		require.NotContains(t, explained, `"/shop"`)
		for _, route := range []string{"GET /v1/dlq/groups", "GET /v1/emitters/rejected/rejected", "GET /v1/emitters", "GET /v1/status"} {
			require.NotContains(t, c.must(route, ""), "MARK:discarded", "the destination's response, in %s", route)
		}
		require.Contains(t, c.must("POST /v1/jobs", `{"kind":"delivered","channel":"orders","emitter":"orders","from_index":1,"dry_run":true}`), `"selected":0`)
	})
}

func TestAnEmitterStopsShowingAResponseThatMayQuoteADiscardedPayload(t *testing.T) {
	t.Parallel()
	withQuietCluster(t, 1, 0, func(*config.Config) {}, func(t *testing.T, c *quietCluster) {
		c.declare("rejected", "0s", webhookTo("/rejects"))
		c.send("rejected", marked("discarded", "t"))
		time.Sleep(3 * time.Second)
		require.Contains(t, c.must("GET /v1/emitters/rejected/rejected", ""), "MARK:discarded")
		c.must("POST /v1/dlq/discard/selected", `{"channel":"rejected","emitter":"rejected","reason":"erasure"}`)
		time.Sleep(time.Minute)
		require.NotContains(t, c.must("GET /v1/emitters/rejected/rejected", ""), "MARK:discarded")
	})
}
