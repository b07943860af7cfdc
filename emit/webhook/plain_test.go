package webhook

import (
	"encoding/json"
	"net/http"
	"strings"
	"testing"
	"time"

	standardwebhooks "github.com/standard-webhooks/standard-webhooks/libraries/go"
	"github.com/stretchr/testify/require"

	"penstock/emit/sink/sinktest"
	"penstock/event"
	"penstock/internal/delivery"
	"penstock/internal/spec"
)

func inPlainMode(c *Config) { c.Webhook.Mode = spec.ModePlain }

func withBodyFields(values map[string]string) func(*Config) {
	return func(c *Config) { c.Webhook.Fields = values }
}

func TestPlainModeSendsOnlyTheDataWithItsIDAndSignature(t *testing.T) {
	t.Setenv("PENSTOCK_TEST_KEY", secretOne)
	verifier, err := standardwebhooks.NewWebhook(secretOne)
	require.NoError(t, err)
	r := newReceiver(t)
	s := newSink(t, r.URL, inPlainMode, withSigningSecrets("${env:PENSTOCK_TEST_KEY}"))

	for _, c := range []struct {
		kind                 event.DataKind
		data, declared, sent string
	}{
		{kind: event.DataJSON, data: "{\"n\": 1.10}\n", sent: "application/json"},
		{kind: event.DataJSON, data: "{}", declared: structuredType, sent: structuredType},
		{kind: event.DataText, data: "a=b+c", declared: "application/x-www-form-urlencoded", sent: "application/x-www-form-urlencoded"},
		{kind: event.DataBinary, data: "\x00\xff", sent: ""},
		{kind: event.DataNone, sent: ""},
	} {
		b := sinktest.Batch("c", c.data)
		e := b.Event(0)
		e.DataKind = c.kind
		e.DataContentType = c.declared

		// In binary mode, such a large attribute would switch the request to structured mode.
		e.Subject = strings.Repeat("x", maxBinaryHeaderBytes)

		require.True(t, s.Deliver(t.Context(), b).OK)
		got := r.last(t)
		require.Equal(t, c.data, string(got.body))
		require.Equal(t, c.sent, got.header.Get("Content-Type"))
		require.Equal(t, e.WebhookID(), got.header.Get(HeaderID))
		require.NoError(t, verifier.Verify(got.body, got.header))
		for name := range got.header {
			require.NotContains(t, name, "Ce-")
		}
	}
}

func TestAPlainBatchIsAnArrayWithAnElementForEachEvent(t *testing.T) {
	r := newReceiver(t)
	b := sinktest.Batch("c", `{"n": 1.10}`, "a\"\n", "\xff", "")
	b.Event(1).DataKind = event.DataText
	b.Event(2).DataKind = event.DataBinary
	b.Event(3).DataKind = event.DataNone
	s := newSink(t, r.URL, inPlainMode, func(c *Config) { c.BatchEvents = 4 })

	require.True(t, s.Deliver(t.Context(), b).OK)
	got := r.last(t)
	require.Equal(t, `[{"n": 1.10},"a\"\n","/w==",null]`, string(got.body))
	require.Equal(t, "application/json", got.header.Get("Content-Type"))
	require.Equal(t, "c", got.header.Get(HeaderID))

	require.True(t, s.Deliver(t.Context(), sinktest.Batch("c", "{}")).OK)
	require.Equal(t, "[{}]", string(r.last(t).body), "a batch that has closed with one event")
}

// net/http silently repeats a request that it considers idempotent if a reused connection breaks. The sink must prevent that
// for every method, and report a failed attempt instead.
func TestNoMethodIsResentOnALostConnection(t *testing.T) {
	for _, method := range []string{"POST", "PUT", "PATCH", "DELETE"} {
		for _, data := range []string{"1", ""} {
			r := newReceiver(t)

			// The second request reuses the connection of the first, and loses it.
			r.response = func(w http.ResponseWriter, req *http.Request) {
				if req.Method != method || len(r.all()) == 2 {
					panic(http.ErrAbortHandler)
				}
			}
			s := newSink(t, r.URL, inPlainMode, func(c *Config) {
				c.Webhook.Method = method
				c.Webhook.Headers = map[string]string{"Idempotency-Key": "k"}
			})

			require.True(t, s.Deliver(t.Context(), sinktest.Batch("c", data)).OK, method)
			require.False(t, s.Deliver(t.Context(), sinktest.Batch("c", data)).OK, method)
			require.Len(t, r.all(), 2, method)
			require.Equal(t, data, string(r.last(t).body))
		}
	}
}

// webhook.fields sets a value at a JSON pointer in the body. It replaces every member of that name, however it is escaped,
// and leaves the other values exactly as they were written.
func TestFieldsReplaceTheEventsValuesAndLeaveTheRestAsItIs(t *testing.T) {
	t.Setenv("PENSTOCK_TEST_FIELD", `s"1`)
	t.Setenv("PENSTOCK_TEST_KEY", secretOne)
	verifier, err := standardwebhooks.NewWebhook(secretOne)
	require.NoError(t, err)

	for _, c := range []struct{ pointer, data, want string }{
		{pointer: "/key", data: ` { } `, want: `{"key":"s\"1"}`},
		{
			pointer: "/key",
			data:    `{"z": 1.10,"a":[12345678901234567890, "\u00e4"],"z":1e400}`,
			want:    `{"z": 1.10,"a":[12345678901234567890, "\u00e4"],"z":1e400,"key":"s\"1"}`,
		},
		{pointer: "/key", data: `{"key":1,"a":{"key":2},"k\u0065y":3,"key":{}}`, want: `{"a":{"key":2},"key":"s\"1"}`},
		{pointer: "/key", data: `{"key":1,"KEY":2}`, want: `{"KEY":2,"key":"s\"1"}`},
		{pointer: "/key", data: `{"a":"${env:PENSTOCK_TEST_KEY}"}`, want: `{"a":"${env:PENSTOCK_TEST_KEY}","key":"s\"1"}`},
		{pointer: "/a/b", data: `{}`, want: `{"a":{"b":"s\"1"}}`},
		{pointer: "/a/b", data: `{"a":{"b":1},"\u0061":{"b":2,"c":3},"A":{"b":4}}`, want: `{"A":{"b":4},"a":{"c":3,"b":"s\"1"}}`},
		{pointer: "/a~1b~01", data: `{"a\/b~1":1}`, want: `{"a/b~1":"s\"1"}`},
	} {
		r := newReceiver(t)
		s := newSink(t, r.URL, inPlainMode, withSigningSecrets("${env:PENSTOCK_TEST_KEY}"), withBodyFields(map[string]string{c.pointer: "${env:PENSTOCK_TEST_FIELD}"}))
		b := sinktest.Batch("c", c.data)
		b.Event(0).DataContentType = "application/json; charset=utf-7"

		require.True(t, s.Deliver(t.Context(), b).OK, c.data)
		got := r.last(t)
		require.Equal(t, c.want, string(got.body))
		require.Equal(t, "application/json", got.header.Get("Content-Type"))
		require.NoError(t, verifier.Verify(got.body, got.header))
		require.Equal(t, c.data, string(b.Event(0).Data), "other emitters share the event")
	}
}

// webhook.fields sets /a/b in the body, so the data and any member "a" must be JSON objects. Other events can never be sent
// (they are poison), and the reason does not quote them.
func TestFieldsSendNothingUnlessTheDataIsAnObject(t *testing.T) {
	r := newReceiver(t)
	s := newSink(t, r.URL, inPlainMode, withBodyFields(map[string]string{"/a/b": "v"}))

	for data, kind := range map[string]event.DataKind{
		`[{}]`: event.DataJSON, `"{}"`: event.DataJSON, `null`: event.DataJSON, `{"a":"private"}`: event.DataJSON, `{"a":[]}`: event.DataJSON,
		`{"a"`: event.DataJSON, `{}`: event.DataText, ``: event.DataNone,
	} {
		b := sinktest.Batch("c", data)
		b.Event(0).DataKind = kind

		result := s.Deliver(t.Context(), b)
		require.Equal(t, delivery.ClassPoison, result.Class, data)
		require.Regexp(t, "^nothing was sent: webhook.fields: .* is not a JSON object$", result.Reason)
		require.NotContains(t, result.Reason, "private")
	}
	require.Empty(t, r.all())
}

// The values that webhook.fields adds to a body may be secret, so they are scrubbed from a response that echoes them.
func TestAResponseThatQuotesTheBodyShowsNoField(t *testing.T) {
	t.Setenv("PENSTOCK_TEST_FIELD", `Q"Q<Q\Q"Q&Q`)

	// The destination quotes the body in three encodings. Any Q or Z in the result would be a piece of a field.
	r := newReceiver(t)
	r.response = func(w http.ResponseWriter, _ *http.Request) {
		sent := r.last(t).body
		escapedAgain, _ := json.Marshal(string(sent))
		w.WriteHeader(http.StatusBadRequest)
		_, _ = w.Write([]byte(string(sent) + string(escapedAgain) + string(event.AppendQuoted(nil, sent))))
	}
	s := newSink(t, r.URL, inPlainMode, withBodyFields(map[string]string{"/a": "${env:PENSTOCK_TEST_FIELD}", "/b": "Z\"Z>Z\nZ\"Z\fZ"}))

	shown := s.Deliver(t.Context(), sinktest.Batch("c", `{"n":"visible"}`)).Body.For(asConsumer)
	require.Contains(t, shown, "visible")
	require.NotRegexp(t, "[QZ]", shown)
}

// webhook.fields works on single events, but a larger batch may date from before it was set. Each event then gets its own
// request and its own result.
func TestABatchFromBeforeTheSpecNeededSingleEventsIsSentOneByOne(t *testing.T) {
	r := newReceiver(t)
	r.response = func(w http.ResponseWriter, _ *http.Request) {
		if strings.Contains(string(r.last(t).body), "busy") {
			w.WriteHeader(http.StatusServiceUnavailable)
		}
	}
	s := newSink(t, r.URL, inPlainMode, withBodyFields(map[string]string{"/k": "v"}))

	// Event 2 is no object, so it cannot take the field. The failure of event 4 ends the attempt before 5 is sent.
	b := sinktest.Batch("c", `{"n":1}`, `2`, `{"n":3}`, `{"busy":4}`, `{"n":5}`)
	classes := map[uint64]delivery.Class{}
	for seq, failure := range s.Deliver(t.Context(), b).Failures {
		classes[seq] = failure.Class
	}
	require.Equal(t, map[uint64]delivery.Class{2: delivery.ClassPoison, 4: delivery.ClassTransient, 5: delivery.ClassTransient}, classes)

	got := r.all()
	require.Len(t, got, 3)
	require.Equal(t, `{"n":3,"k":"v"}`, string(got[1].body))
	require.Equal(t, b.Event(2).WebhookID(), got[1].header.Get(HeaderID))
	require.Equal(t, "c-3", got[1].header.Get(HeaderBatchID))

	require.True(t, s.Deliver(t.Context(), sinktest.Batch("d", "{}", "{}")).OK)
}

func TestPoisonEndsTheAttemptIfTheBatchParks(t *testing.T) {
	r := newReceiver(t)
	s := newSink(t, r.URL, inPlainMode, withBodyFields(map[string]string{"/k": "v"}))
	b := sinktest.Batch("c", `{"n":1}`, `2`, `{"n":3}`)
	b.Parks = true

	result := s.Deliver(t.Context(), b)
	require.Equal(t, delivery.ClassPoison, result.Of(2).Class)
	require.Equal(t, delivery.ClassTransient, result.Of(3).Class)
	require.Len(t, r.all(), 1)
}

// With batch.events 1, the destination expects single objects. A larger batch, or a part of one, is therefore sent event by
// event. Such a batch is from before a change of batch.events, or has the dead letters of another emitter.
func TestAPlainWebhookWithoutBatchesNeverSendsAnArray(t *testing.T) {
	r := newReceiver(t)
	s := newSink(t, r.URL, inPlainMode, func(c *Config) { c.BatchEvents = 1 })
	part := sinktest.Batch("d", `{"n":3}`)
	part.Part = true

	require.True(t, s.Deliver(t.Context(), sinktest.Batch("c", `{"n":1}`, `{"n":2}`)).OK)
	require.True(t, s.Deliver(t.Context(), part).OK)

	var bodies []string
	for _, got := range r.all() {
		bodies = append(bodies, string(got.body))
	}
	require.Equal(t, []string{`{"n":1}`, `{"n":2}`, `{"n":3}`}, bodies)
}

// Because of webhook.fields, this batch is sent as one request per event. The second gets a 429, and that event's result
// must keep the status and the Retry-After.
func TestAnEventThatIsSentAloneKeepsTheStatusAndTheDelayOfItsResponse(t *testing.T) {
	r := newReceiver(t)
	r.response = func(w http.ResponseWriter, _ *http.Request) {
		if len(r.all()) == 2 {
			w.Header().Set("Retry-After", "30")
			w.WriteHeader(http.StatusTooManyRequests)
		}
	}
	s := newSink(t, r.URL, inPlainMode, withBodyFields(map[string]string{"/k": "v"}))

	second := s.Deliver(t.Context(), sinktest.Batch("c", "{}", "{}", "{}")).Of(2)
	require.Equal(t, http.StatusTooManyRequests, second.Status)
	require.Equal(t, 30*time.Second, second.RetryAfter)
}

// A configured content type overrides the event's own, whether the body is one event, an array, or has added fields. The
// table is keyed by the expected body.
func TestAJSONContentTypeReplacesThatOfEveryPlainBody(t *testing.T) {
	const patch = "application/merge-patch+json"
	for want, change := range map[string]func(*Config){
		`{}`:        func(*Config) {},
		`[{}]`:      func(c *Config) { c.BatchEvents = 2 },
		`{"k":"v"}`: withBodyFields(map[string]string{"/k": "v"}),
	} {
		r := newReceiver(t)
		b := sinktest.Batch("c", "{}")
		b.Event(0).DataContentType = "application/theirs+json"

		require.True(t, newSink(t, r.URL, inPlainMode, withContentType(patch), change).Deliver(t.Context(), b).OK)
		require.Equal(t, want, string(r.last(t).body))
		require.Equal(t, patch, r.last(t).header.Get("Content-Type"))
	}
}
