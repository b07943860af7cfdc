package clients

import (
	"fmt"
	"io"
	"maps"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"
	"time"

	standardwebhooks "github.com/standard-webhooks/standard-webhooks/libraries/go"
	"github.com/stretchr/testify/require"

	"penstock/emit/sink"
	"penstock/emit/webhook"
	"penstock/event"
	"penstock/internal/spec"
	"penstock/internal/testkit/systems"
)

const (
	oldSecret   = "whsec_dGhlIG9sZCBzZWNyZXQgb2YgdGhlIGVtaXR0ZXI="
	newSecret   = "whsec_dGhlIG5ldyBzZWNyZXQgb2YgdGhlIGVtaXR0ZXI="
	wrongSecret = "whsec_YSBzZWNyZXQgb2Ygc29tZWJvZHkgZWxzZQ=="
)

// deliver makes one attempt with Penstock's webhook emitter, which signs with both secrets. It returns the status.
func deliver(t *testing.T, url string, events ...event.Event) int {
	s, err := webhook.New(webhook.Config{Webhook: spec.Webhook{URL: url, Secrets: []string{oldSecret, newSecret}, Timeout: spec.Duration(patience)}})
	require.NoError(t, err)
	defer s.Close()
	b := sink.Batch{ID: "c0ffee", First: 1, Last: uint64(len(events))}
	for _, e := range events {
		b.Deliveries = append(b.Deliveries, sink.Delivery{Event: e})
	}
	return s.Deliver(t.Context(), &b).Status
}

// signed returns the command that verifies the emitter's request for the events.
func signed(t *testing.T, events ...event.Event) command {
	requests := make(chan command, 1)
	server := httptest.NewServer(http.HandlerFunc(func(_ http.ResponseWriter, r *http.Request) {
		body, _ := io.ReadAll(r.Body) // a part would not be verified
		requests <- command{Op: "verify", Secrets: []string{wrongSecret, newSecret}, Headers: flat(r.Header), Bytes: body}
	}))
	defer server.Close()
	require.Equal(t, http.StatusOK, deliver(t, server.URL, events...))
	return <-requests
}

func TestTheGoVerifierAcceptsOnlyWhatPenstockSigned(t *testing.T) { verifies(t, "go") }

func TestTheOtherVerifiersAcceptOnlyWhatPenstockSigned(t *testing.T) {
	systems.Only(t)
	inParallel(t, verifies, "python", "typescript")
}

func verifies(t *testing.T, language string) {
	d := start(t, language)
	readsEachMode(t, d)
	rejectsForgeries(t, d)
}

func readsEachMode(t *testing.T, d *driver) {
	var events []event.Event
	var want []delivery
	for i, data := range []struct {
		kind              event.DataKind
		contentType, text string
		json              any
	}{
		{event.DataJSON, "", `{"a": "ü"}`, map[string]any{"a": "ü"}},
		{event.DataJSON, "application/vnd.x+json", `"text"`, "text"},
		{event.DataText, "text/plain", "a \"line\"\n", nil},
		{event.DataBinary, "application/octet-stream", "\x00\xff", nil},
		{event.DataBinary, "application/json", "[1]", []any{1.0}},
		{event.DataBinary, "application/json", "{", nil},
		{event.DataBinary, "application/json", "NaN", nil},
		{event.DataBinary, "application/json", strings.Repeat("[", 20_000), nil},
		{event.DataNone, "", "", nil},
	} {
		for _, subject := range []string{"Zürich 100% a+b", strings.Repeat("ü", 2000)} { // the second is too long for binary mode
			e := event.Event{
				ID:              fmt.Sprint("a b+ü%", i, len(subject)),
				Source:          "/café",
				Type:            "paid",
				Subject:         subject,
				DataKind:        data.kind,
				DataContentType: data.contentType,
				Data:            []byte(data.text),
				Extensions:      []event.Extension{{Name: "count", Value: "7", Kind: event.ExtensionInteger}, {Name: "ok", Value: "true", Kind: event.ExtensionBoolean}},
			}
			one := delivery{ID: e.ID, Source: e.Source, Type: e.Type, Mark: e.WebhookID(), JSON: data.json}
			if one.Attributes = map[string]string{"subject": subject, "count": "7", "ok": "true"}; data.json == nil && data.text != "" {
				one.Bytes = e.Data
			}
			events, want = append(events, e), append(want, one)
		}
	}
	read := func(events ...event.Event) []delivery {
		r := d.do(signed(t, events...))
		require.Empty(t, r.Error)
		for _, e := range r.Deliveries {
			maps.DeleteFunc(e.Attributes, func(name, _ string) bool { return want[0].Attributes[name] == "" })
		}
		return r.Deliveries
	}
	for i, e := range events {
		c := signed(t, e)
		binary := c.Headers["Ce-Id"] != ""
		want[i].AttributesSigned = !binary
		require.Equal(t, want[i:i+1], read(e))
		c.StructuredOnly = true
		require.Equal(t, binary, strings.Contains(d.do(c).Error, "binary mode is not accepted"))
		want[i].AttributesSigned = true // in the batch below
	}
	require.Equal(t, want, read(events...))
}

func rejectsForgeries(t *testing.T, d *driver) {
	genuine := signed(t, event.Event{ID: "a", Source: "/s", Type: "t", DataKind: event.DataJSON, Data: []byte(`{"cents":1}`)})
	signer, err := standardwebhooks.NewWebhook(newSecret)
	require.NoError(t, err)
	signAt := func(c *command, offset time.Duration) {
		at := time.Now().Add(offset)
		c.Headers["Webhook-Timestamp"] = fmt.Sprint(at.Unix())
		c.Headers["Webhook-Signature"], err = signer.Sign(c.Headers["Webhook-Id"], at, c.Bytes)
		require.NoError(t, err)
	}
	for name, test := range map[string]struct {
		change func(*command)
		want   string
	}{
		"the other secret":  {func(c *command) { c.Secrets = []string{oldSecret + "\n"} }, ""},
		"no padding":        {func(c *command) { c.Secrets = []string{strings.TrimRight(oldSecret, "=")} }, ""},
		"a short secret":    {func(c *command) { c.Secrets = []string{newSecret, "whsec_MDEyMzQ1Njc4OWFiY2Rl"} }, "16 bytes"},
		"a minute old":      {func(c *command) { signAt(c, -time.Minute) }, ""},
		"a wide tolerance":  {func(c *command) { signAt(c, -10*time.Minute); c.TimeoutMS = 1_200_000 }, ""},
		"too old":           {func(c *command) { signAt(c, -10*time.Minute) }, "webhook-timestamp"},
		"from the future":   {func(c *command) { signAt(c, 10*time.Minute) }, "webhook-timestamp"},
		"a huge timestamp":  {func(c *command) { c.Headers["Webhook-Timestamp"] = strings.Repeat("9", 400) }, "webhook-timestamp"},
		"another timestamp": {func(c *command) { c.Headers["Webhook-Timestamp"] = fmt.Sprint(time.Now().Unix() + 60) }, "no signature"},
		"a wrong secret":    {func(c *command) { c.Secrets = []string{wrongSecret} }, "no signature"},
		"no signature":      {func(c *command) { delete(c.Headers, "Webhook-Signature") }, "no signature"},
		"a short signature": {func(c *command) { c.Headers["Webhook-Signature"] = "v1, ü v1" }, "no signature"},
		"another body":      {func(c *command) { c.Bytes = []byte(`{"cents":9}`) }, "no signature"},
		"another event id":  {func(c *command) { c.Headers["Ce-Id"] = "b" }, "does not match"},
		"a broken event id": {func(c *command) { c.Headers["Ce-Id"] = "%" }, "not verified"},
		"another mode":      {func(c *command) { c.Headers["Content-Type"] = "application/cloudevents+json" }, "not verified"},
		"a dot in the id":   {func(c *command) { c.Headers["Webhook-Id"], c.Bytes = "a.1", []byte("[]"); signAt(c, 0) }, "dot"},
		"too large":         {func(c *command) { c.MaxBytes = 5 }, "5 bytes"},
		"no secret":         {func(c *command) { c.Secrets = nil }, "secret"},
		"an empty secret":   {func(c *command) { c.Secrets = []string{"whsec_"} }, "secret"},
		"a broken secret":   {func(c *command) { c.Secrets = []string{"whsec_not base64!"} }, "secret"},
	} {
		c := genuine
		c.Headers = maps.Clone(c.Headers)
		test.change(&c)
		r := d.do(c)
		require.Contains(t, r.Error, test.want, name)
		require.Equal(t, test.want == "", len(r.Deliveries) == 1, "%s: %s", name, r.Error)
	}
}
