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

func TestExpiryDiscardsTheEventsOfAPausedEmitterWhenItResumes(t *testing.T) {
	withTrueTime(t, 1, func(t *testing.T, q queues) {
		w := newBodies(t)
		q.declare(inParts, "", w.timed(`"delay":"10s","expire_after":"20s","batch":{"events":3,"linger":"100ms"}`))
		q.operate("channels/c/events", `[1,2,3]`)
		delayed := q.delayed("w")
		require.Equal(t, apitype.Cancelled, q.cancel(delayed[1].ID))

		q.operate("emitters/c/w/pause", "{}")
		time.Sleep(time.Minute)
		q.operate("channels/c/events", `[4,5]`)
		time.Sleep(20 * time.Second)
		require.EqualValues(t, 4, q.emitter("w").Ledger.Pending)
		require.Contains(t, q.fateAtW(delayed[0].Position).Next, "it expires 20s after it is due")

		q.operate("emitters/c/w/resume", "{}")
		require.Equal(t, []string{"[4,5]"}, w.take())
		require.EqualValues(t, 3, q.emitter("w").Ledger.Discarded)
		require.Contains(t, q.fateAtW(delayed[0].Position).Next, "it expired")
		require.Contains(t, q.fateAtW(delayed[1].Position).Next, "it was cancelled")
	})
}

func TestExpiryAppliesToWaitingEventsAfterAWarning(t *testing.T) {
	withTrueTime(t, 1, func(t *testing.T, q queues) {
		warnings := func(keys string) string {
			channel := `{"semantics":"at-least-once","order":"none","emitters":[{"name":"q","kind":"queue",` + keys + `}]}`
			return fmt.Sprint(ask[apitype.Applied](q.nodes[0], "PUT /v1/channels/c?dry_run=1", channel).Warnings)
		}

		q.declare("", "")
		q.operate("channels/c/events", `1`)
		time.Sleep(time.Minute)
		require.Contains(t, warnings(`"expire_after":"20s"`), "the events that already wait, currently 1")

		q.declare("", `"delay":"5s","expire_after":"20s"`)
		require.EqualValues(t, 1, q.emitter("q").Ledger.Discarded)
		require.Contains(t, warnings(`"expire_after":"20s"`), "already wait", "without the delay, events expire sooner")
		require.NotContains(t, warnings(`"delay":"5s","expire_after":"1h"`), "already wait")
	})
}

func TestExpiryIgnoresAStepOfTheClockAndCountsAnOutageOnceItIsConfirmed(t *testing.T) {
	withTrueTime(t, 1, func(t *testing.T, q queues) {
		down := bubble.Server(t, http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
			w.WriteHeader(http.StatusServiceUnavailable)
		}))
		q.declare("", "", (&bodies{url: down.URL}).timed(`"expire_after":"1h"`))
		q.publish(`1`)

		q.setClock(0, 5*time.Hour)
		time.Sleep(calendarFollows)
		require.Zero(t, q.emitter("w").Ledger.Discarded)

		q.reboot(40*oneDay, 5*time.Hour)
		time.Sleep(calendarFollows)
		require.Zero(t, q.emitter("w").Ledger.Discarded)

		ask[apitype.ConfirmedTime](q.nodes[0], "POST /v1/cluster/confirm-time", `{"reason":"moved"}`)
		require.EqualValues(t, 1, q.emitter("w").Ledger.Discarded)
	}, clocksAhead(t, 0))
}
