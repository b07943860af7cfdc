package node

import (
	"fmt"
	"net/url"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"penstock/client/apitype"
)

func TestTheAuditTrailFindsAnActionOnOneEventByItsID(t *testing.T) {
	withIncident(t, "none", func(t *testing.T, in *incident) {
		ask[apitype.Applied](in.running, "PUT /v1/channels/orders", fmt.Sprintf(`{"semantics":"at-least-once","order":"none","emitters":[`+
			`{"name":"billing","kind":"webhook","delay":"1h","webhook":{"url":%q}}]}`, in.url))
		position := in.sendOne()
		delayed := ask[apitype.DelayedPage](in.running, "GET /v1/channels/orders/delayed", "").Events[0]

		ask[any](in.running, "POST /v1/delayed/"+url.PathEscape(delayed.ID)+"/cancel", `{"reason":"too early"}`)
		in.sendAgain(position)

		var actions []string
		for _, r := range ask[apitype.AuditPage](in.running, "GET /v1/audit?target=event:"+url.QueryEscape(delayed.EventID), "").Records {
			actions = append(actions, r.Action)
		}
		require.Equal(t, []string{"delayed.cancel", "job.start"}, actions)
		require.Equal(t, apitype.JobSchedules, ask[apitype.JobList](in.running, "GET /v1/jobs", "").Jobs[0].Deferred)
		require.Empty(t, ask[apitype.AuditPage](in.running, "GET /v1/audit?result=cancelled", "").Records)
	})
}

func TestASearchWithAWordDoesNotDenyAFieldThatOtherEventsHave(t *testing.T) {
	withIncident(t, "none", func(t *testing.T, in *incident) {
		ask[any](in.running, "POST /v1/channels/orders/events", `{"cents":1250}`)
		ask[any](in.running, "POST /v1/channels/orders/events", `{"name":"Ann"}`)

		page := in.page("GET", "events?channel=orders&q="+url.QueryEscape("Ann cents>1"))
		require.Contains(t, page, "No event matches")
	})
}

func TestNamingTheChannelInASearchLeavesItsOtherTermsAsTheyAre(t *testing.T) {
	withIncident(t, "none", func(t *testing.T, in *incident) {
		s := browserAt(in.running)
		var links []string
		for _, data := range []string{`{"n":1,"note":"salt and pepper"}`, `{"n":1,"note":"salt"}`} {
			sent := ask[apitype.SendResult](in.running, "POST /v1/channels/orders/events?detail=1", data)
			links = append(links, "position="+url.QueryEscape(sent.Events[0].Position.String()))
		}

		for _, text := range []string{"channel:orders n=1", "channel:orders and n=1", "n=1 and channel:orders", "n=1, channel:orders", "n=1 channel:orders salt"} {
			found := s.visit("find?q="+url.QueryEscape(text), nil).html
			for _, link := range links {
				if !strings.Contains(found, link) {
					t.Errorf("%s does not find the event at %s", text, link)
				}
			}
		}
	})
}
