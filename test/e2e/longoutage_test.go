package e2e

import (
	"crypto/rand"
	"encoding/base64"
	"fmt"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"penstock/client/apitype"
	"penstock/internal/testkit/systems"
	"penstock/internal/testkit/wait"
)

// noisyBatch returns n events with ids from first on, and size bytes of data. Only an eighth of it compresses, which
// makes up for the overhead of the log.
func noisyBatch(first, n, size int) []byte {
	events, raw := make([]string, n), make([]byte, size*3/4)
	for i := range events {
		rand.Read(raw[len(raw)/8:])
		events[i] = fmt.Sprintf(`{"specversion":"1.0","id":"%d","source":"/e2e","type":"t","data":"%s"}`, first+i, base64.StdEncoding.EncodeToString(raw))
	}
	return []byte("[" + strings.Join(events, ",") + "]")
}

// longOutage is one node with a log of 32 MiB, a dead destination and a healthy one.
type longOutage struct {
	*group
	dead, healthy *receiver
	acked         int // the ids below it
}

func startLongOutage(t *testing.T, settings string) *longOutage {
	o := &longOutage{
		dead:    startReceiver(t),
		healthy: startReceiver(t),
		group: startGroup(t, options{
			Size:            1,
			Single:          true,
			SegmentBytes:    "1MiB",
			SnapshotBytes:   "2MiB",
			MaxBytes:        "32MiB",
			TrailingEntries: 16,
		}),
	}
	o.dead.respondWith(503)
	putOrders(t, o.client(), settings, webhookEmitter("dead", o.dead.url(), quickRetries), webhookEmitter("healthy", o.healthy.url(), ""))
	waitOwned(t, o.client(), "orders")
	return o
}

// send offers 3 events of 32 KiB, and returns the status. Larger requests would leave much of each segment unused.
func (o *longOutage) send() int {
	status, _ := o.nodes[0].post("/v1/channels/orders/events", batchType, noisyBatch(o.acked, 3, 32<<10))
	if status == 200 {
		o.acked += 3
	}
	return status
}

func (o *longOutage) sendUntil(what string, done func(status int) bool) {
	wait.For(o.t, what, func() error {
		for {
			if status := o.send(); done(status) {
				return nil
			} else if status != 200 {
				return fmt.Errorf("status %d after %d events", status, o.acked)
			}
		}
	})
}

// end brings the destination back, and waits until it has all its events and the node accepts new ones.
func (o *longOutage) end() apitype.LedgerRow {
	o.dead.respondWith(200)
	o.sendUntil("events are accepted again", func(status int) bool { return status == 200 })
	waitDelivered(o.t, o.client(), "orders")
	row := waitRow(o.t, o.client(), "dead", func(r apitype.LedgerRow) bool { return r.Dead == 0 })
	require.Len(o.t, o.healthy.takenIDs(o.t), o.acked)
	require.Len(o.t, o.dead.takenIDs(o.t), o.acked)
	return row
}

func TestAnOutageBeyondTheBoundsAlertsThenRejectsEventsAndLosesNothing(t *testing.T) {
	systems.Only(t)
	t.Parallel()
	o := startLongOutage(t, "")
	for o.acked < 15*32 { // 15 MiB
		require.Equal(t, 200, o.send())
	}
	waitRow(t, o.client(), "healthy", func(r apitype.LedgerRow) bool { return r.Pending == 0 })
	require.InDelta(t, 15.0/24, o.nodes[0].metric("penstock_retention_backlog_ratio"), 0.05, "enough for the finding backlog-filling")
	shown, _ := o.run(0, "", "channel", "show", "orders")
	require.Regexp(t, `backlog of dead +1[56] MiB +24 MiB +\d+ \w+ +new events get 429`, shown)

	o.sendUntil("the channel has its quota of the log", func(status int) bool { return status == 429 })
	require.InDelta(t, 16*32, o.acked, 32, "half of a log of 32 segments")
	require.Greater(t, o.nodes[0].metric("penstock_retention_pinned_ratio"), 0.9, "the log is nearly used up")
	require.Zero(t, o.end().Discarded)
}

func TestAFullBacklogRejectsEventsAndMakesNoDeadLetters(t *testing.T) {
	systems.Only(t)
	t.Parallel()
	o := startLongOutage(t, `"retention":{"max_unresolved":"4MiB"}`)

	o.sendUntil("the channel rejects events", func(status int) bool { return status == 429 })
	require.InDelta(t, 4*32, o.acked, 6, "4 MiB of events")
	waitRow(t, o.client(), "dead", func(r apitype.LedgerRow) bool { return int(r.Pending) == o.acked })

	require.Zero(t, o.end().Discarded)
}
