package node

import (
	"crypto/sha256"
	"fmt"
	"html"
	"net/http"
	"net/url"
	"os"
	"regexp"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"penstock/client/apitype"
	"penstock/internal/testkit/bubble"
	"penstock/internal/testkit/sqsclient"
	"penstock/node/access"
	"penstock/node/config"
)

// declareTwoTeams gives growth.mail and payments a webhook "out" that rejects everything, and three events each. It returns
// the count of the webhooks' requests.
func declareTwoTeams(r *running, order string) *atomic.Int64 {
	requests := new(atomic.Int64)
	server := bubble.Server(r.t, http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		requests.Add(1)
		w.WriteHeader(http.StatusUnprocessableEntity)
	}))

	for _, channel := range []string{"growth.mail", "payments"} {
		ask[apitype.Applied](r, "PUT /v1/channels/"+channel, fmt.Sprintf(`{"semantics":"at-least-once","order":%q,"emitters":[
			{"name":"out","kind":"webhook","webhook":{"url":%q}},
			{"name":"later","kind":"webhook","delay":"1h","webhook":{"url":%[2]q}}]}`, order, server.URL))
		for range 3 {
			ask[apitype.SendResult](r, "POST /v1/channels/"+channel+"/events", "{}")
		}
	}
	time.Sleep(3 * time.Second)
	return requests
}

// Whichever node takes a request, the leader or the emitter's owner must find the same channels in it.
func TestATeamsOperatorDoesItsWorkThroughEveryNode(t *testing.T) {
	team := access.NewToken()
	withTeam := func(c *config.Config) {
		file := t.TempDir() + "/tokens.yaml"
		require.NoError(t, os.WriteFile(file, fmt.Appendf(nil, `tokens: [
			{name: root, hash: "sha256:%x", allow: [admin, operator, "producer:*"]},
			{name: team, hash: "sha256:%x", allow: ["operator:growth.*", "consumer:growth.*"]}]`,
			sha256.Sum256([]byte(sqsclient.Token)), sha256.Sum256([]byte(team))), 0o600))
		c.Auth.Tokens = "${file:" + file + "}"
	}

	withQueues(t, 3, func(t *testing.T, q queues) {
		requests := declareTwoTeams(q.nodes[0], "none")
		for _, n := range q.nodes {
			n.token = team
			post := func(path string, body any) map[string]any { return ask[map[string]any](n, "POST /v1/"+path, body) }
			letterOf := func(channel string) string {
				return ask[apitype.DeadLetterPage](n, "GET /v1/dlq?emitter=out&channel="+channel, "").DeadLetters[0].ID
			}
			own := letterOf("growth.mail")

			// One foreign id rejects the whole request, so the own letter is still there afterwards.
			mixed := fmt.Sprintf(`{"ids":[%q,%q],"reason":"r"}`, own, letterOf("payments"))
			code, _ := n.request("POST", "/v1/dlq/discard", "application/json", strings.NewReader(mixed))
			require.Equal(t, http.StatusForbidden, code)
			_, exported := n.request("GET", "/v1/dlq/export?channel=growth.mail", "", nil)
			require.Contains(t, exported, own)

			// These three each cause one request.
			before := requests.Load()
			delayed := ask[apitype.DelayedPage](n, "GET /v1/channels/growth.mail/delayed", "").Events[0].ID
			post("delayed/"+delayed+"/send", "{}")
			post("dlq/replay", params{"ids": []string{own}})
			post("emitters/growth.mail/out/test", "{}")
			require.Equal(t, before+3, requests.Load())

			post("delayed/"+delayed+"/cancel", `{"reason":"r"}`)
			post("emitters/growth.mail/later/delayed/cancel", `{"type":"none","reason":"r"}`)
			post("emitters/growth.mail/out/retry", "{}")
			post("emitters/growth.mail/out/pause", "{}")
			post("emitters/growth.mail/out/purge", `{"type":"none","reason":"r"}`)
			job := post("jobs", `{"channel":"growth.mail","emitter":"out","kind":"dead_letters"}`)
			post(fmt.Sprint("jobs/", job["id"], "/cancel"), "{}")
			post("emitters/growth.mail/out/resume", "{}")
			require.Contains(t, post("dlq/discard", params{"ids": []string{own}, "reason": "r"})["counts"], "discarded")
			time.Sleep(time.Second)
		}
	}, withTeam)
}

func TestTheSQSPortKeepsATeamsOperatorToItsChannels(t *testing.T) {
	withQueues(t, 1, func(t *testing.T, q queues) {
		q.declare("", "")
		q.send("a")
		own, other := q.as("sameteam"), q.as("otherteam")

		// The pause keeps the move from ending.
		q.operate("emitters/c/q/pause", apitype.ReasonRequest{})
		start := params{"SourceArn": q.ARN()}
		other.rejects("operator", "StartMessageMoveTask", start)
		task := params{"TaskHandle": own.must("StartMessageMoveTask", start).TaskHandle}

		other.rejects("operator", "CancelMessageMoveTask", task)
		own.must("CancelMessageMoveTask", task)

		// Once another team's queue redrives to this one, a move back would write to that team's channel.
		ask[apitype.Applied](q.nodes[0], "PUT /v1/channels/payments", `{"semantics":"at-least-once","order":"none","emitters":[
			{"name":"refunds","kind":"queue","retry":{"max_attempts":3},"queue":{"name":"refunds","redrive":"q"}}]}`)
		own.rejects("payments", "StartMessageMoveTask", start)

		other.rejects("operator", "PurgeQueue", params{})
		own.must("PurgeQueue", params{})
		require.EqualValues(t, 1, q.ledger("c")[0].Discarded)
	})
}

var (
	retryForms  = regexp.MustCompile(`action="([^"]*do=retry[^"]*)"`)
	resumeForms = regexp.MustCompile(`action="([^"]*do=resume[^"]*)"`)
)

func TestTheOverviewFitsATeam(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		s := startSiteWithTokens(t)
		s.token = s.tokens["root"]
		requests := declareTwoTeams(s.running, "total")

		// Both teams have a parked key, but only one is offered a replay.
		whole := s.logIn("growth").html
		require.Contains(t, whole, "payments/out has 1 parked key")
		require.NotContains(t, whole, "replay payments/out")
		require.Equal(t, 1, strings.Count(whole, "Inspect and replay"))
		require.Empty(t, retryForms.FindAllString(whole, -1), "a retry would resend every rejected event")

		narrowed := s.visit("?channel=growth.*", nil).html
		require.Contains(t, narrowed, "growth.mail/out has 1 parked key")
		require.NotContains(t, narrowed, "payments")
		require.Contains(t, s.visit("?channel=growht.*", nil).html, "No channel matches")

		// A button from before the event was parked sends nothing.
		require.Contains(t, s.visit("emitter?channel=growth.mail&name=out&do=retry", url.Values{}).html, "Nothing was retried")
		time.Sleep(time.Second)
		require.EqualValues(t, 2, requests.Load())

		// The current one asks.
		emitter := s.visit("emitter?channel=growth.mail&name=out", nil).html
		require.Contains(t, emitter, "Resend 1 parked event")
		s.visit(html.UnescapeString(retryForms.FindStringSubmatch(emitter)[1]), url.Values{})
		time.Sleep(time.Second)

		// A finding's button leads back to the narrowed page.
		s.visit("emitter?channel=growth.mail&name=out&do=pause", url.Values{})
		time.Sleep(5 * time.Second)
		narrowed = s.visit("?channel=growth.*", nil).html
		after := s.visit(html.UnescapeString(resumeForms.FindStringSubmatch(narrowed)[1]), url.Values{})
		require.Equal(t, "growth.*", after.Request.URL.Query().Get("channel"))
		time.Sleep(time.Second)
		require.EqualValues(t, 3, requests.Load())
	})
}
