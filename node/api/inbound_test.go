package api

import (
	"context"
	"crypto/hmac"
	"crypto/sha256"
	"fmt"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"penstock/client/apitype"
	"penstock/cluster"
	"penstock/event"
	"penstock/internal/spec"
	"penstock/internal/testkit/bubble"
)

const inboundPath, jsonType = "/v1/channels/orders/inbound", "Content-Type: application/json"

// signedExample is a request whose signature this repository did not compute. The signature is its first header.
type signedExample struct {
	in           spec.Inbound
	secret, body string
	headers      []string
	at           int64 // the signed timestamp, if any
	id, typ      string
}

var signedExamples = map[string]signedExample{
	"GitHub, Validating webhook deliveries": {
		in:     spec.Inbound{Scheme: spec.SchemeGitHub},
		secret: "It's a Secret to Everybody",
		body:   "Hello, World!",
		id:     "d1",
		typ:    "push",
		headers: []string{"X-Hub-Signature-256: sha256=757107ea0eb2509fc211221cce984b8a37570b6d7586c22c46f4379c8b043e17",
			"X-GitHub-Delivery: d1", "X-GitHub-Event: push"},
	},
	"Slack, Verifying requests from Slack": {
		in:     spec.Inbound{Scheme: spec.SchemeSlack},
		secret: "8f742231b10e8888abcd99yyyzzz85a5",
		at:     1531420618,
		id:     "398738663015.47445629121.803a0bc887a14d10d2c447fce8b6703c",
		typ:    "/webhook-collect",
		body: "token=xyzz0WbapA4vBCDEFasx0q6G&team_id=T1DC2JH3J&team_domain=testteamnow&channel_id=G8PSS9T3V&channel_name=foobar" +
			"&user_id=U2CERLKJA&user_name=roadrunner&command=%2Fwebhook-collect&text=&response_url=https%3A%2F%2Fhooks.slack.com" +
			"%2Fcommands%2FT1DC2JH3J%2F397700885554%2F96rGlfmibIGlgcZRskXaIFfN&trigger_id=398738663015.47445629121.803a0bc887a14d10d2c447fce8b6703c",
		headers: []string{"X-Slack-Signature: v0=a2114d57b48eac39b9ad189dd8316235a7b4a8d21a10bd27519666489c69b503",
			"X-Slack-Request-Timestamp: 1531420618", "Content-Type: application/x-www-form-urlencoded"},
	},
	"Standard Webhooks, the vector of its libraries": {
		in:     spec.Inbound{Scheme: spec.SchemeStandard},
		secret: "whsec_MfKQ9r8GKYqrTwjUPD8ILPZIo2LaLaSw",
		at:     1614265330,
		body:   `{"test": 2432232314}`,
		id:     "msg_p5jXN8AQM9LWM0D4loKWxJek",
		typ:    "penstock.event",
		headers: []string{"webhook-signature: v1,AAAA v1,g0hM9SsE+OTPJTGt/tmIKtSyZlE3uFJELVlNIOLJ1OE=",
			"webhook-id: msg_p5jXN8AQM9LWM0D4loKWxJek", "webhook-timestamp: 1614265330", jsonType},
	},
	// webhook.ComputeSignature of github.com/stripe/stripe-go v72.122.0 returns this signature, and its validation
	// accepts the header.
	"Stripe, signed by its Go library": {
		in:      spec.Inbound{Scheme: spec.SchemeStripe},
		secret:  "whsec_example",
		at:      1492774577,
		body:    `{"id":"evt_1","type":"invoice.paid"}`,
		id:      "evt_1",
		typ:     "invoice.paid",
		headers: []string{"Stripe-Signature: t=1492774577,v0=00,v1=00,v1=73fe417faa7fe847614b8b9c2c64a470ec68057235f29edfd83cddea23946d8d", jsonType},
	},
	// From TestVerifyWebhookRequest of github.com/bold-commerce/go-shopify at 043b90b. Shopify does not maintain that
	// library.
	"Shopify, the vector of go-shopify": {
		in:      spec.Inbound{Scheme: spec.SchemeShopify},
		secret:  "hush",
		body:    `"my secret message"`,
		id:      "w1",
		typ:     "orders/create",
		headers: []string{"X-Shopify-Hmac-Sha256: hMTq0K2x7oyOjoBwGYeTj5oxfnaVYXzbanUG9aajpKI=", "X-Shopify-Webhook-Id: w1", "X-Shopify-Topic: orders/create", jsonType},
	},
	"Square, Verify and validate an event notification": {
		in: spec.Inbound{
			Scheme: spec.SchemeHMAC,
			ID:     spec.Selector{Field: "/hello"},
			HMAC:   spec.HMAC{Header: "X-Square-Hmacsha256-Signature", Encoding: "base64", Signed: "https://example.com/webhook{body}"},
		},
		secret:  "asdf1234",
		body:    `{"hello":"world"}`,
		id:      "world",
		typ:     "penstock.event",
		headers: []string{"X-Square-Hmacsha256-Signature: 2kRE5qRU2tR+tBGlDwMEw2avJ7QM4ikPYD/PJ3bd9Og=", jsonType},
	},
	"Jira, Testing the webhook payload validation": {
		in:      spec.Inbound{Scheme: spec.SchemeHMAC, HMAC: spec.HMAC{Header: "X-Hub-Signature", Prefix: "sha256="}, ID: spec.Selector{Header: "Id"}},
		secret:  "It's a Secret to Everybody",
		body:    "Hello World!",
		id:      "7",
		typ:     "penstock.event",
		headers: []string{"X-Hub-Signature: sha256=a4771c39fbe90f317c7824e83ddef3caae9cb3d976c214ace1f2937e133263c9", "Id: 7"},
	},
	"RFC 2202, case 2": {
		in:      spec.Inbound{Scheme: spec.SchemeHMAC, HMAC: spec.HMAC{Header: "Sig", Algorithm: "sha1"}, ID: spec.Selector{Header: "Id"}},
		secret:  "Jefe",
		body:    "what do ya want for nothing?",
		id:      "7",
		typ:     "penstock.event",
		headers: []string{"Sig: effcdf6ae5eb2fa2d27416d5f184df9c259a7c79", "Id: 7"},
	},
	"RFC 4231, case 2": {
		in: spec.Inbound{
			Scheme: spec.SchemeHMAC,
			ID:     spec.Selector{Header: "Id"},
			HMAC:   spec.HMAC{Header: "Sig", Algorithm: "sha512", Signed: "what do {body} for nothing?"},
		},
		secret: "Jefe",
		body:   "ya want",
		id:     "7",
		typ:    "penstock.event",
		headers: []string{"Sig: 164b7a7bfcf819e2e395fbe73b56e0a387bd64222e831fd610270cd7ea250554" +
			"9758bf75c05a994a6d034f65f8f0e6fdcaeab1a34d4a6b4b636e070a38bce737", "Id: 7"},
	},
}

// oldSecret suits every scheme.
const oldSecret = "dGhlIHByZXZpb3VzIHNlY3JldA=="

// putInbound sets two secrets on the channel. The sender uses the second.
func (s *surface) putInbound(c spec.Channel, in spec.Inbound, secret string) {
	s.t.Setenv("TEST_OLD", oldSecret)
	s.t.Setenv("TEST_NEW", secret)
	in.Secrets = []string{"${env:TEST_OLD}", "${env:TEST_NEW}"}
	c.Inbound = &in
	s.Put(c)
}

// storedEvents returns the events of the channel orders.
func (s *surface) storedEvents() (out []event.Event) {
	for line := range strings.Lines(s.get(ordersPath).ok(nil).body) {
		e, err := event.ParseStructured([]byte(line))
		require.NoError(s.t, err)
		out = append(out, e)
	}
	return out
}

func flipBit(s string, i int) string { return s[:i] + string([]byte{s[i] ^ 1}) + s[i+1:] }

func TestInboundAcceptsEachSendersSignatureAndNoOther(t *testing.T) {
	for name, x := range signedExamples {
		t.Run(name, func(t *testing.T) { synctest.Test(t, x.test) })
	}
}

func (x signedExample) test(t *testing.T) {
	s := newSurface(t)
	s.putInbound(orders(), x.in, x.secret)
	rejected := func(body string, headers ...string) string {
		return s.call("POST", inboundPath, body, headers...).problem(401, "unauthorized").Detail
	}
	if x.at != 0 {
		time.Sleep(time.Until(time.Unix(x.at-301, 0)))
		require.Contains(t, rejected(x.body, x.headers...), "timestamp", "from the future")
		time.Sleep(601 * time.Second)
	}
	for i := range len(x.body) {
		rejected(flipBit(x.body, i), x.headers...)
	}
	for i := range 40 {
		rejected(x.body, append([]string{flipBit(x.headers[0], len(x.headers[0])-1-i)}, x.headers[1:]...)...)
	}
	rejected(x.body, x.headers[1:]...)
	t.Setenv("TEST_NEW", "dGhlIHNlY3JldCBvZiBhbm90aGVy")
	rejected(x.body, x.headers...)
	require.Empty(t, s.storedEvents())

	t.Setenv("TEST_NEW", x.secret)
	s.call("POST", inboundPath, x.body, x.headers...).ok(nil)
	s.call("POST", inboundPath, x.body, x.headers...).ok(nil)
	for _, unsigned := range []string{"text/plain", "application/x-www-form-urlencoded"} { // a replay must not hide the id
		headers := slices.DeleteFunc(slices.Clone(x.headers), func(h string) bool { return strings.HasPrefix(h, "Content-Type") })
		s.call("POST", inboundPath, x.body, append(headers, "Content-Type: "+unsigned)...).ok(nil)
	}
	events := s.storedEvents()
	require.Len(t, events, 1)
	require.Equal(t, x.id, events[0].ID)
	require.Equal(t, x.typ, events[0].Type)
	require.Equal(t, x.body, string(events[0].Data))
	if x.at != 0 {
		time.Sleep(time.Second)
		require.Contains(t, rejected(x.body, x.headers...), "timestamp", "too old")
	}
}

func hexMAC(secret, text string) string {
	mac := hmac.New(sha256.New, []byte(secret))
	mac.Write([]byte(text))
	return fmt.Sprintf("%x", mac.Sum(nil))
}

func (s *surface) fromGitHub(secret, body string) response {
	return s.call("POST", inboundPath, body, jsonType, "X-Hub-Signature-256: sha256="+hexMAC(secret, body), "RemoteAddr: 192.0.2.1:1")
}

func TestInboundRejectsNothingForItsContent(t *testing.T) {
	s := newSurface(t, func(c *limits) { c.Limits.EventBytes, c.Limits.BodyBytes = 100, 200 })
	c := orders()
	c.Order, c.OnMissingKey, c.Schema = spec.OrderKey, spec.MissingKeyReject, spec.RawJSON(`{"required":["n"]}`)
	s.putInbound(c, spec.Inbound{Scheme: spec.SchemeGitHub, Key: spec.Selector{Field: "/k"}, Source: spec.Selector{Field: "/s"}}, "x")

	for i, body := range []string{
		`{"k":7,"s":"a","n":1}`, // the only valid one
		`{"k":7,"s":"a"}`, `{"s":"a","n":1}`, `{"k":7,"n":1}`, `{"k":7,"s":"\n","n":1}`, "{\xff\x00", "",
	} {
		var got apitype.SendResult
		s.fromGitHub("x", body).ok(&got)
		require.EqualValues(t, min(i, 1), got.Poisoned, body)
		require.Equal(t, body, string(s.storedEvents()[i].Data))
	}

	valid := s.storedEvents()[0]
	require.Equal(t, "a 7", valid.Source+" "+valid.OrderKey())

	s.fromGitHub("x", strings.Repeat(" ", 201)).problem(413, "too-large")
}

func TestAnInboundWebhookIsLimitedOnlyByTheSizeOfItsBody(t *testing.T) {
	large := `{"text":"` + strings.Repeat("x", 187) + `"}`
	for split, body := range map[string]string{"": large, "/": "[" + large + "]"} {
		s := newSurface(t, func(c *limits) { c.Limits.EventBytes, c.Limits.BodyBytes = 100, len(body) })
		c := orders()
		c.Split = split
		s.putInbound(c, spec.Inbound{Scheme: spec.SchemeGitHub}, "x")

		var got apitype.SendResult
		s.fromGitHub("x", body).ok(&got)

		require.Zero(t, got.Poisoned)
		require.Equal(t, large, string(s.storedEvents()[0].Data))
		require.Equal(t, "application/json", s.storedEvents()[0].DataContentType)
	}
}

func TestInboundRespondsOnlyToASignedChallenge(t *testing.T) {
	s := newSurface(t)
	s.putInbound(orders(), spec.Inbound{Scheme: spec.SchemeSlack}, "x")
	body, now := `{"type":"url_verification","challenge":"abc"}`, fmt.Sprint(time.Now().Unix())
	s.call("POST", inboundPath, body, jsonType).problem(401, "unauthorized")
	got := s.call("POST", inboundPath, body, jsonType, "X-Slack-Request-Timestamp: "+now, "X-Slack-Signature: v0="+hexMAC("x", "v0:"+now+":"+body))
	require.Equal(t, "abc", got.ok(nil).body)
	require.Empty(t, s.storedEvents())
}

func TestSlacksUnsignedCertificateCheckGets200AndLetsNothingIn(t *testing.T) {
	const form = "Content-Type: application/x-www-form-urlencoded"
	s := newSurface(t)
	s.putInbound(orders(), spec.Inbound{Scheme: spec.SchemeSlack}, "x")
	for _, body := range []string{"ssl_check=1", "ssl_check=1&token=xyzz0WbapA4v", "token=xyzz0WbapA4v&ssl_check=1"} {
		require.Empty(t, s.call("POST", inboundPath, body, form).ok(nil).body)
	}
	for _, body := range []string{"ssl_check=1&command=%2Fpay", "command=%2Fpay&ssl_check=1", "ssl_check=1\n", `{"ssl_check":"1"}`} {
		s.call("POST", inboundPath, body, form).problem(401, "unauthorized")
	}
	s.putInbound(orders(), spec.Inbound{Scheme: spec.SchemeGitHub}, "x")
	s.call("POST", inboundPath, "ssl_check=1", form).problem(401, "unauthorized")
	require.Empty(t, s.storedEvents())
}

func TestInboundOpensNothingElse(t *testing.T) {
	s, tokens, _ := guarded(t)
	missing := s.fromGitHub("x", "{}").problem(404, "no-such-channel")
	s.Put(orders())
	require.Equal(t, missing, s.fromGitHub("x", "{}").problem(404, "no-such-channel"))

	s.putInbound(orders(), spec.Inbound{Scheme: spec.SchemeGitHub}, "x")
	s.fromGitHub("x", "{}").ok(nil)
	s.call("POST", inboundPath, "{}", jsonType, "Authorization: Bearer "+tokens["all"]).problem(401, "unauthorized")
	s.call("POST", ordersPath, "{}", jsonType, "X-Hub-Signature-256: sha256="+hexMAC("x", "{}")).problem(401, "unauthorized")

	for i, capacity := 0, true; capacity; i++ {
		_, capacity = s.deps.Ingest.Webhooks.Enter(fmt.Sprint("unauthenticated caller ", i))
	}
	s.fromGitHub("x", "{}").problem(503, "overloaded")
	s.call("POST", ordersPath, "{}", jsonType, "Authorization: Bearer "+tokens["producer"]).ok(nil)
}

func TestAnEmptyInboundSecretVerifiesNothing(t *testing.T) {
	s := newSurface(t)
	s.putInbound(orders(), spec.Inbound{Scheme: spec.SchemeGitHub}, "")
	require.NotContains(t, s.fromGitHub("", "{}").problem(503, "not-ready").Detail, "TEST_NEW")
	s.fromGitHub(oldSecret, "{}").ok(nil)
}

func TestInboundVerifiesAgainAfterTheSpecChanged(t *testing.T) {
	s := newSurface(t)
	s.putInbound(orders(), spec.Inbound{Scheme: spec.SchemeGitHub}, "x")
	s.BeforePropose = func(context.Context, []byte) error {
		s.putInbound(orders(), spec.Inbound{Scheme: spec.SchemeShopify}, "x")
		return nil
	}
	s.fromGitHub("x", "{}").problem(401, "unauthorized")
	require.Empty(t, s.storedEvents())
}

// Behind a proxy, unauthenticated callers and senders have the same address.
func TestAStalledUploadGivesWayToASignedWebhook(t *testing.T) {
	for name, limit := range map[string]func(*limits){
		"requests": func(c *limits) { c.InFlight = 4 },
		"bytes":    func(c *limits) { c.InFlightBytes = 4 },
	} {
		bubble.Run(t, name, func(t *testing.T) {
			s := newSurface(t, limit, func(c *limits) { c.Timeout = time.Minute })
			s.putInbound(orders(), spec.Inbound{Scheme: spec.SchemeGitHub}, "x")
			unauthenticated := bubble.Dial(t, s.serve().Listener.Addr().String())
			fmt.Fprintf(unauthenticated, "POST %s HTTP/1.1\r\nHost: localhost\r\nContent-Length: 9\r\n\r\n{", inboundPath)
			require.Eventually(t, func() bool { _, bytes := s.deps.Ingest.Webhooks.Load(); return bytes > 0 }, time.Minute, time.Millisecond)
			time.Sleep(uploadGrace)

			s.call("POST", inboundPath, "{}", jsonType, "X-Hub-Signature-256: sha256="+hexMAC("x", "{}"), "RemoteAddr: 127.0.0.1:1").ok(nil)
			var status int
			_, err := fmt.Fscanf(unauthenticated, "HTTP/1.1 %d", &status)
			require.NoError(t, err)
			require.Equal(t, 503, status)
		})
	}
}

// The leader refuses the proposals of a removed node before that node has learnt of its removal.
func TestAWebhookThatTheLeaderRefusesFromThisNodeGoesToAnother(t *testing.T) {
	s := newSurface(t)
	s.putInbound(orders(), spec.Inbound{Scheme: spec.SchemeGitHub}, "x")
	s.BeforePropose = func(context.Context, []byte) error {
		return &cluster.ProposeError{Outcome: cluster.NotCommitted, Reason: cluster.ReasonForbidden}
	}

	require.Equal(t, "no", s.fromGitHub("x", "{}").problem(503, "not-committed").Committed)
}
