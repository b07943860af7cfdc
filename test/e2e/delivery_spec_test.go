package e2e

import (
	"context"
	"fmt"
	"testing"

	"github.com/stretchr/testify/require"

	"penstock/client"
	"penstock/internal/testkit/wait"
)

// Every changeable field changes repeatedly while producers write and the destination accepts. A second emitter is
// added and removed meanwhile.
func TestAChannelChangedUnderLoadLosesAndDuplicatesNothing(t *testing.T) {
	t.Parallel()
	b := newBuried(t, options{})
	ctx := context.Background()

	spec := func(i int) []byte {
		extra := fmt.Sprintf(`"retention":{"keep":"%dm"},"schema":{"type":"object","maxProperties":%d}`, 1+i%5, 10+i%3)
		emitters := []string{webhookEmitter("steady", b.web+"/hook/it", fmt.Sprintf(
			`"concurrency":%d,"retry":{"ttl":"%dm","backoff":{"min":"100ms","max":"1s"}},"batch":{"events":%d,"linger":"50ms"},"dead_letter":{"max_retries":%d}`,
			4+i%4, 10+i, 1+i%3, i%4))}
		if i%2 == 1 {
			emitters = append(emitters, webhookEmitter("guest", b.web+"/hook/guest", ""))
		}
		return channelSpec("orders", extra, emitters...)
	}

	put := func(i int) {
		wait.For(t, "the change is taken", func() error {
			_, err := b.c.PutChannel(ctx, "orders", spec(i), client.PutOptions{Discard: true})
			return err
		})
	}

	put(0)
	waitOwned(t, b.c, "orders")
	w := startWriters(t, "orders", b.addresses(), 2, 5)

	for i := range scale(t, 100, 12) {
		w.waitAcks(20)
		put(i + 1)
	}
	put(0)
	acked := w.halt()

	l := waitDelivered(t, b.c, "orders")
	e := l.Emitters[0] // the others are those that went
	require.Equal(t, "steady", e.Emitter)
	require.Equal(t, l.Accepted, e.Delivered, "%+v", e)
	require.GreaterOrEqual(t, int(l.Accepted), len(acked))

	requests := map[string]int{}
	for _, r := range b.receiver.Received("it") {
		requests[r.WebhookID]++
	}
	for id, n := range requests {
		require.Equal(t, 1, n, "%s was sent %d times", id, n)
	}
	t.Logf("%d events in %d requests", l.Accepted, len(requests))
}
