package node

import (
	"fmt"
	"net/http/cookiejar"
	"net/url"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"penstock/client/apitype"
	"penstock/internal/testkit/bubble"
)

func (m *mailer) remedies() (all string) {
	for _, f := range ask[apitype.Status](m.nodes[0], "GET /v1/status", "").Findings {
		all += f.Remedy + "\n"
	}
	return all
}

func (m *mailer) consolePage(path string) string {
	node := m.nodes[0]
	s := &site{running: node, home: "http://" + node.cfg.Node.HTTP + "/console/", browser: bubble.Client(m.t)}
	s.browser.Jar, _ = cookiejar.New(nil)

	s.visit("login", url.Values{"token": {node.token}})
	return s.visit(path, nil).html
}

func TestAdviceAboutAStuckBatchNamesItsSize(t *testing.T) {
	for state, status := range map[string]int64{"retrying": 500, "parked": 422} {
		t.Run(state, func(t *testing.T) {
			withMailer(t, 1, "total", inPairs+`"retry":{"backoff":{"min":"40s","max":"1m"}},`, func(t *testing.T, m *mailer) {
				const size = "a batch of 2 events"
				m.status.Store(status)
				m.post("p1", "r2", "r3", "r4")
				time.Sleep(90 * time.Second)

				require.Contains(t, m.remedies(), size)
				require.Contains(t, m.consolePage("dead-letters?state="+state), size)

				// The first of these events is in the batch, and the second waits behind it.
				for _, id := range []string{"r2", "r3"} {
					e := ask[apitype.Explained](m.nodes[0], "GET /v1/events/"+id, "").Events[0]
					require.Contains(t, m.consolePage("event?channel=c&position="+e.Position.String()), size, id)
				}
			})
		})
	}
}

func TestAnActionOnAParkedBatchSaysWhatItLeavesOrTakesAlong(t *testing.T) {
	withMailer(t, 1, "total", inPairs, func(t *testing.T, m *mailer) {
		m.status.Store(422)
		m.post("p1", "r2")

		const selection = `"channel":"c","emitter":"mail","type":"p","dry_run":true`
		require.EqualValues(t, 1, m.operate("dlq/discard/selected", "{"+selection+"}")["left_parked"])
		require.EqualValues(t, 1, m.operate("jobs", `{"kind":"dead_letters",`+selection+"}")["along"])

		explained := ask[apitype.Explained](m.nodes[0], "GET /v1/events/r2", "").Events[0]
		require.Contains(t, explained.Deliveries[1].Next, "batch of 2 events")
	})
}

func TestAPurgeWithATimeLimitOffersOnlyToListDeadLetters(t *testing.T) {
	withMailer(t, 1, "none", "", func(t *testing.T, m *mailer) {
		m.status.Store(422)
		m.post("p1")
		m.pause()

		for _, request := range []params{{"since": "1s"}, {"until": "1s"}, {"since": "1s", "type": "p", "dry_run": true}} {
			warnings := fmt.Sprint(m.purge(request).Warnings)
			require.Contains(t, warnings, "penstock dlq list c/mail")
			require.NotContains(t, warnings, "dlq discard")
		}
	})
}
