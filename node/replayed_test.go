package node

import (
	"fmt"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"penstock/client/apitype"
)

func TestSearchAndExplainSayThatAReplayDeliveredAFilteredEvent(t *testing.T) {
	withIncident(t, "none", func(t *testing.T, in *incident) {
		selectTypes := func(pattern string) {
			ask[apitype.Applied](in.running, "PUT /v1/channels/orders", fmt.Sprintf(
				`{"semantics":"at-least-once","order":"none","emitters":[{"name":"billing","kind":"webhook","types":[%q],"webhook":{"url":%q}}]}`,
				pattern, in.url))
			time.Sleep(5 * time.Second)
		}
		selectTypes("order.paid")
		in.send(1, "order.refunded")
		in.send(1, "user.created")
		time.Sleep(5 * time.Second)

		selectTypes("order.*")
		ask[apitype.Job](in.running, "POST /v1/jobs", apitype.JobRequest{
			Kind:     apitype.JobDelivered,
			Selector: apitype.Selector{Channel: "orders", Emitter: "billing", Since: "1d"},
		})
		time.Sleep(5 * time.Second)

		found := ask[apitype.SearchResult](in.running, "GET /v1/channels/orders/search", "").Events
		require.Len(t, found, 2)
		user, refund := found[0], found[1]
		require.False(t, user.Deliveries[0].Replayed)
		require.True(t, refund.Deliveries[0].Replayed)

		event := ask[apitype.Event](in.running, "GET /v1/channels/orders/events/"+refund.Position.String(), "")
		require.Contains(t, event.Deliveries[0].Next, "a replay delivered it")
	})
}

func TestExplainDoesNotClaimThatAReplayDeliveredAnEventThatIsNotDue(t *testing.T) {
	withIncident(t, "none", func(t *testing.T, in *incident) {
		selectType := func(name string) {
			ask[apitype.Applied](in.running, "PUT /v1/channels/orders", fmt.Sprintf(`{"semantics":"at-least-once","order":"none",
				"emitters":[{"name":"billing","kind":"webhook","delay":"1h","types":[%q],"webhook":{"url":%q}}]}`, name, in.url))
			time.Sleep(5 * time.Second)
		}
		selectType("order.paid")
		in.send(1, "order.refunded")
		time.Sleep(5 * time.Second)
		refund := ask[apitype.SearchResult](in.running, "GET /v1/channels/orders/search", "").Events[0]

		selectType("order.refunded")
		ask[apitype.Job](in.running, "POST /v1/jobs", apitype.JobRequest{
			Kind:     apitype.JobDelivered,
			Selector: apitype.Selector{Channel: "orders", Emitter: "billing"},
			Position: refund.Position,
		})
		time.Sleep(5 * time.Second)

		event := ask[apitype.Event](in.running, "GET /v1/channels/orders/events/"+refund.Position.String(), "")
		require.Zero(t, in.requests.Load())
		require.Contains(t, event.Deliveries[0].Next, "made a copy that was scheduled for")
	})
}
