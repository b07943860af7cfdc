package main

import (
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"penstock/client/apitype"
)

func TestExplainFoldsUneventfulDeliveriesUnlessTheOutputIsWide(t *testing.T) {
	success := []apitype.Attempt{{Result: apitype.AttemptDelivered, Status: 204}}
	event := apitype.ExplainedEvent{Deliveries: slices.Concat(
		slices.Repeat([]apitype.Delivery{{State: "filtered"}}, 55),
		slices.Repeat([]apitype.Delivery{{State: "delivered", RecentAttempts: success}}, 4),
		[]apitype.Delivery{{State: "dead"}},
	)}

	var normal, wide strings.Builder
	explainEvent(&normal, event, false, false)
	explainEvent(&wide, event, true, false)

	require.Equal(t, 1, strings.Count(normal.String(), "state:"))
	require.Contains(t, normal.String(), "at 55 emitters")
	require.Equal(t, 4, strings.Count(normal.String(), "status 204"), "each response stays visible")
	require.Equal(t, 60, strings.Count(wide.String(), "state:"))
}
