package node

import (
	"fmt"
	"net/http"
	"net/url"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"penstock/client/apitype"
	"penstock/internal/testkit/bubble"
)

func (in *incident) page(method, address string) string {
	code, html := in.request(method, "/console/"+address, "", nil)
	require.Equal(in.t, http.StatusOK, code, html)
	return html
}

func TestALoginPageStandsOutAmongSuccessfulAttempts(t *testing.T) {
	withIncident(t, "none", func(t *testing.T, in *incident) {
		in.respondWith(func(w http.ResponseWriter, _, _ string) { fmt.Fprint(w, "<html>PRIVATE</html>") })
		in.send(1, "order.paid")
		time.Sleep(8 * time.Second)

		attempts := ask[apitype.EmitterDetail](in.running, "GET /v1/emitters/orders/billing", "").RecentAttempts
		require.Len(t, attempts, 1)
		require.Equal(t, &apitype.ResponseContent{MediaType: "text/html", Bytes: 20}, attempts[0].Content)

		for _, address := range []string{"event?channel=orders&position=" + attempts[0].Position.String(), "emitter?channel=orders&name=billing"} {
			page := in.page("GET", address)
			require.Contains(t, page, "20 bytes of text/html")
			require.NotContains(t, page, "PRIVATE")
		}
	})
}

func TestAnEventAndItsEmitterShowEveryAttempt(t *testing.T) {
	withIncident(t, "none", func(t *testing.T, in *incident) {
		time.Sleep(10 * time.Second) // the history has begun
		in.respondWith(func(w http.ResponseWriter, _, _ string) {
			time.Sleep(40 * time.Millisecond)
			if in.requests.Load() == 1 {
				http.Error(w, "PRIVATE", http.StatusServiceUnavailable)
			}
		})
		in.send(1, "order.paid")
		time.Sleep(8 * time.Second)

		emitter := ask[apitype.EmitterDetail](in.running, "GET /v1/emitters/orders/billing", "")
		require.Len(t, emitter.RecentAttempts, 2)
		first, second := emitter.RecentAttempts[0], emitter.RecentAttempts[1]
		require.Equal(t, "transient", first.Result)
		require.Equal(t, 503, first.Status)
		require.Equal(t, "delivered", second.Result)
		require.Equal(t, 200, second.Status)
		require.InDelta(t, 0.04, time.Duration(second.Took).Seconds(), 0.001)
		require.NotContains(t, fmt.Sprint(emitter.RecentAttempts), "PRIVATE")
		require.Positive(t, emitter.Recent.FailedAttempts)
		require.InDelta(t, 0.04, emitter.Recent.ResponseSeconds, 0.001)

		event := ask[apitype.Event](in.running, "GET /v1/channels/orders/events/"+second.Position.String(), "")
		for i := range emitter.RecentAttempts {
			a := &emitter.RecentAttempts[i]
			require.Equal(t, event.ID, a.EventID)
			require.Equal(t, "order.paid", a.EventType)
			a.EventID, a.EventType = "", "" // An event's own attempts do not repeat them.
		}
		require.Equal(t, emitter.RecentAttempts, event.Deliveries[0].RecentAttempts)
		explained := ask[apitype.Explained](in.running, "GET /v1/events/"+url.PathEscape(event.ID), "")
		require.Equal(t, emitter.RecentAttempts, explained.Events[0].Deliveries[0].RecentAttempts)

		page := in.page("GET", "event?channel=orders&position="+second.Position.String())
		for _, text := range []string{"Attempt returned 503", "Attempt returned 200", "It took 40", emitter.Destination, "Copy as curl"} {
			require.Contains(t, page, text)
		}
		require.NotContains(t, page, "secret-query")
		page = in.page("GET", "emitter?channel=orders&name=billing&last=15m")
		require.Contains(t, page, "failed attempts")
		require.Contains(t, page, "no pending events", "no event is pending, although one was a moment ago")
	})
}

func TestAFailedAttemptIsFoundBehindManySuccesses(t *testing.T) {
	withIncident(t, "none", func(t *testing.T, in *incident) {
		in.respondWith(func(w http.ResponseWriter, eventType, _ string) {
			if eventType == "order.refunded" {
				w.WriteHeader(http.StatusUnprocessableEntity)
			}
		})
		in.send(1, "order.refunded")
		time.Sleep(time.Second)
		in.send(30, "order.paid")
		time.Sleep(time.Second)

		failures := ask[apitype.EmitterDetail](in.running, "GET /v1/emitters/orders/billing?only_failed=1", "").RecentAttempts
		require.NotEmpty(t, failures)
		require.False(t, failures[0].Replay, "the first attempt comes before any redelivery of its dead letter")
		for _, a := range failures {
			require.Equal(t, "order.refunded", a.EventType)
		}
	})
}

func TestAChannelsHistoryCountsRejectionsWhileNothingIsAccepted(t *testing.T) {
	withIncident(t, "none", func(t *testing.T, in *incident) {
		time.Sleep(10 * time.Second) // The history has begun.
		in.send(3, "order.paid")
		time.Sleep(time.Minute)
		for range 2 {
			code, _ := in.request("POST", "/v1/channels/orders/events", "application/cloudevents+json", strings.NewReader("{"))
			require.Equal(t, http.StatusBadRequest, code)
		}
		time.Sleep(20 * time.Second)

		h := ask[apitype.History](in.running, "GET /v1/history?channel=orders", "")
		require.EqualValues(t, 3, h.AcceptedEvents)
		require.EqualValues(t, 2, h.RejectedRequests)
	})
}

func TestOneDeliveredEventIsSentAgainWhileAnOlderOneIsPending(t *testing.T) {
	withIncident(t, "none", func(t *testing.T, in *incident) {
		var paid atomic.Int64
		in.respondWith(func(w http.ResponseWriter, eventType, _ string) {
			if eventType == "order.paid" {
				paid.Add(1)
			} else {
				w.WriteHeader(http.StatusServiceUnavailable)
			}
		})
		in.send(1, "order.stuck")
		in.send(3, "order.paid")
		time.Sleep(5 * time.Second)
		positions := map[string]string{} // by result
		for _, a := range ask[apitype.EmitterDetail](in.running, "GET /v1/emitters/orders/billing", "").RecentAttempts {
			positions[a.Result] = a.Position.String()
		}
		const resend = "resend?channel=orders&emitter=billing&position="
		require.Contains(t, in.page("POST", resend+positions["delivered"]), "Replay returned 200")
		require.EqualValues(t, 4, paid.Load())
		_, trail := in.request("GET", "/v1/audit?action=job.start", "", nil)
		require.Contains(t, trail, "only event number")

		code, page := in.request("POST", "/console/"+resend+positions["transient"], "", nil)
		require.Equal(t, http.StatusConflict, code)
		require.Contains(t, page, "still pending")
	})
}

func TestChannelsShowTheirHealthAndShortSpecs(t *testing.T) {
	withIncident(t, "none", func(t *testing.T, in *incident) {
		require.Contains(t, in.page("GET", "channels"), ">OK<")
		in.respondWith(func(w http.ResponseWriter, _, _ string) { w.WriteHeader(http.StatusBadRequest) })
		in.send(2, "order.paid")
		time.Sleep(5 * time.Second)
		require.NotContains(t, in.page("GET", "channels"), ">OK<")

		editable, defaults, _ := strings.Cut(in.page("GET", "channel?name=orders&tab=spec"), "</textarea>")
		require.NotContains(t, editable, "concurrency:")
		require.Contains(t, defaults, "concurrency:")
		require.Contains(t, in.page("GET", "channel"), "- name: events")
	})
}

func TestClusterShowsTheLogWithItsConfiguredLimit(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		cfg := single(t)
		cfg.WAL.MaxBytes = 256 << 20
		s := startSite(t, cfg)
		s.putChannel("orders")
		page := s.visit("cluster", nil).html
		for _, text := range []string{" of 256 MiB", "Free disk", "Fsync", "TLS is off", "backup"} {
			require.Contains(t, page, text)
		}
	})
}

func TestANodeWithoutTheDemoHasNoButtonForIt(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		s := startSite(t, single(t))
		require.False(t, strings.Contains(s.visit("", nil).html, "demo?"))
		require.Equal(t, http.StatusBadRequest, s.visit("demo?do=fix", url.Values{}).StatusCode)
	})
}
