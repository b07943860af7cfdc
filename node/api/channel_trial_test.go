package api

import (
	"fmt"
	"testing"
	"testing/synctest"

	"github.com/stretchr/testify/require"

	"penstock/client/apitype"
)

func TestADryRunTellsOnlyAConsumerThatATransformFails(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newSurface(t)
		s.Put(orders())
		s.call("POST", ordersPath, `[{"specversion":"1.0","id":"a","source":"/s","type":"t","data":{"cents":1}}]`, batchType).ok(nil)
		as := s.withEntries(map[string]string{"admin": `allow: [admin]`, "both": `allow: [admin, "consumer:orders"]`})
		const mistyped = `{"semantics":"at-least-once","order":"none","emitters":[{"name":"e","kind":"stdout","transform":"data.cent"}]}`

		var forConsumer, forAdmin apitype.ChannelPreview
		s.call("PUT", "/v1/channels/orders?dry_run=1", mistyped, as["both"]).ok(&forConsumer)
		require.True(t, forConsumer.TrialFailed)

		s.call("PUT", "/v1/channels/orders?dry_run=1", mistyped, as["admin"]).ok(&forAdmin)
		require.False(t, forAdmin.TrialFailed)
		require.Contains(t, fmt.Sprint(forAdmin.Untried), "requires the consumer role")
	})
}
