package node

import (
	"fmt"
	"net/url"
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
