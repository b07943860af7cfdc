package node

import (
	"fmt"
	"html"
	"net/http"
	"net/http/cookiejar"
	"net/url"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"penstock/client/apitype"
	"penstock/internal/testkit/bubble"
)

// These tests confirm a form after its page has gone out of date, which an open dialog does because it stops the live refresh.

func browserAt(r *running) *site {
	s := &site{running: r, home: "http://" + r.cfg.Node.HTTP + "/console/", browser: bubble.Client(r.t)}
	s.browser.Jar, _ = cookiejar.New(nil) // never fails
	return s
}

// formOn returns the address of a page's first form that has this text in its address.
func (s *site) formOn(page, text string) string {
	s.t.Helper()
	for _, form := range postPattern.FindAllStringSubmatch(s.visit(page, nil).html, -1) {
		if address := html.UnescapeString(form[1]); strings.Contains(address, text) {
			return address
		}
	}
	require.FailNow(s.t, page+" has no form with "+text)
	return ""
}

func (s *site) confirm(form string) string { return s.visit(form, url.Values{"reason": {"test"}}).html }

func (in *incident) failWith(status int) {
	in.respondWith(func(w http.ResponseWriter, _, _ string) { w.WriteHeader(status) })
}

func (in *incident) billing() apitype.LedgerRow {
	return ask[apitype.Emitter](in.running, "GET /v1/emitters/orders/billing", "").Ledger
}

func TestADiscardDoesNotCallEventsFinishedThatHaveOnlyLeftTheirGroup(t *testing.T) {
	withIncident(t, "key", func(t *testing.T, in *incident) {
		s := browserAt(in.running)
		in.rejectRefunds("no such order")
		in.send(1, "order.refunded")
		time.Sleep(30 * time.Second)
		discard := s.formOn("dead-letters", "discard?")

		in.failWith(http.StatusBadRequest)
		ask[apitype.Retried](in.running, "POST /v1/emitters/orders/billing/retry", "")
		time.Sleep(30 * time.Second)

		after := s.confirm(discard)
		require.EqualValues(t, 1, in.billing().Parked)
		require.NotContains(t, after, "already replayed or discarded")
		require.Contains(t, after, "may have failed again")
	})
}

func TestADiscardSaysThatItHasMissedSomeOfTheConfirmedEvents(t *testing.T) {
	withIncident(t, "key", func(t *testing.T, in *incident) {
		s := browserAt(in.running)
		in.rejectRefunds("no such order")
		in.send(2, "order.refunded")
		time.Sleep(30 * time.Second)
		discard := s.formOn("dead-letters", "discard?")
		require.Contains(t, discard, "count=2")

		in.failWith(http.StatusBadRequest)
		ask[apitype.ActionResult](in.running, "POST /v1/dlq/replay", apitype.ActionRequest{IDs: []string{in.groups("").Groups[0].Example}})
		time.Sleep(30 * time.Second)

		after := s.confirm(discard)
		require.EqualValues(t, 1, in.billing().Parked)
		require.Contains(t, after, "Discarded 1 event of the 2 that you confirmed")
	})
}

func TestALateActionOnADelayedEventDoesNotCallADeadLetterFinished(t *testing.T) {
	for _, verb := range []string{"cancel", "send"} {
		t.Run(verb, func(t *testing.T) {
			withIncident(t, "none", func(t *testing.T, in *incident) {
				s := browserAt(in.running)
				ask[apitype.Applied](in.running, "PUT /v1/channels/orders", fmt.Sprintf(`{"semantics":"at-least-once","order":"none",`+
					`"emitters":[{"name":"billing","kind":"webhook","delay":"1m","webhook":{"url":%q}}]}`, in.url))
				in.rejectRefunds("no such order")
				in.send(1, "order.refunded")
				form := s.formOn("emitter?channel=orders&name=billing", "do="+verb)
				time.Sleep(2 * time.Minute)

				after := s.confirm(form)
				require.EqualValues(t, 1, in.billing().Dead)
				require.NotContains(t, after, "already delivered or discarded")
				require.Contains(t, after, "may be a dead letter")
			})
		})
	}
}

func TestARetryResendsNoMoreParkedEventsThanWereConfirmed(t *testing.T) {
	withIncident(t, "key", func(t *testing.T, in *incident) {
		const page = "emitter?channel=orders&name=billing"
		s := browserAt(in.running)
		in.rejectRefunds("no such order")
		in.send(1, "order.refunded")
		time.Sleep(30 * time.Second)
		retryOne := s.formOn(page, "do=retry")

		in.send(2, "order.refunded")
		time.Sleep(30 * time.Second)
		in.fix()

		after := s.confirm(retryOne)
		time.Sleep(5 * time.Second)
		require.EqualValues(t, 3, in.billing().Parked)
		require.Contains(t, after, "A retry would resend 3 parked events")

		s.confirm(s.formOn(page, "do=retry"))
		time.Sleep(5 * time.Second)
		require.EqualValues(t, 3, in.billing().Delivered)
	})
}

func TestAMoveSaysThatItTakesLaterArrivalsToo(t *testing.T) {
	withIncident(t, "none", func(t *testing.T, in *incident) {
		const page = "emitter?channel=orders&name=work"
		const withQueue = `{"semantics":"at-least-once","order":"none","emitters":[{"name":"work","kind":"queue","queue":{"name":%q}}]}`
		ask[apitype.Applied](in.running, "PUT /v1/channels/orders", fmt.Sprintf(withQueue, "from"))
		ask[apitype.Applied](in.running, "PUT /v1/channels/other", fmt.Sprintf(withQueue, "to"))
		s := browserAt(in.running)
		in.send(1, "order.created")
		before, move := s.visit(page, nil).html, s.formOn(page, "do=move")

		in.send(4, "order.created")
		s.visit(move, url.Values{"to": {"to"}, "reason": {"test"}})
		time.Sleep(10 * time.Second)

		require.EqualValues(t, 5, ask[apitype.Emitter](in.running, "GET /v1/emitters/other/work", "").Ledger.Pending)
		require.NotContains(t, before, "up to 1 event")
		require.Contains(t, before, "Move all waiting events (1 so far)")
	})
}
