package api

import (
	"fmt"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"penstock/client/apitype"
	"penstock/event"
	"penstock/fsm/command"
	"penstock/internal/delivery"
)

func TestLookupFindsEventsAndDeadLetters(t *testing.T) {
	s, em := hooked(t, nil)
	sent := s.Send("orders", "a", "b")
	dead := failed(1, s.Now(), delivery.ClassPermanent)
	dead.Kind, dead.Positions = delivery.Dead, []event.Position{{Index: sent.Index}}
	require.Equal(t, command.OK, s.Report(em, dead))
	id := s.delivery("a").DeadLetterID

	var out apitype.LookedUp
	s.call("POST", "/v1/lookup", fmt.Sprintf(`{"channel":"orders","event_ids":["a","none"],"dead_letter_ids":[%q,"none"]}`, id)).ok(&out)
	require.Len(t, out.Events, 1)
	require.Equal(t, id, out.Events[0].Events[0].Deliveries[0].DeadLetterID)
	require.Equal(t, []apitype.LetterEmitter{{ID: id, Channel: "orders", Emitter: "billing"}}, out.DeadLetters)

	tooMany := `{"dead_letter_ids":[` + strings.Repeat(`"x",`, apitype.MaxLookupIDs) + `"x"]}`
	for _, invalid := range []string{`{"event_ids":["a"]}`, `{"until":"soon"}`, tooMany} {
		s.call("POST", "/v1/lookup", invalid).problem(400, "bad-request")
	}
	s.call("POST", "/v1/lookup", `{"channel":"none","event_ids":["a"]}`).problem(404, "no-such-channel")
}
