package node

import (
	"fmt"
	"net/http"
	"net/http/cookiejar"
	"net/url"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"penstock/client/apitype"
	"penstock/internal/testkit/bubble"
)

// sendOne sends an event, gives its emitter some time, and returns its position.
func (in *incident) sendOne() string {
	sent := ask[apitype.SendResult](in.running, "POST /v1/channels/orders/events?detail=1", `{"n":1}`)
	time.Sleep(2 * time.Second)
	return sent.Events[0].Position.String()
}

// sendAgain confirms "Send again" for an event, and returns the page that follows.
func (in *incident) sendAgain(position string) string {
	return in.postForm("resend?channel=orders&emitter=billing&position=" + position)
}

// postForm posts an empty form to the console, and returns the page that follows, with its notice.
func (in *incident) postForm(address string) string {
	browser := bubble.Client(in.t)
	browser.Jar, _ = cookiejar.New(nil) // never fails
	s := &site{running: in.running, home: "http://" + in.cfg.Node.HTTP + "/console/", browser: browser}

	p := s.visit(address, url.Values{})
	require.Equal(in.t, http.StatusOK, p.StatusCode)
	return p.html
}

func TestSendAgainSaysThatItSendsAPurgedEventToo(t *testing.T) {
	withIncident(t, "none", func(t *testing.T, in *incident) {
		ask[any](in.running, "POST /v1/emitters/orders/billing/pause", "")
		position := in.sendOne()
		ask[any](in.running, "POST /v1/emitters/orders/billing/purge", `{"reason":"must never arrive"}`)
		ask[any](in.running, "POST /v1/emitters/orders/billing/resume", "")
		time.Sleep(2 * time.Second)
		require.Zero(t, in.requests.Load())

		require.Contains(t, in.page("GET", "event?channel=orders&position="+position), "even if it was cancelled or discarded")
		require.Contains(t, in.sendAgain(position), "billing has accepted the event")
		require.EqualValues(t, 1, in.requests.Load())
	})
}

func TestSendAgainShowsTheWarningsOfItsJob(t *testing.T) {
	withIncident(t, "none", func(t *testing.T, in *incident) {
		// This destination deduplicates by batch id, and a job has batch ids of its own.
		ask[apitype.Applied](in.running, "PUT /v1/channels/orders", fmt.Sprintf(`{"semantics":"at-least-once","order":"none",`+
			`"emitters":[{"name":"billing","kind":"webhook","idempotent_by":"compaction-id","webhook":{"url":%q}}]}`, in.url))

		require.Contains(t, in.sendAgain(in.sendOne()), "it will process the events again")
	})
}

func TestSendNowSaysThatItSendsTheWholeBatch(t *testing.T) {
	withIncident(t, "none", func(t *testing.T, in *incident) {
		ask[apitype.Applied](in.running, "PUT /v1/channels/orders", fmt.Sprintf(`{"semantics":"at-least-once","order":"none","emitters":[`+
			`{"name":"billing","kind":"webhook","delay":"1h","batch":{"events":3,"linger":"1m"},"webhook":{"url":%q}}]}`, in.url))
		in.send(3, "order.created")
		delayed := ask[apitype.DelayedPage](in.running, "GET /v1/channels/orders/delayed", "").Events
		require.Len(t, delayed, 3)
		before := in.page("GET", "emitter?channel=orders&name=billing")

		after := in.postForm("delayed?do=send&batched=1&id=" + url.QueryEscape(delayed[0].ID))
		time.Sleep(2 * time.Second)

		// One click has delivered all three events.
		require.EqualValues(t, 3, ask[apitype.Emitter](in.running, "GET /v1/emitters/orders/billing", "").Ledger.Delivered)
		require.Contains(t, before, "batched=1")
		require.Contains(t, before, "together with any other events in its batch")
		require.Contains(t, after, "Any other events in its batch")
	})
}
