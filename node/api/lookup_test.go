package api

import (
	"encoding/json"
	"fmt"
	"net/http"
	"strings"
	"testing"
	"testing/synctest"

	"github.com/stretchr/testify/require"

	"penstock/client/apitype"
	"penstock/event"
	"penstock/fsm/command"
	"penstock/internal/delivery"
	"penstock/internal/spec"
	"penstock/node/internal/testbed"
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

// Virtual time keeps the request's deadline from passing while a slow machine describes so many deliveries.
func TestLookupLimitsTheDeliveriesInItsResponse(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s, _ := hooked(t, func(c *spec.Channel) {
			for i := 1; i < spec.MaxEmitters; i++ {
				c.Emitters = append(c.Emitters, hook(fmt.Sprint("hook", i)))
			}
		})

		request := apitype.LookupRequest{Channel: "orders"}
		for i := range apitype.MaxLookupIDs {
			request.EventIDs = append(request.EventIDs, fmt.Sprint("e", i))
		}
		body := func() string {
			text, err := json.Marshal(request)
			require.NoError(t, err)
			return string(text)
		}

		s.Send("orders", request.EventIDs...)
		require.Equal(t, http.StatusOK, s.call("POST", "/v1/lookup", body()).code, "one event for each id always fits")

		sameID := testbed.Event("e0")
		sameID.Source = "/other"
		s.Commit(s.RequestOf("orders", sameID))
		response := s.call("POST", "/v1/lookup", body())
		require.Equal(t, http.StatusBadRequest, response.code)
		require.Contains(t, string(response.body), "name an emitter")

		var out apitype.LookedUp
		request.Emitter = "billing"
		s.call("POST", "/v1/lookup", body()).ok(&out)
		require.Len(t, out.Events, apitype.MaxLookupIDs)
	})
}
