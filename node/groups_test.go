package node

import (
	"fmt"
	"html"
	"net/http"
	"net/url"
	"regexp"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"penstock/client/apitype"
	"penstock/internal/testkit/bubble"
)

func TestAnActionByIDNamesItsEmitterAndEventsInTheAuditTrail(t *testing.T) {
	withMailer(t, 1, "none", inPairs, func(t *testing.T, m *mailer) {
		m.status.Store(http.StatusBadRequest)
		m.post("p1", "p2", "p3", "p4")
		m.status.Store(http.StatusOK)
		letters := ask[apitype.DeadLetterPage](m.nodes[0], "GET /v1/dlq", "").DeadLetters

		replay := apitype.ActionRequest{IDs: []string{letters[1].ID}, DryRun: true}
		planned := ask[apitype.ActionResult](m.nodes[0], "POST /v1/dlq/replay", replay).Results[0]
		require.Equal(t, 2, planned.Events)
		require.Equal(t, letters[0].ID, planned.Batch)

		replay.DryRun = false
		ask[apitype.ActionResult](m.nodes[0], "POST /v1/dlq/replay", replay)
		ask[apitype.ActionResult](m.nodes[0], "POST /v1/dlq/discard", apitype.ActionRequest{IDs: []string{letters[2].ID}, Reason: "r"})

		find := func(target string) []apitype.AuditRecord {
			return ask[apitype.AuditPage](m.nodes[0], "GET /v1/audit?action=dlq.*&target="+target, "").Records
		}
		records := find("c")
		require.Len(t, records, 2)
		require.Equal(t, []string{"c/mail", "event:p2", letters[1].ID}, records[0].IDs)
		require.Equal(t, "1 delivered, with 1 more event of the same batches", records[0].Detail)
		require.Equal(t, []string{"c/mail", "event:p3", letters[2].ID}, records[1].IDs)
		require.Equal(t, "1 discarded", records[1].Detail)

		require.Equal(t, records[:1], find(letters[1].ID))
		require.Equal(t, records[1:], find("event:p3"))
	})
}

func TestTheConsolesButtonsCountTheOtherEventsOfABatch(t *testing.T) {
	withIncident(t, "none", func(t *testing.T, in *incident) {
		ask[apitype.Applied](in.running, "PUT /v1/channels/orders", fmt.Sprintf(`{"semantics":"at-least-once","order":"none",`+
			`"emitters":[{"name":"billing","kind":"webhook",%s"webhook":{"url":%q}}]}`, inPairs, in.url))
		in.respondWith(func(w http.ResponseWriter, _, _ string) { w.WriteHeader(http.StatusBadRequest) })
		for _, eventType := range []string{"p", "r", "p", "r"} {
			in.send(1, eventType)
		}
		in.fix()

		letter := ask[apitype.DeadLetterPage](in.running, "GET /v1/dlq", "").DeadLetters[0]
		require.Contains(t, in.page("GET", "event?channel=orders&position="+letter.Position.String()), "Replay a batch of 2 events")

		page := in.page("GET", "dead-letters?type=p")
		for _, text := range []string{"and 2 more in their batches", "Replay 4", "Test with one batch (2 events)", "Discard 2 events"} {
			require.Contains(t, page, text)
		}

		in.postForm(html.UnescapeString(regexp.MustCompile(`action="(replay\?[^"]*)"`).FindStringSubmatch(page)[1]))
		time.Sleep(2 * time.Second)
		require.EqualValues(t, 4, ask[apitype.JobList](in.running, "GET /v1/jobs", "").Jobs[0].Delivered)
	})
}

func TestTheConsoleOffersNoActionOnOtherCauses(t *testing.T) {
	withIncident(t, "none", func(t *testing.T, in *incident) {
		for letter := 'a'; letter <= 'z'; letter++ {
			in.rejectRefunds("no field " + string(letter))
			in.send(1, "order.refunded")
		}
		rest := in.groups("").Groups[0]
		require.EqualValues(t, 6, rest.Events)
		require.Nil(t, rest.Selector)

		page := in.page("GET", "dead-letters")
		require.Contains(t, page, "26 dead letters, at least 21 causes")
		require.Contains(t, page, "These events failed for many different reasons")
		require.NotRegexp(t, `action="(replay|discard|export|try)`, page)

		// These are the forms of a page that was opened before an upgrade.
		s := &site{running: in.running, home: "http://" + in.cfg.Node.HTTP + "/console/", browser: bubble.Client(t)}
		for _, action := range []string{"replay", "discard", "export"} {
			response := s.visit(action+"?channel=orders&emitter=billing&state=dead&count=26&until=0s", url.Values{"reason": {"r"}})
			require.Equal(t, http.StatusBadRequest, response.StatusCode, action)
		}
		require.EqualValues(t, 26, in.groups("").Events)
	})
}

func TestAGroupFollowsTheLatestFailureWithItsResponse(t *testing.T) {
	for _, order := range []string{"none", "key"} {
		t.Run(order, func(t *testing.T) {
			withIncident(t, order, func(t *testing.T, in *incident) {
				in.rejectRefunds("code 1001")
				in.send(3, "order.refunded")

				in.rejectRefunds("code 2002")
				ask[any](in.running, "POST /v1/dlq/replay", apitype.ActionRequest{IDs: []string{in.groups("").Groups[0].Example}})
				time.Sleep(2 * time.Second)

				groups := in.groups("").Groups
				require.Len(t, groups, 2)
				require.EqualValues(t, 2, groups[0].Events)
				require.Contains(t, groups[0].Response, "code 1001")
				require.Contains(t, groups[1].Response, "code 2002")

				discard := apitype.DiscardRequest{Selector: *groups[0].Selector, Reason: "r"}
				require.EqualValues(t, 2, ask[apitype.Discarded](in.running, "POST /v1/dlq/discard/selected", discard).Discarded)
			})
		})
	}
}
