package humanize

import (
	"slices"
	"testing"

	"github.com/stretchr/testify/require"

	"penstock/client/apitype"
)

func TestFoldDeliveriesFoldsOnlyMoreThanThreeOfAState(t *testing.T) {
	delivered := slices.Repeat([]apitype.Delivery{{State: "delivered", Attempts: 1}}, 3)
	filtered := slices.Repeat([]apitype.Delivery{{State: "filtered"}}, 4)

	full, folded := FoldDeliveries(slices.Concat(filtered, delivered))

	require.Equal(t, delivered, full)
	require.Equal(t, []DeliveryGroup{{State: "filtered", Deliveries: filtered}}, folded)
}

func TestFoldDeliveriesNeverHidesTroubleOrAReplay(t *testing.T) {
	uneventful := slices.Repeat([]apitype.Delivery{{State: "delivered"}, {State: "filtered"}}, 10)
	notable := slices.Repeat([]apitype.Delivery{
		{State: "pending"},
		{State: "dead"},
		{State: "delivered", Attempts: 2},
		{State: "delivered", DeadLetteredAt: "2026-01-02T15:04:05Z"},
		{State: "filtered", RecentAttempts: []apitype.Attempt{{Replay: true}}},
	}, 10)

	full, _ := FoldDeliveries(slices.Concat(uneventful, notable))

	require.Equal(t, notable, full)
}
