package api

import (
	"crypto/hmac"
	"crypto/sha256"
	"encoding/base64"
	"fmt"
	"io"
	"net/http/httptest"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"penstock/client/apitype"
	"penstock/cluster"
	"penstock/fsm/command"
	"penstock/internal/limit/unauthenticated"
	"penstock/internal/spec"
)

func TestUnauthenticatedCallersShareOneCatchUpASecond(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newSurface(t)
		for i := range 300 {
			s.call("POST", fmt.Sprintf("/v1/channels/c%d/inbound", i), "", fmt.Sprintf("RemoteAddr: 192.0.2.%d:1", i%256)).problem(404, "no-such-channel")
			time.Sleep(10 * time.Millisecond)
		}
		require.EqualValues(t, 3, s.ReadIndexCalls.Load())

		s.ReadIndexError = cluster.ErrNoLeader
		for range 2 { // a node that may be behind does not say that the channel is missing
			require.Equal(t, 503, s.fromGitHub("x", "{}").code)
		}
	})
}

func TestInboundWebhooksOfOneIPv6NetworkHaveOneQuota(t *testing.T) {
	s := newSurface(t)
	s.putInbound(orders(), spec.Inbound{Scheme: spec.SchemeGitHub}, "x")
	for capacity := true; capacity; {
		_, capacity = s.deps.Ingest.Webhooks.Enter("2001:db8::/64")
	}
	signature := "X-Hub-Signature-256: sha256=" + hexMAC("x", "{}")
	s.call("POST", inboundPath, "{}", jsonType, signature, "RemoteAddr: [2001:db8::7]:1").problem(503, "overloaded")
	s.call("POST", inboundPath, "{}", jsonType, signature, "RemoteAddr: [2001:db8:0:1::7]:1").ok(nil)
}

func TestTheBordersOfASignedTextCannotBeMoved(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newSurface(t)
		s.putInbound(orders(), spec.Inbound{Scheme: spec.SchemeStandard}, "whsec_MDEyMzQ1Njc4OWFiY2RlZg")
		now := fmt.Sprint(time.Now().Unix())
		post := func(id, body string, more ...string) response {
			mac := hmac.New(sha256.New, []byte("0123456789abcdef"))
			mac.Write([]byte(id + "." + now + "." + body))
			signature := "Webhook-Signature: v1," + base64.StdEncoding.EncodeToString(mac.Sum(nil))
			return s.call("POST", inboundPath, body, append(more, "Webhook-Id: "+id, "Webhook-Timestamp: "+now, signature)...)
		}
		// The sender signed this text long ago, as the webhook msg1 with a note of the attacker.
		require.Contains(t, post(`msg1.1000.{"note":"`, `type=payment.succeeded&"}`).problem(401, "unauthorized").Detail, "dot")
		post("msg1", "{}", "Svix-Id: msg2").problem(401, "unauthorized")
		post("msg1", "{}").ok(nil)

		s.putInbound(orders(), spec.Inbound{Scheme: spec.SchemeHMAC, HMAC: spec.HMAC{Header: "Sig", TimestampHeader: "At", Signed: "{body}{timestamp}"}}, "x")
		signature := "Sig: " + hexMAC("x", "n=100"+now)
		s.call("POST", inboundPath, "n=100", signature, "At: "+now).ok(nil)
		s.call("POST", inboundPath, "n=10", signature, "At: 0"+now).problem(401, "unauthorized")
	})
}

func TestAnotherContentTypeDoesNotMakeAReplayNew(t *testing.T) {
	for name, test := range map[string]struct {
		idFrom   []string
		selector spec.Selector
		body     string
		poison   int
	}{
		"id_from":                {idFrom: []string{"/n"}, body: `{"n":1}`},
		"id_from without the id": {idFrom: []string{"/n"}, body: `{}`, poison: 1},
		"a field of a form":      {selector: spec.Selector{Field: "/n"}, body: `n=1`},
		"a missing field":        {selector: spec.Selector{Field: "/n"}, body: `{broken`, poison: 1},
	} {
		t.Run(name, func(t *testing.T) {
			s, c := newSurface(t), orders()
			c.IDFrom = test.idFrom
			s.putInbound(c, spec.Inbound{Scheme: spec.SchemeGitHub, ID: test.selector}, "x")

			types := []string{"application/json", "text/plain", "application/x-www-form-urlencoded", "not a type", ""}
			if test.body[0] != '{' {
				types[0], types[2] = types[2], types[0]
			}

			for i, contentType := range types {
				var got apitype.SendResult
				s.call("POST", inboundPath, test.body, "Content-Type: "+contentType, "X-Hub-Signature-256: sha256="+hexMAC("x", test.body)).ok(&got)
				require.Equal(t, min(i, 1), got.Duplicates, contentType)
				require.Equal(t, test.poison*(1-min(i, 1)), got.Poisoned, contentType)
			}
		})
	}
}

func TestAReplayCannotChooseAnotherBoundary(t *testing.T) {
	s := newSurface(t)
	s.putInbound(orders(), spec.Inbound{Scheme: spec.SchemeGitHub, ID: spec.Selector{Field: "/id"}}, "x")
	part := func(boundary, name, value string) string {
		return "--" + boundary + "\r\nContent-Disposition: form-data; name=" + name + "\r\n\r\n" + value + "\r\n"
	}
	body := part("real", "id", "1") + part("real", "note", part("fake", "id", "2")+"--fake--") + "--real--\r\n"
	for poison, boundary := range []string{"real", "fake"} {
		var got apitype.SendResult
		s.call("POST", inboundPath, body, "Content-Type: multipart/form-data; boundary="+boundary, "X-Hub-Signature-256: sha256="+hexMAC("x", body)).ok(&got)
		require.Equal(t, poison, got.Poisoned, boundary)
	}
}

// applyStripe applies an exactly-once channel, and returns the warnings.
func (s *surface) applyStripe(inbound, more string) []string {
	s.t.Setenv("TEST_NEW", "x")
	var applied struct{ Warnings []string }
	s.call("PUT", "/v1/channels/orders", `{"semantics":"exactly-once","order":"none",
		"inbound":{"scheme":"stripe","secrets":["${env:TEST_NEW}"]`+inbound+`}`+more+`}`, jsonType).ok(&applied)
	return applied.Warnings
}

func TestAToleranceBeyondTheDedupWindowGetsAWarning(t *testing.T) {
	s := newSurface(t)
	require.Empty(t, s.applyStripe(`,"tolerance":"24h"`, ""))
	require.Contains(t, fmt.Sprint(s.applyStripe(`,"tolerance":"1h"`, `,"dedup":{"window":"90m"}`)), "twice inbound.tolerance")
}

func TestTheDefaultWindowCoversTheSendersRetries(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newSurface(t)
		require.Empty(t, s.applyStripe("", `,"dedup":{"max_keys":1000}`))

		for i, wait := range []time.Duration{0, 700 * time.Second, 71 * time.Hour} {
			time.Sleep(wait)
			s.Advance(wait)
			body, now := `{"id":"evt_1"}`, fmt.Sprint(time.Now().Unix())
			s.Commit(command.Tick{})
			var got apitype.SendResult
			s.call("POST", inboundPath, body, jsonType, "Stripe-Signature: t="+now+",v1="+hexMAC("x", now+"."+body)).ok(&got)
			require.Equal(t, min(i, 1), got.Duplicates, wait)
		}

		require.Contains(t, fmt.Sprint(s.applyStripe("", `,"dedup":{"window":"10m"}`)), "a webhook for 72h")
	})
}

// paidInput is the input of an unauthenticated caller who must wait for seconds to pay for it.
type paidInput struct{ account *unauthenticated.Account }

func (p paidInput) Read([]byte) (int, error) { return 0, p.account.Received(make([]byte, 16<<20)) }

func TestAnEvictedUploadStopsWaitingForItsTurn(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newSurface(t, func(c *limits) { c.InFlight = 4 })
		s.putInbound(orders(), spec.Inbound{Scheme: spec.SchemeGitHub}, "x")
		account := unauthenticated.NewBudget(1).Open("127.0.0.1")
		defer account.Close()
		r := httptest.NewRequestWithContext(unauthenticated.With(t.Context(), account), "POST", inboundPath, io.MultiReader(strings.NewReader("{"), paidInput{account}))
		r.RemoteAddr = "127.0.0.1:1"
		go s.api.ServeHTTP(httptest.NewRecorder(), r)
		time.Sleep(uploadGrace)

		start := time.Now()
		s.fromGitHub("x", "{}").ok(nil)
		require.Zero(t, time.Since(start))
	})
}
