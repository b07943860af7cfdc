package node

import (
	"fmt"
	"net/http"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"penstock/client/apitype"
)

// sellTypes sends events of these types in turn.
func (s *shop) sellTypes(d time.Duration, types ...string) {
	s.event = func(n int) (string, string, string) { return types[n%len(types)], "k", "{}" }
	s.sellFor(d)
}

func TestEventsThatReachNobodyAreAWarningAcrossARestartUntilAnEmitterTakesThem(t *testing.T) {
	withShop(t, "none", `"types":["north"],`, func(t *testing.T, s *shop) {
		s.sellTypes(4*time.Minute, "north")
		s.sellTypes(6*time.Minute, "north", "north", "south")
		f := s.onlyFinding("outcomes-changed")
		require.Equal(t, apitype.Warning, f.Severity)
		require.Contains(t, f.Title, "reach no emitter")
		require.NotContains(t, fmt.Sprint(f), "south", "viewers read findings too")

		s.stop()
		require.NoError(t, s.wait())
		s.running = start(t, s.cfg)
		s.sellFor(35 * time.Second)
		s.onlyFinding("outcomes-changed")

		s.apply("", `"types":["north","south"],`)
		s.sellFor(time.Minute)
		s.requireWell()
	})
}

func TestARenamedTypeIsOneFinding(t *testing.T) {
	withShop(t, "none", `"types":["paid"],`, func(t *testing.T, s *shop) {
		s.sellTypes(4*time.Minute, "paid", "paid", "paid", "viewed")
		s.sellTypes(11*time.Minute, "settled", "settled", "settled", "viewed")
		require.Contains(t, s.finds("filter-mismatch", apitype.Warning, apitype.EmitterDropping), "filters out all events")

		s.sellTypes(time.Minute, "paid")
		for _, f := range s.status().Findings {
			require.Empty(t, f.Channel, f.Title) // by now, the node has noticed that its clock is virtual
		}
	})
}

func TestAnEmitterWhoseTrafficGoesToAnotherIsNoFinding(t *testing.T) {
	withShop(t, "none", `"types":["north"],`, func(t *testing.T, s *shop) {
		ask[apitype.Applied](s.running, "PUT /v1/channels/orders", fmt.Sprintf(`{"semantics":"at-least-once","order":"none","emitters":[
			{"name":"billing","types":["north"],"kind":"webhook","webhook":{"url":%[1]q}},
			{"name":"south","types":["south"],"kind":"webhook","webhook":{"url":%[1]q}}]}`, s.url))

		s.sellTypes(time.Minute, "north", "south")
		s.sellTypes(11*time.Minute, "south")
		require.Empty(t, s.status().Findings)
	})
}

func TestThePrintedReplayFailsUntilTheFilterAcceptsTheStoredEvents(t *testing.T) {
	withShop(t, "none", `"filter":"data.clinic == 1",`, func(t *testing.T, s *shop) {
		sellWith := func(field string, d time.Duration) {
			s.event = func(n int) (string, string, string) { return "result", "k", fmt.Sprintf(`{%q:%d}`, field, n%3) }
			s.sellFor(d)
		}

		// The producer renames the field. The last match shares its log entry with events for other clinics.
		sellWith("clinic", 30*time.Second)
		sellWith("site", time.Minute)
		f := s.onlyFinding("filter-mismatch")
		require.Contains(t, f.Remedy, "as they were stored")

		var from uint64
		var expected string
		_, err := fmt.Sscanf(f.Command, "penstock replay orders/billing --from-index %d --expect-match %s", &from, &expected)
		require.NoError(t, err)
		replay := func(expected string) (int, string) {
			return s.request("POST", "/v1/jobs", "application/json", strings.NewReader(fmt.Sprintf(
				`{"kind":"delivered","channel":"orders","emitter":"billing","from_index":%d,"expect_match":%q}`, from, expected)))
		}

		// More events are dropped after the command was copied, and then the producer is rolled back.
		sellWith("site", 10*time.Second)
		sellWith("clinic", 10*time.Second)
		code, response := replay(expected)
		require.Equal(t, http.StatusConflict, code, response)
		require.Contains(t, response, "still selects none")

		code, response = replay("9-1")
		require.Equal(t, http.StatusBadRequest, code, response)

		s.apply("", `"filter":"data.clinic == 1 || data.site == 1",`)
		s.respondWith(func(http.ResponseWriter, string, string) { s.requests.Add(1) })
		code, response = replay(expected)
		require.Less(t, code, 300, response)
		time.Sleep(20 * time.Second)
		require.EqualValues(t, 5+70+10, s.requests.Load(), "this clinic's events of the first log entry, of the gap, and since then")
	})
}
