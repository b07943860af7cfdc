package e2e

import (
	"context"
	"encoding/json"
	"testing"

	"github.com/stretchr/testify/require"

	"penstock/client"
	"penstock/client/apitype"
	"penstock/internal/testkit/wait"
)

// The test covers delivered, pending and dead-lettered events. For a duplicate, explain points to the original.
func TestExplainSaysWhereAnEventIs(t *testing.T) {
	t.Parallel()
	g := startGroup(t, options{})
	c := g.client()
	hook := startReceiver(t)
	ctx := context.Background()
	_, err := c.PutChannel(ctx, "why", channelSpec("why", "", webhookEmitter("hook", hook.url(), `"retry":{"ttl":"30m","backoff":{"min":"1s","max":"2s"}}`)), client.PutOptions{})
	require.NoError(t, err)

	send := func(id, data string) apitype.SendResult {
		body, err := json.Marshal([]map[string]any{{"specversion": "1.0", "id": id, "source": "/why", "type": "t", "data": data}})
		require.NoError(t, err)
		r, err := c.Send(ctx, "why", body, batchType, client.SendOptions{Detail: true})
		require.NoError(t, err)
		return r
	}
	explain := func(id string) apitype.Delivery {
		x, err := c.Explain(ctx, id, client.ExplainOptions{})
		require.NoError(t, err)
		require.Len(t, x.Events, 1)
		require.Equal(t, "why", x.Events[0].Channel)
		require.Len(t, x.Events[0].Deliveries, 1)
		return x.Events[0].Deliveries[0]
	}
	until := func(id, state string) apitype.Delivery {
		var d apitype.Delivery
		wait.For(t, id+" "+state, func() error {
			d = explain(id)
			if d.State == state && (state != "pending" || d.Attempts > 0) {
				return nil
			}
			return context.DeadlineExceeded
		})
		return d
	}

	first := send("good", "one")
	d := until("good", "delivered")
	require.EqualValues(t, 1, d.Attempts)
	require.NotEmpty(t, d.BatchID)
	require.NotEmpty(t, d.Next)
	require.Equal(t, d.BatchID, hook.all()[0].header.Get("Penstock-Compaction-Id"))

	hook.respondWith(503)
	send("waits", "two")
	d = until("waits", "pending")
	require.Equal(t, "transient", d.LastAttempt().Result)
	require.Equal(t, 503, d.LastAttempt().Status)
	require.NotEmpty(t, d.NextAttempt)
	require.NotEmpty(t, d.Owner)

	hook.respondWith(410)
	send("rejected", "three")
	d = until("rejected", "dead")
	require.Equal(t, "permanent", d.LastAttempt().Result)
	require.Equal(t, 410, d.LastAttempt().Status)
	require.NotEmpty(t, d.DeadLetterID)
	letters, err := c.DeadLetters(ctx, client.DeadLetterFilter{Selector: apitype.Selector{Channel: "why"}})
	require.NoError(t, err)
	require.Contains(t, ids(letters), d.DeadLetterID)

	again := send("good", "one")
	require.EqualValues(t, 0, again.Accepted)
	require.EqualValues(t, 1, again.Duplicates)
	require.Equal(t, first.Events[0].Position, *again.Events[0].DuplicateOf)
	require.False(t, again.Events[0].Conflict)
	reused := `[{"specversion":"1.0","id":"good","source":"/why","type":"t","data":"other"}]`
	_, err = c.Send(ctx, "why", []byte(reused), batchType, client.SendOptions{})
	require.ErrorIs(t, err, client.ErrConflict)

	stdout, _ := g.run(0, "", "explain", "rejected")
	require.Contains(t, stdout, "dead")
	require.Contains(t, stdout, d.DeadLetterID)
}

func ids(letters []apitype.DeadLetter) []string {
	var out []string
	for _, l := range letters {
		out = append(out, l.ID)
	}
	return out
}
