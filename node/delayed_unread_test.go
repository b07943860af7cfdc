package node

import (
	"fmt"
	"net/http"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"penstock/client/apitype"
	"penstock/internal/testkit/bubble"
)

// The list has only the batches that the owner has read, and the owner stops reading while due events pile up.
func TestAListSaysThatItLacksTheDelayedEventsBehindABacklog(t *testing.T) {
	withTrueTime(t, 1, func(t *testing.T, q queues) {
		url := bubble.Server(t, http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
			w.WriteHeader(http.StatusServiceUnavailable)
		})).URL
		q.declare("", "", fmt.Sprintf(`{"name":"w","kind":"webhook",%s,"webhook":{"url":%q}}`, atItsTime, url))
		time.Sleep(time.Second)

		list := func() apitype.DelayedPage {
			return ask[apitype.DelayedPage](q.nodes[0], "GET /v1/channels/c/delayed?emitter=w", "")
		}

		q.remind("t", time.Hour, "before")
		require.Empty(t, list().Warnings)

		for i := range 30 {
			q.remind("t", 0, idsWithPrefix(fmt.Sprint("due", i, "-"), 5000)...)
		}
		time.Sleep(10 * time.Second)
		q.remind("t", time.Hour, "behind")
		time.Sleep(time.Minute)

		page := list()
		require.Len(t, page.Events, 1)
		require.Len(t, page.Warnings, 1)
		require.Contains(t, page.Warnings[0], "c/w")

		console := browserAt(q.nodes[0])
		console.visit("login", map[string][]string{"token": {q.nodes[0].token}})
		shown := console.visit("emitter?channel=c&name=w", nil).html
		require.Contains(t, shown, "Next delayed events")
		require.Contains(t, shown, "The list of delayed events may be incomplete")
	})
}
