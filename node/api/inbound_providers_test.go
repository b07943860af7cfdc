package api

import (
	"encoding/base64"
	"fmt"
	"net/url"
	"os"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"penstock/client/apitype"
	"penstock/event"
	"penstock/internal/spec"
)

func basicPassword(password string) string {
	return "Authorization: Basic " + base64.StdEncoding.EncodeToString([]byte("hook:"+password))
}

// recipeExamples has a request for each recipe in providers.yaml. The credential is the first header, and the time is the start
// of virtual time unless the example has its own.
var recipeExamples = map[string]signedExample{
	"shopify": signedExamples["Shopify, the vector of go-shopify"],
	"svix":    signedExamples["Standard Webhooks, the vector of its libraries"],

	"jira": {
		secret:  "example",
		body:    `{"webhookEvent":"jira:issue_created"}`,
		headers: []string{"X-Hub-Signature: sha256=" + hexMAC("example", `{"webhookEvent":"jira:issue_created"}`), "X-Atlassian-Webhook-Identifier: 1", jsonType},
		typ:     "jira:issue_created",
	},
	// webhooks.isSignatureValid of @paddle/paddle-node-sdk 3.10.0 accepts this signature.
	"paddle": {
		secret:  "example",
		body:    `{"event_id":"e1","event_type":"transaction.paid"}`,
		headers: []string{"Paddle-Signature: ts=946684800;h1=beb40d0f6b07d004d85a8cf7cf8a26e88567f0d0acfe0f90dc43347b462c0c10", jsonType},
		typ:     "transaction.paid",
	},
	// WebhooksHelper.verifySignature of the npm package square 46.0.0 accepts this signature.
	"square": {
		secret:  "example",
		body:    `{"event_id":"e1","type":"payment.created"}`,
		headers: []string{"X-Square-Hmacsha256-Signature: 1PVoc62Og1tqVSbYHfXLKTxVNc6JQJB2+50rPdwF16s=", jsonType},
		typ:     "payment.created",
	},
	// Signature.getSignature of @hubspot/api-client 13.5.0 returns this signature.
	"hubspot": {
		secret:  "example",
		body:    `[{"eventId":1,"subscriptionId":2,"portalId":3,"objectId":4,"occurredAt":5,"subscriptionType":"contact.creation"}]`,
		headers: []string{"X-HubSpot-Signature-v3: ZdjTb/phkEM1ydfEM+aB03T9TutEhV1gfjjdA+LC134=", "X-HubSpot-Request-Timestamp: 946684800000", jsonType},
		typ:     "contact.creation",
	},
	"meta": {
		secret:  "example",
		body:    `{"object":"page"}`,
		headers: []string{"X-Hub-Signature-256: sha256=" + hexMAC("example", `{"object":"page"}`), jsonType},
		typ:     "page",
	},
	"zoom": {
		secret:  "example",
		body:    `{"event":"meeting.started"}`,
		headers: []string{"X-Zm-Signature: v0=" + hexMAC("example", `v0:946684800:{"event":"meeting.started"}`), "X-Zm-Request-Timestamp: 946684800", jsonType},
		typ:     "meeting.started",
	},
	"gitlab-signed": func() signedExample {
		x := signedExamples["Standard Webhooks, the vector of its libraries"]
		x.headers, x.typ = append(slices.Clone(x.headers), "X-Gitlab-Event: Push Hook"), "Push Hook"
		return x
	}(),
	"gitlab": {
		secret:  "example",
		body:    `{"object_kind":"push"}`,
		headers: []string{"X-Gitlab-Token: example", "X-Gitlab-Event: Push Hook", "Idempotency-Key: 1", jsonType},
		typ:     "Push Hook",
	},
	"mailgun": {
		secret:  "example",
		body:    `{"event-data":{"id":"a","timestamp":1529006854.329574,"event":"opened"}}`,
		headers: []string{basicPassword("example"), jsonType},
		typ:     "opened",
	},
	"sendgrid": {
		secret:  "example",
		body:    `[{"sg_event_id":"a","event":"open"}]` + "\r\n",
		headers: []string{basicPassword("example"), "Content-Type: application/json;charset=utf-8"},
		typ:     "open",
	},
	"sns": {
		secret:  "example",
		body:    "{\n  \"Type\" : \"Notification\",\n  \"Message\" : \"hello\"\n}",
		headers: []string{basicPassword("example"), "Content-Type: text/plain; charset=UTF-8", "X-Amz-Sns-Message-Id: 1", "X-Amz-Sns-Message-Type: Notification"},
		typ:     "Notification",
	},
	"twilio": {
		secret:  "example",
		body:    "MessageSid=SM1&Body=hi",
		headers: []string{basicPassword("example"), "Content-Type: application/x-www-form-urlencoded", "I-Twilio-Idempotency-Token: 1"},
		typ:     "penstock.event",
	},
}

func TestEachRecipeInTheGuideStoresItsProvidersWebhookOnce(t *testing.T) {
	file, err := os.ReadFile("../../examples/channels/providers.yaml")
	require.NoError(t, err)
	recipes, err := spec.ParseYAML(file)
	require.NoError(t, err)
	require.Len(t, recipes, len(recipeExamples))

	for _, recipe := range recipes {
		t.Run(recipe.Name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) { recipeExamples[recipe.Name].testRecipe(t, recipe) })
		})
	}
}

func (x signedExample) testRecipe(t *testing.T, recipe spec.Channel) {
	time.Sleep(time.Until(time.Unix(x.at, 0)))
	s := newSurface(t)
	recipe.Name = "orders"
	s.putInbound(recipe, *recipe.Inbound, x.secret)

	s.call("POST", inboundPath, x.body, x.headers[1:]...).problem(401, "unauthorized")
	for range 2 {
		s.call("POST", inboundPath, x.body, x.headers...).ok(nil)
	}

	events := s.storedEvents()
	require.Len(t, events, 1)
	require.Equal(t, x.typ, events[0].Type)

	stored := s.get(ordersPath).ok(nil).body
	require.NotContains(t, stored, event.ExtensionInvalid)
	_, credential, _ := strings.Cut(x.headers[0], ": ")
	require.NotContains(t, stored, url.QueryEscape(credential))
}

func TestASharedSecretIsAcceptedOnlyInItsPlace(t *testing.T) {
	s, _, _ := guarded(t)

	s.putInbound(orders(), spec.Inbound{Scheme: spec.SchemeShared}, "hu:sh")
	for _, wrong := range []string{jsonType, basicPassword(""), basicPassword("hu"), basicPassword("hu:shh"), "Authorization: hu:sh"} {
		got := s.call("POST", inboundPath, "{}", wrong)
		got.problem(401, "unauthorized")
		require.Equal(t, `Basic realm="penstock"`, got.header.Get("WWW-Authenticate"))
	}
	require.Empty(t, s.call("POST", inboundPath, "{}", "Origin: https://a.example").header.Get("WWW-Authenticate"))
	for _, secret := range []string{oldSecret, "hu:sh"} {
		require.Empty(t, s.call("POST", inboundPath, "{}", basicPassword(secret)).ok(nil).body)
	}

	s.putInbound(orders(), spec.Inbound{Scheme: spec.SchemeShared, SecretHeader: "X-Key"}, "hu:sh")
	s.call("POST", inboundPath, "{}", basicPassword("hu:sh")).problem(401, "unauthorized")
	s.call("POST", inboundPath, "{}", "X-Key: HU:SH").problem(401, "unauthorized")
	s.call("POST", inboundPath, "{}", "X-Key: hu:sh").ok(nil)
}

func TestTheBasicChallengeSurvivesAnUnusableSecret(t *testing.T) {
	s := newSurface(t)
	s.putInbound(orders(), spec.Inbound{Scheme: spec.SchemeShared}, "")

	require.NotEmpty(t, s.call("POST", inboundPath, "{}").header.Get("WWW-Authenticate"))
	require.Equal(t, 503, s.call("POST", inboundPath, "{}", basicPassword("")).code)
	s.call("POST", inboundPath, "{}", basicPassword(oldSecret)).ok(nil)
}

func TestMetasHandshakeNeedsTheVerifyTokenAndReflectsNoMarkup(t *testing.T) {
	s := newSurface(t)
	t.Setenv("TEST_VERIFY", "verify")
	s.putInbound(orders(), spec.Inbound{Scheme: spec.SchemeMeta, VerifyToken: "${env:TEST_VERIFY}"}, "signing")
	subscribe := func(token, challenge string) response {
		return s.get(inboundPath + "?hub.mode=subscribe&hub.verify_token=" + token + "&hub.challenge=" + url.QueryEscape(challenge))
	}

	require.Equal(t, "1158201444", subscribe("verify", "1158201444").ok(nil).body)
	subscribe("", "1").problem(401, "unauthorized")
	subscribe("signing", "1").problem(401, "unauthorized")
	require.NotContains(t, subscribe("verify", "<script>").problem(400, "bad-request").Detail, "script")

	s.call("POST", inboundPath, "{}", "X-Hub-Signature-256: sha256="+hexMAC("verify", "{}")).problem(401, "unauthorized")
	require.Empty(t, s.storedEvents())
}

func TestZoomsHandshakeIsNoSigningOracle(t *testing.T) {
	s := newSurface(t)
	s.putInbound(orders(), spec.Inbound{Scheme: spec.SchemeZoom}, "new")
	now := fmt.Sprint(time.Now().Unix())
	validate := func(secret, token string) response {
		body := fmt.Sprintf(`{"event":"endpoint.url_validation","payload":{"plainToken":%q}}`, token)
		return s.call("POST", inboundPath, body, jsonType, "X-Zm-Request-Timestamp: "+now, "X-Zm-Signature: v0="+hexMAC(secret, "v0:"+now+":"+body))
	}

	for _, secret := range []string{oldSecret, "new"} {
		want := fmt.Sprintf(`{"plainToken":"a_b-c","encryptedToken":%q}`, hexMAC(secret, "a_b-c"))
		require.JSONEq(t, want, validate(secret, "a_b-c").ok(nil).body)
	}

	validate("guess", "abc").problem(401, "unauthorized")
	for _, token := range []string{"v0:" + now + ":{}", "<b>", "a\n", "", strings.Repeat("a", 257)} {
		validate("new", token).problem(400, "bad-request")
	}
	require.Empty(t, s.storedEvents())
}

func TestARetryWithOtherHeadersIsAPlainDuplicate(t *testing.T) {
	s := newSurface(t)
	s.putInbound(orders(), spec.Inbound{Scheme: spec.SchemeGitHub, Headers: []string{"X-Try"}}, "x")

	var result apitype.SendResult
	for _, try := range []string{"X-Try: 1", "X-Try: 2", "X-Other: 3"} {
		s.call("POST", inboundPath, "{}", "X-Hub-Signature-256: sha256="+hexMAC("x", "{}"), "X-GitHub-Delivery: d", try).ok(&result)
		require.Zero(t, result.Conflicts)
	}

	events := s.storedEvents()
	require.Len(t, events, 1)
	require.Equal(t, map[string]string{"x-try": "1"}, events[0].StoredHeaders().Values)
}

func TestAProducerCannotSupplyStoredHeaders(t *testing.T) {
	const forged = "shopify?x-shopify-shop-domain=victim"
	structured := func(id string) string {
		return fmt.Sprintf(`{"specversion":"1.0","id":%q,"source":"s","type":"t","penstockheaders":%q}`, id, forged)
	}
	s := newSurface(t)
	s.putInbound(orders(), spec.Inbound{Scheme: spec.SchemeShopify}, "x")

	s.call("POST", ordersPath, structured("1"), "Content-Type: application/cloudevents+json").ok(nil)
	s.call("POST", ordersPath, "["+structured("2")+"]", "Content-Type: application/cloudevents-batch+json").ok(nil)
	s.call("POST", ordersPath, "{}", jsonType, "Ce-Specversion: 1.0", "Ce-Id: 3", "Ce-Source: s", "Ce-Type: t", "Ce-Penstockheaders: "+forged).ok(nil)
	s.call("POST", ordersPath, "{}", jsonType, "X-Shopify-Shop-Domain: victim").ok(nil)

	require.Len(t, s.storedEvents(), 4)
	require.NotContains(t, s.get(ordersPath).body, "victim")
}
