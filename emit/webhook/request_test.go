package webhook

import (
	"fmt"
	"net/http"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"penstock/emit/sink/sinktest"
	"penstock/event"
)

// requireSentInStructuredMode delivers one changed event and checks that the whole event is in the body.
func requireSentInStructuredMode(t *testing.T, change func(*event.Event)) {
	t.Helper()
	r := newReceiver(t)
	s := newSink(t, r.URL)
	c := sinktest.Batch("c", "[]")
	require.True(t, s.Deliver(t.Context(), c).OK)
	binary := r.last(t)

	e := &c.Deliveries[0].Event
	change(e)
	require.True(t, s.Deliver(t.Context(), c).OK)
	got := r.last(t)
	require.Equal(t, "application/cloudevents+json; charset=utf-8", got.header.Get("Content-Type"))
	require.Equal(t, e.AppendStructured(nil), got.body)
	require.Empty(t, got.header.Get("Ce-Id"))
	require.Equal(t, binary.header.Get(HeaderID), got.header.Get(HeaderID))
}

// In CloudEvents binary mode, data with a CloudEvents content type would be mistaken for the event itself. The sink
// therefore puts the whole event into the body (structured mode).
func TestAnEventThatCarriesACloudEventIsStructured(t *testing.T) {
	for _, withContentType := range []string{
		"application/cloudevents+json", "application/cloudevents-batch+json", " Application/CloudEvents+avro; v=1",
	} {
		requireSentInStructuredMode(t, func(e *event.Event) { e.DataContentType = withContentType })
	}
}

// Attributes normally travel as HTTP headers. If a server might refuse them for their size or number, the sink puts the
// whole event into the body (structured mode).
func TestAnEventWithLargeHeadersIsStructured(t *testing.T) {
	requireSentInStructuredMode(t, func(e *event.Event) { e.Subject = strings.Repeat("注文", 680) })

	// The extensions are either too large together, or too many.
	for count, size := range map[int]int{45: 200, 64: 1} {
		requireSentInStructuredMode(t, func(e *event.Event) {
			for i := range count {
				e.Extensions = append(e.Extensions, event.Extension{Name: fmt.Sprint("x", i), Value: strings.Repeat("v", size)})
			}
		})
	}
}

// net/http silently repeats a request with an Idempotency-Key if a reused connection breaks. The sink must prevent that for
// bodies of every size, and report a failed attempt instead.
func TestAnAttemptIsOneRequest(t *testing.T) {
	large := `"` + strings.Repeat("x", oneWrite) + `"`
	for _, name := range []string{"Idempotency-Key", "x-idempotency-key"} {
		for _, data := range [][]string{{"1"}, {""}, {large, large}} {
			r := newReceiver(t)

			// The second request reuses the connection of the first, and loses it.
			r.response = func(http.ResponseWriter, *http.Request) {
				if len(r.all()) == 2 {
					panic(http.ErrAbortHandler)
				}
			}
			s := newSink(t, r.URL, func(c *Config) { c.Webhook.Headers = map[string]string{name: "k"} })

			require.True(t, s.Deliver(t.Context(), sinktest.Batch("c", data...)).OK)
			require.False(t, s.Deliver(t.Context(), sinktest.Batch("c", data...)).OK)
			require.Len(t, r.all(), 2)
			require.Equal(t, "k", r.last(t).header.Get(name))
		}
	}
}

func TestTheQueryOfAStoredURLIsEscaped(t *testing.T) {
	r := newReceiver(t)
	got := make(chan string, 1)
	r.response = func(_ http.ResponseWriter, req *http.Request) { got <- req.RequestURI }

	res := newSink(t, r.URL+`/n?team=on call&q="ü"&sig=a%2Fb+c=&l[]=1`).Deliver(t.Context(), sinktest.Batch("c", "1"))
	require.True(t, res.OK)
	require.Equal(t, `/n?team=on%20call&q=%22%C3%BC%22&sig=a%2Fb+c=&l[]=1`, <-got)
}

func TestStoredParametersAreAddedToTheURLButReplaceNoneOfItsOwn(t *testing.T) {
	r := newReceiver(t)
	got := make(chan string, 1)
	r.response = func(_ http.ResponseWriter, req *http.Request) { got <- req.RequestURI }

	batch := sinktest.Batch("c", "1")
	batch.Deliveries[0].Event.SetOwn("penstockquery", "Tenant=other&order=a%26b")

	require.True(t, newSink(t, r.URL+"/n?tenant=ours").Deliver(t.Context(), batch).OK)
	require.Equal(t, "/n?tenant=ours&order=a%26b", <-got)
}
