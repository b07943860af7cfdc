package node

import (
	"fmt"
	"html"
	"net/http"
	"net/http/cookiejar"
	"net/url"
	"regexp"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"penstock/client/apitype"
	"penstock/internal/testkit/bubble"
)

func TestABulkCancellationKeepsTheAgesOfItsCount(t *testing.T) {
	withTrueTime(t, 1, func(t *testing.T, q queues) {
		const route = "emitters/c/w/delayed/cancel"
		q.declare("", "", newBodies(t).timed(atItsTime))
		q.remind("booking", time.Hour, "old")
		time.Sleep(time.Minute)
		q.remind("booking", time.Hour, "recent")

		counted := q.operate(route, params{"until": "30s", "dry_run": true})
		require.EqualValues(t, 1, counted["cancelled"])

		time.Sleep(time.Minute)
		done := q.operate(route, params{"until": "30s", "cursor": counted["start"], "reason": "stale"})
		require.EqualValues(t, 1, done["cancelled"])
	})
}

func TestACursorWorksOnlyForTheRequestThatWasCounted(t *testing.T) {
	withTrueTime(t, 1, func(t *testing.T, q queues) {
		q.declare("", "", newBodies(t).timed(atItsTime))
		q.remind("test", time.Hour, "unwanted")
		q.remind("booking", time.Hour, "wanted")
		time.Sleep(time.Minute)
		cursor := q.operate("emitters/c/w/delayed/cancel", params{"type": "test", "dry_run": true})["start"]

		for name, slip := range map[string]struct{ route, fields string }{
			"no selection":      {"w/delayed/cancel", `"cursor":"%s"`},
			"another selection": {"w/delayed/cancel", `"cursor":"%s","type":"booking"`},
			"another emitter":   {"q/delayed/cancel", `"cursor":"%s","type":"test"`},
			"another action":    {"w/purge", `"cursor":"%s","type":"test"`},
			"an edited cursor":  {"w/delayed/cancel", `"cursor":"1%s","type":"test"`},
			"trailing text":     {"w/delayed/cancel", `"cursor":"%s x","type":"test"`},
		} {
			status, body := q.postJSON("emitters/c/"+slip.route, `{"reason":"r",`+fmt.Sprintf(slip.fields, cursor)+`}`)
			require.Equal(t, http.StatusBadRequest, status, "%s: %s", name, body)
		}
		require.Len(t, q.delayed("w"), 2)
	})
}

func TestTheConsolePurgesOnlyWhatItsButtonHasCounted(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		const emitter = "emitter?channel=orders&name=out"
		s := startSite(t, single(t))
		s.putChannel("orders")
		s.visit(emitter+"&do=pause", url.Values{})
		send := func(events int) {
			for range events {
				ask[any](s.running, "POST /v1/channels/orders/events", `{}`)
			}
		}

		send(3)
		form := regexp.MustCompile(`(?s)action="([^"]*do=purge[^"]*)"(.*?)</form>`).FindStringSubmatch(s.visit(emitter, nil).html)
		require.Contains(t, form[2], "Discard 3 events of orders/out")

		send(2)
		reason := url.Values{"reason": {"a mistake"}}
		require.Equal(t, http.StatusBadRequest, s.visit(emitter+"&do=purge", reason).StatusCode)
		require.Contains(t, s.visit(html.UnescapeString(form[1]), reason).html, "Discarded 3 events")
		require.EqualValues(t, 2, ask[apitype.EmitterDetail](s.running, "GET /v1/emitters/orders/out", "").Ledger.Pending)
	})
}

func TestTheOverviewsLedgerHasAColumnForDiscardedEvents(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		s := startSite(t, single(t))
		s.putChannel("orders")
		s.visit("emitter?channel=orders&name=out&do=pause", url.Values{})
		for range 3 {
			ask[any](s.running, "POST /v1/channels/orders/events", `{}`)
		}
		ask[any](s.running, "POST /v1/emitters/orders/out/purge", `{"reason": "a mistake"}`)
		time.Sleep(time.Minute)

		require.Regexp(t, `(?s)Discarded or lost.*title="3 discarded, 0 lost">\s*3\s`, s.visit("", nil).html)
	})
}

func TestAnEmittersPageOpensWithoutALeaderButOffersNoPurge(t *testing.T) {
	withMailer(t, 3, "none", "", func(t *testing.T, m *mailer) {
		s := &site{running: m.nodes[0], home: "http://" + m.nodes[0].cfg.Node.HTTP + "/console/", browser: bubble.Client(t)}
		s.browser.Jar, _ = cookiejar.New(nil) // This cannot fail without options.
		s.visit("login", url.Values{"token": {s.token}})

		m.post("p1")
		m.nodes[1].stop()
		m.nodes[2].stop()
		time.Sleep(time.Minute)

		began := time.Now()
		shown := s.visit("emitter?channel=c&name=mail", nil)
		require.Less(t, time.Since(began), 5*time.Second)
		require.NotContains(t, shown.html, "do=purge")
		require.Contains(t, shown.html, "Requires a leader")
	})
}
