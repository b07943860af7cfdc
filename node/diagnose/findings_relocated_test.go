package diagnose

import (
	"testing"

	"github.com/stretchr/testify/require"

	"penstock/client/apitype"
	"penstock/internal/delivery"
	"penstock/node/dispatch/owner"
)

func TestARelocationIsAWarningWhileTheEmitterStaysOnItsNewNode(t *testing.T) {
	e := &emitter{Emitter: apitype.Emitter{Channel: "orders", Name: "crm", Ledger: apitype.LedgerRow{Owner: "n1"}}}
	v := &view{relocated: map[delivery.EmitterRef]owner.Relocated{
		e.ref: {FailedFrom: []string{"n2"}, WorksFrom: "n1", Reason: "403 Forbidden"},
	}}

	f, _ := v.relocatedFinding(e)
	require.Equal(t, apitype.Warning, f.Severity)
	require.Equal(t, "orders/crm failed from n2, works from n1", f.Title)
	require.Equal(t, "The last attempt from n2 failed: 403 Forbidden.", f.Cause)

	e.Ledger.Owner = "n3"
	_, found := v.relocatedFinding(e)
	require.False(t, found)
}
