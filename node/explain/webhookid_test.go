package explain

import (
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"penstock/fsm/command"
	"penstock/internal/delivery"
	"penstock/internal/spec"
	"penstock/node/internal/testbed"
)

func TestExplainTakesAndPrintsTheWebhookID(t *testing.T) {
	s, _ := hooked(t, nil)
	s.Send("orders", "a", "b")
	b := testbed.Event("b")
	require.Equal(t, b.WebhookID(), s.explain("b")[0].WebhookID)
	require.Equal(t, s.explain("b"), s.explain(b.WebhookID()))
	s.requireNotFound("evt_" + strings.Repeat("0", 32))
}

func TestExplainTakesTheWebhookIDOfABatch(t *testing.T) {
	s, em := hooked(t, func(c *spec.Channel) { c.Emitters[0].Batch.Events = 2 })
	s.Send("orders", "a", "b", "c", "d")
	id := s.delivery("c").BatchID
	s.Report(em, command.Outcome{First: 1, Last: 2, Kind: delivery.Delivered}, command.Outcome{First: 3, Last: 4, Kind: delivery.Delivered})
	require.Equal(t, append(s.explain("c"), s.explain("d")...), s.explain(id))
	s.requireNotFound(strings.Repeat("0", 32))
}
