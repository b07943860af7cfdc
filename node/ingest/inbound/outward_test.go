package inbound

import (
	"cmp"
	"context"
	"io"
	"maps"
	"net/http"
	"net/http/httptest"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"pgregory.net/rapid"

	"penstock/emit/sink/sinktest"
	"penstock/emit/webhook"
	"penstock/event"
	"penstock/internal/signature"
	"penstock/internal/spec"
)

type secretTexts map[string]string

func (s secretTexts) Read(_ context.Context, ref string) (string, error) { return s[ref], nil }

func drawHMAC(t *rapid.T) spec.HMAC {
	oneOf := func(name string, values ...string) string { return rapid.SampledFrom(values).Draw(t, name) }
	h := spec.HMAC{
		Header:    oneOf("header", "x-sig", "Authorization", "Webhook-Signature", "Idempotency-Key"),
		Prefix:    oneOf("prefix", "", "v1=", "HMAC ", "t"),
		Algorithm: oneOf("algorithm", "", "sha1", "sha256", "sha512"),
		Encoding:  oneOf("encoding", "", "hex", "base64"),
	}
	switch oneOf("timestamp", "none", "header", "list") {
	case "none":
		h.Signed = oneOf("signed", "", "{body}", "a{body}b")
		return h
	case "header":
		h.TimestampHeader = oneOf("timestamp_header", "x-at", "Webhook-Timestamp", "User-Agent")
	case "list":
		h.TimestampPrefix = oneOf("timestamp_prefix", "t=", "v")
		h.Separator = oneOf("separator", "", ",", ";")
	}
	h.TimestampFormat = oneOf("format", "", spec.TimestampSeconds, spec.TimestampMilliseconds, spec.TimestampRFC3339)
	h.Signed = oneOf("signed", "{timestamp}.{body}", "{body}{timestamp}", "v0:{timestamp}:{body}:")
	return h
}

func TestWhateverAnEmitterSignsIsAcceptedAsTheSameEvent(t *testing.T) {
	arrived := make(chan Request, 1)
	web := httptest.NewServer(http.HandlerFunc(func(_ http.ResponseWriter, r *http.Request) {
		body, _ := io.ReadAll(r.Body)
		arrived <- Request{Header: r.Header, Body: body, Received: time.Now()}
	}))
	defer web.Close()
	texts := secretTexts{"${env:A}": "whsec_MfKQ9r8GKYqrTwjUPD8ILPZIo2LaLaSw", "${env:B}": "whsec_C2FVsBQIhrscChlQIMV+b5sSYspob7oD"}
	rapid.Check(t, func(t *rapid.T) {
		in := spec.Inbound{Scheme: rapid.SampledFrom(spec.SigningSchemes()).Draw(t, "scheme")}
		if in.Scheme == spec.SchemeHMAC {
			in.HMAC = drawHMAC(t)
		}
		w := spec.Webhook{URL: web.URL, Scheme: in.Scheme, HMAC: in.HMAC, Secrets: []string{"${env:A}", "${env:B}"}[:rapid.IntRange(1, 2).Draw(t, "secrets")]}
		out := spec.Channel{Name: "c", Semantics: spec.AtLeastOnce, Order: spec.OrderNone, Emitters: []spec.Emitter{{Name: "e", Kind: spec.KindWebhook, Webhook: &w}}}
		out.ApplyDefaults()
		require.NoError(t, out.Validate())
		s, err := webhook.New(webhook.Config{Webhook: w, Secrets: texts})
		require.NoError(t, err)
		defer s.Close()

		data := rapid.OneOf(rapid.SliceOf(rapid.Byte()), rapid.Just([]byte("payload=%7B%22a%22%3A+1%7d&b")), rapid.Just([]byte("{timestamp}{body}"))).Draw(t, "data")
		b := sinktest.Batch("c", string(data))
		sent := b.Event(0)
		sent.ID = rapid.StringMatching(`[!-~ä]{1,20}`).Draw(t, "id")
		sent.Type = rapid.StringMatching(`[a-z_./%]{1,20}`).Draw(t, "type")
		sent.DataKind = event.DataBinary
		sent.DataContentType = rapid.SampledFrom([]string{"", "application/x-www-form-urlencoded", "application/json; charset=utf-8"}).Draw(t, "content type")
		require.True(t, s.Deliver(context.Background(), b).OK)
		got := <-arrived
		require.Equal(t, string(data), string(got.Body))
		require.Equal(t, sent.DataContentType, got.Header.Get("Content-Type"))
		require.Equal(t, sent.WebhookID(), got.Header.Get("Webhook-Id"))
		require.Equal(t, in.Scheme == spec.SchemeStandard, got.Header.Get("Ce-Id") != "")

		hasList := in.Scheme == spec.SchemeStandard || in.Scheme == spec.SchemeStripe || in.HMAC.TimestampPrefix != ""
		for i, ref := range []string{"${env:A}", "${env:B}"} {
			key, err := signature.Key(in.Scheme, texts[ref])
			require.NoError(t, err)
			err = got.Verify(&in, [][]byte{key})
			require.Equal(t, i == 0 || (hasList && len(w.Secrets) == 2), err == nil, "%s: %v", ref, err)
		}
		if in.HMAC.Separator != "" {
			require.Contains(t, got.Header.Get(in.HMAC.Header), in.HMAC.Separator)
		}
		if in.Scheme == spec.SchemeGitHub || in.Scheme == spec.SchemeShopify {
			again := eventOf(got, channel(in))
			require.Equal(t, sent.ID, again.ID)
			require.Equal(t, sent.Type, again.Type)
		}
	})
}

// Shopify's library takes a request with Shopify-Hmac-Sha256 for one of its Events, and then requires all their headers.
func TestAShopifyHandlerGetsTheSetsOfHeadersThatShopifySent(t *testing.T) {
	arrived := make(chan http.Header, 1)
	web := httptest.NewServer(http.HandlerFunc(func(_ http.ResponseWriter, r *http.Request) { arrived <- r.Header }))
	defer web.Close()
	emitter, err := webhook.New(webhook.Config{
		Webhook: spec.Webhook{URL: web.URL, Scheme: spec.SchemeShopify, Secrets: []string{"${env:A}"}},
		Secrets: secretTexts{"${env:A}": "hush"},
	})
	require.NoError(t, err)
	defer emitter.Close()

	// This is the vector of go-shopify, as in the tests of package api.
	const body, signed = `"my secret message"`, "hMTq0K2x7oyOjoBwGYeTj5oxfnaVYXzbanUG9aajpKI="
	classic := map[string]string{
		"X-Shopify-Hmac-Sha256": signed, "X-Shopify-Webhook-Id": "w1", "X-Shopify-Topic": "orders/create", "X-Shopify-Shop-Domain": "a.myshopify.com",
	}
	events := map[string]string{
		"Shopify-Hmac-Sha256": signed, "Shopify-Webhook-Id": "w1", "Shopify-Topic": "Order", "Shopify-Shop-Domain": "a.myshopify.com",
		"Shopify-Api-Version": "unstable", "Shopify-Action": "create", "Shopify-Handle": "new-orders", "Shopify-Triggered-At": "2026-10-01T08:00:00Z",
	}
	both := maps.Clone(classic)
	maps.Copy(both, events)

	channel := &spec.Channel{Source: "/shop", Inbound: &spec.Inbound{Scheme: spec.SchemeShopify}}
	for _, sent := range []map[string]string{classic, events, both} {
		request := Request{Header: http.Header{}, Body: []byte(body), Received: time.Now()}
		for name, value := range sent {
			request.Header.Set(name, value)
		}
		require.NoError(t, request.Verify(channel.Inbound, [][]byte{[]byte("hush")}))
		require.Error(t, request.Verify(channel.Inbound, [][]byte{[]byte("another")}))

		e := request.Message(channel, event.IDKey{}).Events(event.Limits{}, func() string { return "random" })[0]
		require.Equal(t, "w1", e.ID)
		require.Equal(t, cmp.Or(sent["X-Shopify-Topic"], sent["Shopify-Topic"]), e.Type)
		require.NotContains(t, e.StoredHeaders().Values, "shopify-hmac-sha256")

		b := sinktest.Batch("c", body)
		b.Deliveries[0].Event = e
		require.True(t, emitter.Deliver(t.Context(), b).OK)

		got := <-arrived
		for name, value := range sent {
			require.Equal(t, value, got.Get(name), name)
		}
		require.Equal(t, sent["Shopify-Hmac-Sha256"], got.Get("Shopify-Hmac-Sha256"))
	}
}
