package spec

import (
	"testing"

	"github.com/stretchr/testify/require"
)

func TestSlipsInTypesAreToldFromRealTypes(t *testing.T) {
	for _, slip := range []string{
		"order.paid, order.refunded", "order.paid,", "order.paid order.refunded", "order.paid - order.refunded", "order_paid order_refunded",
		"“order.paid”", `"order.paid`, "'order.paid'", "‘order.paid’", "`order.paid`",
		"order.paid ", " order.paid", "order. paid", "Push  Hook", "Push\u00a0Hook", "order.paid\u200b", "\ufefforder.paid", "order*", "*",
	} {
		require.NotEmpty(t, SlipInType(slip), "%q", slip)
	}

	for _, plausible := range []string{
		"order.paid", "order.*", "Push Hook", "Merge Request Hook", "com.gitlab.Push Hook", "jira:issue_created", "orders/create",
		"Editor's Pick", "commande.créée", "注文",
	} {
		require.Empty(t, SlipInType(plausible), "%q", plausible)
	}
}
