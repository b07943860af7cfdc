package e2e

import (
	"crypto/hmac"
	"crypto/sha256"
	"fmt"
	"net/http"
	"net/url"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"penstock/client"
	"penstock/client/apitype"
	"penstock/internal/testkit/wait"
)

func cloudEvents(members ...string) []byte {
	for i, m := range members {
		members[i] = `{"specversion":"1.0","source":"/e2e","type":"t",` + m + `}`
	}
	return []byte("[" + strings.Join(members, ",") + "]")
}

// lettersOf waits until an emitter of orders has n dead letters or poison.
func lettersOf(t *testing.T, c *client.Client, emitter string, n uint64) []apitype.DeadLetter {
	t.Helper()
	waitRow(t, c, emitter, func(r apitype.LedgerRow) bool { return r.Dead+r.Poison == n && r.Pending == 0 })
	letters, err := c.DeadLetters(t.Context(), client.DeadLetterFilter{Selector: apitype.Selector{Emitter: emitter}})
	require.NoError(t, err)
	return letters
}

// replayed retries a replay while its emitter starts, and returns the statuses.
func replayed(t *testing.T, c *client.Client, r apitype.ActionRequest) (result apitype.ActionResult) {
	t.Helper()
	wait.For(t, "the emitter takes a replay", func() (err error) {
		if result, err = c.Replay(t.Context(), r); err == nil && result.Counts["not_sent"] > 0 {
			err = fmt.Errorf("%+v", result)
		}
		return err
	})
	return result
}

func TestAReplayOfPoisonReachesOnlyTheEmittersThatSelectIt(t *testing.T) {
	t.Parallel()
	c, acme, globex, pings := startGroup(t, options{Size: 1, Single: true}).client(), startReceiver(t), startReceiver(t), startReceiver(t)
	putOrders(t, c, `"schemas":{"urn:v1":{"required":["n"]}},"on_invalid":"poison"`,
		webhookEmitter("acme", acme.url(), `"filter":"data.tenant == 'acme'"`),
		webhookEmitter("globex", globex.url(), `"filter":"data.tenant == 'globex'","batch":{"events":10}`),
		webhookEmitter("pings", pings.url(), `"types":["ping"]`))

	sendByID(t, c, "orders", cloudEvents(
		`"id":"unknown","dataschema":"urn:v2","data":{"tenant":"acme"}`, `"id":"invalid","dataschema":"urn:v1","data":{"tenant":"acme"}`,
		`"id":"theirs","dataschema":"urn:v2","data":{"tenant":"globex"}`))

	for emitter, want := range map[string]map[string]int{
		"acme": {"delivered": 2, "filtered": 1}, "globex": {"delivered": 1, "filtered": 2}, "pings": {"filtered": 3},
	} {
		require.Equal(t, want, replayed(t, c, apitype.ActionRequest{IDs: ids(lettersOf(t, c, emitter, 3)), Force: true}).Counts, emitter)
		waitRow(t, c, emitter, func(r apitype.LedgerRow) bool { return r.Poison == 0 && r.Filtered == uint64(want["filtered"]) })
	}

	require.Equal(t, map[string]bool{"unknown": true, "invalid": true}, acme.takenIDs(t))
	require.Equal(t, map[string]bool{"theirs": true}, globex.takenIDs(t))
	require.Zero(t, pings.count())

	x, err := c.Explain(t.Context(), "unknown", client.ExplainOptions{})
	require.NoError(t, err)
	require.Equal(t, "filtered", x.Events[0].Deliveries[1].State)
}

func TestAFailedFilterMakesPoisonThatAReplayDecidesAgain(t *testing.T) {
	t.Parallel()
	g := startGroup(t, options{Size: 1, Single: true})
	c, hook, plain := g.client(), startReceiver(t), startReceiver(t)
	apply := func(filter string) {
		putOrders(t, c, "", webhookEmitter("big", hook.url(), `"batch":{"events":10},"filter":"`+filter+`"`), webhookEmitter("all", plain.url(), ""))
	}
	apply("data.price * 2 > 100")
	sendByID(t, c, "orders", cloudEvents(`"id":"60","data":{"price":60}`, `"id":"60.5","data":{"price":60.5}`, `"id":"60.0","data":{"price":60.0}`,
		`"id":"none","data":{"price":null}`, `"id":"high","data":{"price":"4111"}`, `"id":"list","data":{"price":[]}`, `"id":"low","data":{"price":"1"}`))
	letters := lettersOf(t, c, "big", 3)
	require.Equal(t, map[string]bool{"60": true, "60.5": true, "60.0": true}, hook.takenIDs(t))
	require.Equal(t, "the emitter's filter failed: 1:12: * cannot take this string and number", letters[0].Reason)
	require.Equal(t, "the emitter's filter failed: 1:12: * cannot take this list and number", letters[1].Reason)
	waitRow(t, c, "all", func(r apitype.LedgerRow) bool { return r.Delivered == 7 })
	_, metrics := g.nodes[0].ask("", "GET", "/metrics", "")
	require.Contains(t, metrics, `penstock_emit_filter_errors_total{channel="orders",emitter="big"} 3`)

	request := apitype.ActionRequest{IDs: ids(letters), Force: true}
	require.Equal(t, map[string]int{"forbidden": 3}, replayed(t, c, request).Counts)
	apply("double(data.price) * 2 > 100")
	_, err := c.StartJob(t.Context(), apitype.JobRequest{Kind: apitype.JobDeadLetters, Force: true, Selector: apitype.Selector{Channel: "orders", Emitter: "big"}})
	require.NoError(t, err)
	waitRow(t, c, "big", func(r apitype.LedgerRow) bool { return r.Delivered == 4 && r.Filtered == 2 && r.Poison == 1 })
	require.True(t, hook.takenIDs(t)["high"])
}

func TestJSONInBase64HasFields(t *testing.T) {
	t.Parallel()
	c, hook := startGroup(t, options{Size: 1, Single: true}).client(), startReceiver(t)
	putOrders(t, c, `"schema":{"required":["n"]},"key_from":["/n"]`, webhookEmitter("a", hook.url(), `"filter":"data.n == 1"`))
	_, err := c.Send(t.Context(), "orders", cloudEvents(`"id":"a","datacontenttype":"application/json","data_base64":"eyJuIjoxfQ=="`), batchType, client.SendOptions{})
	require.NoError(t, err)
	require.EqualValues(t, 1, waitDelivered(t, c, "orders").Emitters[0].Delivered)
	require.Equal(t, "1", hook.all()[0].header.Get("Ce-Partitionkey"))
}

func TestEverythingSeesTheFieldsOfAForm(t *testing.T) {
	t.Parallel()
	g := startGroup(t, options{Size: 1, Single: true, Env: []string{"PENSTOCK_SECRET_IN=secret"}})
	c, hook := g.client(), startReceiver(t)
	putOrders(t, c, `"inbound":{"scheme":"slack","secrets":["${env:PENSTOCK_SECRET_IN}"]},"schema":{"required":["actions"]},"key_from":["/trigger_id"]`,
		webhookEmitter("a", hook.url(), `"filter":"data.actions[0].action_id == 'approve'"`))

	for i, contentType := range []string{"application/x-www-form-urlencoded", "text/plain"} { // the signature does not cover it
		body := "payload=" + url.QueryEscape(fmt.Sprintf(`{"type":"block_actions","trigger_id":"t%d","actions":[{"action_id":"approve"}]}`, i))
		now, mac := fmt.Sprint(time.Now().Unix()), hmac.New(sha256.New, []byte("secret"))
		mac.Write([]byte("v0:" + now + ":" + body))

		req, err := http.NewRequest(http.MethodPost, "http://"+g.nodes[0].HTTP+"/v1/channels/orders/inbound", strings.NewReader(body))
		require.NoError(t, err)
		req.Header = http.Header{"Content-Type": {contentType}, "X-Slack-Request-Timestamp": {now}, "X-Slack-Signature": {fmt.Sprintf("v0=%x", mac.Sum(nil))}}
		status, response := roundTrip(t, req)
		require.Equal(t, 200, status, response)
	}

	require.EqualValues(t, 2, waitDelivered(t, c, "orders").Emitters[0].Delivered)
	require.Contains(t, []string{"t0", "t1"}, hook.all()[0].header.Get("Ce-Partitionkey"))
}
