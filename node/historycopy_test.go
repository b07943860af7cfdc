package node

import (
	"crypto/rand"
	"encoding/base64"
	"encoding/json"
	"fmt"
	"net/http"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"penstock/client/apitype"
	"penstock/internal/testkit/systems"
	"penstock/internal/testkit/wait"
	"penstock/node/config"
)

// cutLogs lets the first segment expire, so that new nodes get a snapshot instead of the whole log.
func (c *quietCluster) cutLogs() {
	c.declare("earlier", "1s", webhookTo("/"))
	c.send("earlier", marked("expired", "t"))
	time.Sleep(shortMaxAge)
}

// snapshotHistory makes sure that a new node's snapshot lies after everything that has been sent.
func (c *quietCluster) snapshotHistory() {
	time.Sleep(2 * time.Second) // until the deliveries are committed
	for node := range c.running {
		c.declare(fmt.Sprint("later", node), "1s", webhookTo("/"))
	}
	for node := range c.running {
		c.expectAt(node, http.StatusOK, "POST /v1/cluster/snapshot", "")
	}
}

// noiseEvent returns an event that takes at least 256 KiB of log, because it doesn't compress.
func noiseEvent() string {
	noise := make([]byte, 256<<10)
	_, _ = rand.Read(noise)
	return fmt.Sprintf(`{"specversion":"1.0","id":%q,"source":"shop","type":"t","data":%q}`, rand.Text(), base64.StdEncoding.EncodeToString(noise))
}

// sendNoise sends ten noise events a second.
func (c *quietCluster) sendNoise(channel string, events int) {
	for range events {
		c.send(channel, noiseEvent())
		time.Sleep(100 * time.Millisecond)
	}
}

// firstIndexOf returns the first entry of a node's own log.
func (c *quietCluster) firstIndexOf(node int) uint64 {
	var view struct {
		First uint64 `json:"first_index"`
	}
	require.NoError(c.t, json.Unmarshal([]byte(c.expectAt(node, http.StatusOK, "GET /v1/cluster", "")), &view))
	return view.First
}

// replayOrders replays the delivered events of the channel orders, and returns the finished job.
func (c *quietCluster) replayOrders() (job apitype.Job) {
	started := c.must("POST /v1/jobs", `{"kind":"delivered","channel":"orders","emitter":"orders","from_index":1}`)
	require.NoError(c.t, json.Unmarshal([]byte(started), &job))

	wait.Until(c.t, time.Minute, func() bool {
		require.NoError(c.t, json.Unmarshal([]byte(c.must("GET /v1/jobs/"+job.ID, "")), &job))
		return job.State == "done"
	}, "the replay ends")
	return job
}

func TestAReplaySendsEverythingAfterAllMachinesWereReplaced(t *testing.T) {
	systems.Only(t)
	t.Parallel()
	withQuietCluster(t, 6, 3, func(*config.Config) {}, func(t *testing.T, c *quietCluster) {
		const events = 10
		c.cutLogs()
		c.declare("orders", "1h", webhookTo("/"))
		c.sendNoise("orders", events)
		c.snapshotHistory()

		for _, node := range []int{3, 4, 5} {
			c.startNode(node)
			c.repeatUntilDone(addMember, asVoter(c.nodes[node].cfg.Node.ID))
		}
		time.Sleep(10 * time.Second) // for the copy

		for node := range 3 {
			c.repeatUntilDone("DELETE /v1/cluster/members/"+c.nodes[node].cfg.Node.ID, "")
			c.killNode(node)
			time.Sleep(5 * time.Second) // it may have been the leader
		}

		require.EqualValues(t, events, c.replayOrders().Delivered)
	})
}

func TestASmallNodeDropsItsCopiesWithoutShorteningTheHistory(t *testing.T) {
	systems.Only(t)
	t.Parallel()
	const small = 3
	oneIsSmall := func(cfg *config.Config) {
		if cfg.Node.ID == "n4" {
			cfg.WAL.MaxBytes = 24 << 20
		}
	}

	withQuietCluster(t, 4, 1, oneIsSmall, func(t *testing.T, c *quietCluster) {
		// The history takes about 20 MiB, and the small node's space is short from 18 MiB on.
		const history, load = 60, 20
		c.cutLogs()
		c.declare("orders", "1h", webhookTo("/"))
		c.sendNoise("orders", history)
		c.snapshotHistory()

		c.startNode(small)
		c.repeatUntilDone(addMember, asVoter("n4"))
		time.Sleep(10 * time.Second) // for the copy
		copiedFrom := c.firstIndexOf(small)
		require.Greater(t, copiedFrom, c.firstIndexOf(0))

		// All requests go to the small node, so that its own limits apply.
		for range load {
			status, text := c.callAt(t.Context(), small, "POST /v1/channels/orders/events", shopToken, "["+noiseEvent()+"]",
				"Content-Type", "application/cloudevents-batch+json")
			require.Equal(t, http.StatusOK, status, text)
			time.Sleep(100 * time.Millisecond)
		}
		time.Sleep(5 * time.Second)

		require.Greater(t, c.firstIndexOf(small), copiedFrom)
		require.Zero(t, c.metric(small, "retention_yields_total"))
		require.EqualValues(t, history+load, c.replayOrders().Delivered)

		// While the large nodes are down, the small one does not send a reader past the events that only they have.
		for node := range small {
			c.killNode(node)
		}
		time.Sleep(10 * time.Second)
		for _, page := range []string{"GET /v1/channels/orders/events", "GET /v1/channels/orders/events.json"} {
			var gone apitype.Problem
			require.NoError(t, json.Unmarshal([]byte(c.expectAt(small, http.StatusGone, page+"?from=1", "")), &gone))
			require.Less(t, gone.First, copiedFrom)
		}
	})
}

func TestTheChartsProbePassesOnlyOnceASecondMemberHasTheHistory(t *testing.T) {
	systems.Only(t)
	t.Parallel()
	withQuietCluster(t, 4, 1, func(*config.Config) {}, func(t *testing.T, c *quietCluster) {
		c.cutLogs()
		c.declare("orders", "1h", webhookTo("/"))
		c.sendNoise("orders", 3)
		c.snapshotHistory()

		// Only the first node is left with the history.
		for _, node := range []int{2, 1} {
			c.repeatUntilDone("DELETE /v1/cluster/members/"+c.nodes[node].cfg.Node.ID+"?force=true", "")
			c.killNode(node)
			time.Sleep(5 * time.Second) // it may have been the leader
		}

		const added = 3
		c.startNode(added)
		var wg sync.WaitGroup
		defer wg.Wait()
		wg.Go(func() { c.repeatUntilDone(addMember, asVoter(c.nodes[added].cfg.Node.ID)) })

		wait.Until(t, 30*time.Second, func() bool {
			code, _ := c.callAt(t.Context(), added, "GET /readyz", "", "", "Penstock-Await", "history")
			return code == http.StatusOK
		}, "the new node passes the probe")

		// Nothing was left to copy.
		first := c.firstIndexOf(added)
		time.Sleep(10 * time.Second)
		require.LessOrEqual(t, first, c.firstIndexOf(added))
	})
}
