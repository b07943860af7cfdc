package node

import (
	"crypto/rand"
	"encoding/base64"
	"net/http"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"penstock/client/apitype"
	"penstock/node/config"
)

func smallestLog(c *config.Config) { c.WAL.SegmentBytes, c.WAL.MaxBytes = 1<<20, 16<<20 }

// floodPast fills the log from another channel, until its horizon has passed everything that it has now.
func (h *keyedHook) floodPast() {
	node := h.nodes[0]
	ask[map[string]any](node, "PUT /v1/channels/busy", `{"semantics":"at-least-once","order":"none"}`)

	last := ask[apitype.Cluster](node, "GET /v1/cluster", "").LastIndex
	noise := make([]byte, 512<<10)
	for ask[apitype.Cluster](node, "GET /v1/cluster", "").Horizon <= last {
		_, _ = rand.Read(noise)
		code, response := node.request("POST", "/v1/channels/busy/events", "text/plain", strings.NewReader(base64.StdEncoding.EncodeToString(noise)))
		require.Contains(h.t, []int{http.StatusOK, http.StatusTooManyRequests}, code, response)
		time.Sleep(time.Second)
	}
}

func TestAQuietChannelCanBeSearchedExplainedAndReplayedAfterAFlood(t *testing.T) {
	withKeyedHook(t, 1, func(t *testing.T, h *keyedHook) {
		node := h.nodes[0]
		h.apply(`"order":"none"`, h.hook("w"))
		h.change([]string{"ann"}, 1, 2)

		h.operate("emitters/c/w/pause", map[string]any{"reason": "test"})
		h.change([]string{"bob"}, 1)
		h.operate("emitters/c/w/purge", map[string]any{"reason": "test"})
		h.operate("emitters/c/w/resume", map[string]any{"reason": "test"})

		h.floodPast()
		h.floodPast()
		time.Sleep(2 * time.Minute)

		found := ask[apitype.SearchResult](node, "GET /v1/channels/c/search", "")
		require.Len(t, found.Events, 3)
		require.False(t, found.PartlyDeleted)

		for _, path := range []string{found.Events[2].ID, found.Events[2].ID + "?channel=c"} {
			require.Len(t, ask[apitype.Explained](node, "GET /v1/events/"+path, "").Events, 1)
		}

		requireSentAndLeftOut(t, h.runJob("w", wholeRange), 2, 1)
		require.ElementsMatch(t, []int{1, 2, 1, 2}, h.got("ann"))
		require.Empty(t, h.got("bob"), "the purge is remembered for as long as its event")
	}, smallestLog)
}
