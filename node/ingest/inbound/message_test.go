package inbound

import (
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"penstock/event"
	"penstock/internal/spec"
	"penstock/plugin/payload"
)

func channel(in spec.Inbound, idFrom ...string) *spec.Channel {
	return &spec.Channel{Type: "default.type", Source: "/default", Inbound: &in, IDFrom: idFrom}
}

func eventOf(r Request, c *spec.Channel) event.Event {
	return r.Message(c, event.IDKey{1}).Events(event.Limits{}, func() string { return "made" })[0]
}

func poison(e event.Event) string {
	reason, _ := e.Extension(event.ExtensionInvalid)
	return reason
}

func TestAnEventHasItsSendersIDAndTypeAndTheRawBody(t *testing.T) {
	for _, c := range []struct {
		scheme  string
		request Request
	}{
		{spec.SchemeGitHub, request(`{ }`, "X-GitHub-Delivery", "i", "X-GitHub-Event", "t")},
		{spec.SchemeShopify, request(`{ }`, "X-Shopify-Webhook-Id", "i", "X-Shopify-Event-Id", "shared", "X-Shopify-Topic", "t")},
		{spec.SchemeStripe, request(`{"id": "i", "type": "t"}`)},
		{spec.SchemeSlack, request(`{"event_id": "i", "type": "outer", "event": {"type": "t"}}`)},
		{spec.SchemeSlack, request(`trigger_id=i&command=t`)},
		{spec.SchemeSlack, request(`{"trigger_id": "other", "event_id": "i", "type": "t", "command": "other"}`)},
		{spec.SchemeStandard, request(`{"type": "t"}`, "Webhook-Id", "i")},
		{spec.SchemeStandard, request(`{"type": "t"}`, "Svix-Id", "i")},
	} {
		e := eventOf(c.request, channel(spec.Inbound{Scheme: c.scheme}))
		require.Equal(t, "i", e.ID, c.scheme)
		require.Equal(t, "t", e.Type, c.scheme)
		require.Equal(t, "/default", e.Source, c.scheme)
		require.False(t, e.ServerID, c.scheme)
		require.Empty(t, poison(e), c.scheme)
		require.Equal(t, c.request.Body, e.Data)

		at, err := time.Parse(time.RFC3339, e.Time)
		require.NoError(t, err)
		require.True(t, at.Equal(received))
	}
}

func TestAWebhookWithoutAnIDIsNobodysDuplicate(t *testing.T) {
	e := eventOf(request(`{}`), channel(spec.Inbound{Scheme: spec.SchemeHMAC}))
	require.Equal(t, "made", e.ID)
	require.True(t, e.ServerID)
	require.Equal(t, "default.type", e.Type)
	require.Empty(t, poison(e))
}

func TestTheSpecsSelectorsGoBeforeTheSendersPlaces(t *testing.T) {
	in := spec.Inbound{
		Scheme: spec.SchemeStripe,
		ID:     spec.Selector{Header: "Id"},
		Type:   spec.Selector{Field: "/kind"},
		Source: spec.Selector{Field: "/shop"},
		Key:    spec.Selector{Field: "/user"},
	}
	r := request(`{"id": "usual", "type": "usual", "kind": "k", "shop": "/s", "user": "u"}`, "Id", "i")

	for _, c := range []*spec.Channel{channel(in), channel(in, "/shop")} {
		e := eventOf(r, c)
		require.Equal(t, "i", e.ID)
		require.Equal(t, "k", e.Type)
		require.Equal(t, "/s", e.Source)
		require.Equal(t, "u", e.OrderKey())
	}

	derived, err := spec.DeriveID(map[string]any{"user": "u"}, []string{"/user"})
	require.NoError(t, err)
	require.Equal(t, derived, eventOf(r, channel(spec.Inbound{Scheme: spec.SchemeStripe}, "/user")).ID)
}

func TestAWebhookWithoutASelectedValueIsKeptAsPoison(t *testing.T) {
	const body = `{"id": "i"}`
	field, hash := spec.Selector{Field: "/none"}, event.IDKey{1}.ID("inbound data", []byte(body))

	for _, c := range []struct {
		channel    *spec.Channel
		reason, id string
	}{
		{channel(spec.Inbound{Scheme: spec.SchemeStripe, Type: field}), "inbound.type: the request has no value at /none", "i"},
		{channel(spec.Inbound{Scheme: spec.SchemeStripe, Source: field}), "inbound.source", "i"},
		// A replay of the same body is then a duplicate.
		{channel(spec.Inbound{Scheme: spec.SchemeStripe, ID: field}), "inbound.id", hash},
		{channel(spec.Inbound{Scheme: spec.SchemeStripe}, "/none"), "id_from: ", hash},
		// Two webhooks with one body may differ in the header that they lack.
		{channel(spec.Inbound{Scheme: spec.SchemeStripe, ID: spec.Selector{Header: "Id"}}), "no value at Id", "made"},
	} {
		e := eventOf(request(body), c.channel)
		require.Contains(t, poison(e), c.reason)
		require.Equal(t, c.id, e.ID, c.reason)
		require.Equal(t, body, string(e.Data), c.reason)
	}
}

func TestTheUnsignedContentTypeCannotHideTheFieldsOfABody(t *testing.T) {
	const json, text, multipart = "application/json", "text/plain", payload.MultipartForm + "; boundary=b"
	plain, slack := channel(spec.Inbound{Scheme: spec.SchemeHMAC}), channel(spec.Inbound{Scheme: spec.SchemeSlack})
	byField, derived := channel(spec.Inbound{Scheme: spec.SchemeHMAC, ID: spec.Selector{Field: "/id"}}), channel(*plain.Inbound, "/id")

	for _, c := range []struct {
		channel              *spec.Channel
		body, declared, want string
	}{
		{plain, " \n{}", text, json},
		{plain, "[1]", payload.Form, json},
		{slack, "{}", text, json},
		{plain, "{}", "application/vnd.api+json", "application/vnd.api+json"},
		{plain, "{not json", text, text},
		{slack, "{not json", text, text},
		{plain, "\t\r\n[]", "", json},
		{plain, "{}", multipart, json},
		{plain, "--bb\r\n--b\r\nrest", multipart, "application/octet-stream"},
		{byField, "a%5B0%5D.b-c[d]=1", multipart, payload.Form},
		{byField, "some words=1", text, text},
		{plain, "12", text, text},
		{plain, "id=1", text, text},
		{plain, "payload=1", text, payload.Form},
		{slack, "id=1", json, payload.Form},
		{slack, "id=1", payload.Form + "; charset=utf-8", payload.Form + "; charset=utf-8"},
		{byField, "id=1", text, payload.Form},
		{derived, "id=1", text, payload.Form},
		{byField, "some words", text, text},
		{plain, "--b\r\nrest", multipart, multipart},
		{plain, "--a\r\n--b\r\nrest", multipart, "application/octet-stream"},
	} {
		require.Equal(t, c.want, request(c.body, "Content-Type", c.declared).Message(c.channel, event.IDKey{}).contentType, "%q as %s", c.body, c.declared)
	}
}

func TestAnUnstorableContentTypeDoesNotMakePoison(t *testing.T) {
	c := channel(spec.Inbound{Scheme: spec.SchemeStripe})
	for _, parameter := range []string{strings.Repeat("a", event.MaxAttributeBytes), "\xff"} {
		e := eventOf(request(`{"id": "i"}`, "Content-Type", "application/json; a="+parameter), c)

		require.Empty(t, poison(e))
		require.Equal(t, "application/json", e.DataContentType)
	}
}

func TestSlacksHandshakeIsRecognizedOnlyByItsScheme(t *testing.T) {
	for _, c := range []struct {
		scheme, body, response string
		test                   bool
	}{
		{spec.SchemeSlack, `{"type": "url_verification", "challenge": "c"}`, "c", true},
		{spec.SchemeSlack, `ssl_check=1`, "", true},
		{spec.SchemeSlack, `ssl_check=0&command=c`, "", false},
		{spec.SchemeSlack, `{"type": "event_callback", "event": {"type": "url_verification"}}`, "", false},
		{spec.SchemeGitHub, `{"ssl_check": "1"}`, "", false},
		{spec.SchemeSlack, `{"type": "event_callback", "challenge": "c"}`, "", false},
		{spec.SchemeStripe, `{"type": "url_verification", "challenge": "c"}`, "", false},
	} {
		reply, err := request(c.body).Message(channel(spec.Inbound{Scheme: c.scheme}), event.IDKey{}).Handshake(nil)
		require.NoError(t, err)
		require.Equal(t, c.test, reply != nil, c.body)
		if c.test {
			require.Equal(t, c.response, reply.Body)
		}
	}
}

func TestAMultipartFormWithAnEqualsSignInItsBoundaryKeepsItsFields(t *testing.T) {
	c := channel(spec.Inbound{Scheme: spec.SchemeHMAC, ID: spec.Selector{Field: "/id"}})

	// JavaMail and Python's email package write the first two.
	for _, boundary := range []string{"----=_Part_0_1.2", "===============123==", "a=b"} {
		contentType := `multipart/form-data; boundary="` + boundary + `"`
		body := "--" + boundary + "\r\nContent-Disposition: form-data; name=\"id\"\r\n\r\n7\r\n--" + boundary + "--\r\n"

		e := eventOf(request(body, "Content-Type", contentType), c)
		require.Empty(t, poison(e))
		require.Equal(t, contentType, e.DataContentType)
	}
}

func TestAFormThatBeginsWithDashesCannotBeDeclaredMultipart(t *testing.T) {
	c := channel(spec.Inbound{Scheme: spec.SchemeHMAC, ID: spec.Selector{Field: "/id"}})

	for _, body := range []string{"--a=b&id=7", "--a=b&id=7&c=\r\n"} {
		e := eventOf(request(body, "Content-Type", `multipart/form-data; boundary="`+strings.TrimSpace(body[2:])+`"`), c)
		require.Empty(t, poison(e))
		require.Equal(t, "application/x-www-form-urlencoded", e.DataContentType)
	}
}
