package api

import (
	"bytes"
	"fmt"
	"log/slog"
	"strings"
	"testing"
	"testing/synctest"

	"github.com/stretchr/testify/require"

	"penstock/internal/spec"
	"penstock/internal/testkit/bubble"
	"penstock/node/access"
)

// rejected returns the counts above 0, by "CHANNEL REASON".
func (s *surface) rejected() map[string]float64 {
	families, err := s.deps.Gatherer.Gather()
	require.NoError(s.t, err)
	counts := map[string]float64{}
	for _, f := range families {
		for _, m := range f.GetMetric() {
			if n := m.GetCounter().GetValue(); n > 0 && f.GetName() == "penstock_node_rejected_requests_total" {
				counts[m.Label[0].GetValue()+" "+m.Label[1].GetValue()] = n
			}
		}
	}
	return counts
}

func TestRejectionsAreCountedByChannelAndAnUnauthenticatedCallerAddsNoSeries(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s, tokens, _ := guarded(t)
		var log bytes.Buffer
		s.rewire(func(d *Deps) { d.Logger = slog.New(slog.NewTextHandler(&log, nil)) })
		s.putInbound(orders(), spec.Inbound{Scheme: spec.SchemeGitHub}, "right")
		all := "Authorization: Bearer " + tokens["all"]
		for i := range 3 {
			other := fmt.Sprint("/v1/channels/none", i)
			s.call("POST", other+"/events", "{}", jsonType, basic(access.NewToken())).problem(401, "unauthorized")
			s.call("POST", other+"/inbound", "{}").problem(404, "no-such-channel")
			s.call("POST", other+"/events", "{}", jsonType, all).problem(404, "no-such-channel")
			s.call("POST", ordersPath, "card 4111", jsonType, all).problem(400, "bad-event")
		}
		s.call("POST", ordersPath, "{}", jsonType)
		s.call("POST", ordersPath, "{}", jsonType, basic("wrong"))
		s.call("POST", ordersPath, "{}", jsonType, basic(tokens["viewer"]))
		s.call("POST", ordersPath, "{}", "Content-Type: text/csv", all)
		s.call("POST", ordersPath+"?type=t", "{}", jsonType, all)
		s.call("POST", ordersPath, "{}", jsonType, all).ok(nil)
		s.call("GET", ordersPath+"?limit=x", "", all).problem(400, "bad-request")
		s.fromGitHub("wrong", "{}")
		require.Equal(t, map[string]float64{
			" unauthorized": 3, "(unknown) no-such-channel": 3, "orders bad-event": 3, "orders challenge": 1, "orders unauthorized": 1,
			"orders forbidden": 1, "orders unsupported-media-type": 1, "orders bad-request": 1, "orders signature": 1,
		}, s.rejected())
		require.Equal(t, 1, strings.Count(log.String(), "channel=orders reason=bad-event status=400 actor=all remote=127.0.0.1"), log.String())
		require.NotRegexp(t, "card 4111|challenge|channel=none", log.String())

		s.call("DELETE", "/v1/channels/orders", "", all).ok(nil)
		require.Equal(t, map[string]float64{" unauthorized": 3, "(unknown) no-such-channel": 3}, s.rejected())
	})
}

func TestTheLogNamesAMistypedChannelAndTheResponseAnUnknownToken(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		s, tokens, _ := guarded(t)
		var log strings.Builder
		s.rewire(func(d *Deps) { d.Logger = slog.New(slog.NewTextHandler(&log, nil)) })
		s.call("POST", "/v1/channels/ordrs/events", batch("a"), batchType, "Authorization: Bearer "+tokens["all"]).problem(404, "no-such-channel")
		require.Contains(t, log.String(), "path=/v1/channels/ordrs/events")

		const unknown = "this node does not know the token"
		require.Contains(t, s.call("POST", ordersPath, batch("a"), batchType, "Authorization: Bearer wrong").problem(401, "unauthorized").Detail, unknown)
		require.NotContains(t, s.call("POST", ordersPath, batch("a"), batchType).problem(401, "unauthorized").Detail, unknown)
	})
}
