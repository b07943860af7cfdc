package node

import (
	"fmt"
	"net/http"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"penstock/internal/testkit/bubble"
)

func TestAChangeToAtMostOnceAnnouncesTheEventsThatItGivesUp(t *testing.T) {
	withQueues(t, 1, func(t *testing.T, q queues) {
		const atMostOnce = keyedByK + `,"semantics":"at-most-once"`
		failing := bubble.Server(t, http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) { w.WriteHeader(500) }))
		webhook := fmt.Sprintf(`{"name":"w","kind":"webhook","webhook":{"url":%q}}`, failing.URL)
		emitters := onlyQueueQ + "," + webhook

		// The webhook retries the first event, while the queue has not offered any.
		q.declare(keyedByK, `"retry":{"max_attempts":1},`+untransformed, webhook)
		q.acceptTwoOfOneKey()
		time.Sleep(5 * time.Second)
		require.Equal(t, map[string]uint64{"w": 1}, q.previewChange(atMostOnce, emitters).WouldLose)

		q.fail(firstOfKey)
		preview := q.previewChange(atMostOnce, emitters)
		require.Equal(t, map[string]uint64{"q": 1, "w": 1}, preview.WouldLose)
		require.Contains(t, fmt.Sprint(preview.Warnings), "emitter q: at-most-once gives up 1 event")
		require.Empty(t, q.previewChange(keyedByK, emitters).WouldLose)

		q.declare(atMostOnce, untransformed, webhook)
		require.EqualValues(t, 1, q.ledger("c")[0].Lost)

		// A lease under at-most-once is not at risk from a further change.
		q.gets(30, secondOfKey)
		require.Empty(t, q.previewChange(atMostOnce, onlyQueueQ).WouldLose)
	})
}
