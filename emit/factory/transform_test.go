package factory

import (
	"context"
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"penstock/emit/sink"
	"penstock/emit/sink/sinktest"
	"penstock/emit/target"
	"penstock/event"
	"penstock/internal/delivery"
	"penstock/internal/spec"
	"penstock/internal/testkit/systems"
)

// sinkFunc is a sink that joins batches.
type sinkFunc func(*sink.Batch) sink.Result

func (f sinkFunc) Deliver(_ context.Context, b *sink.Batch) sink.Result { return f(b) }
func (sinkFunc) Close() error                                           { return nil }
func (sinkFunc) JoinsBatches() bool                                     { return true }

// behindTransform wraps the sink in the given transform.
func behindTransform(transform string, f sinkFunc) sink.Sink {
	return withTransform(f, &spec.Emitter{Transform: transform}, Deps{})
}

func TestASinkWithoutATransformIsNotWrapped(t *testing.T) {
	require.IsType(t, sinkFunc(nil), behindTransform("", nil))
}

func TestASinkGetsATransformedCopyOfAllOfABatchOrNothing(t *testing.T) {
	var got []string
	s := behindTransform(`[data.a]`, func(b *sink.Batch) sink.Result {
		for e := range b.Events() {
			got = append(got, string(e.Data))
		}
		return sink.Result{OK: true}
	})

	b := sinktest.Batch("b", `{"a":1}`, `{"a":2}`)
	require.True(t, s.Deliver(t.Context(), b).OK)
	require.Equal(t, sinktest.Batch("b", `{"a":1}`, `{"a":2}`), b, "retries and dead letters need the original")

	// The second event lacks the field, so the first is not sent either.
	b = sinktest.Batch("b", `{"a":3}`, `{}`)
	res := s.Deliver(t.Context(), b)
	require.Equal(t, sink.Result{Unsent: true, Class: delivery.ClassPermanent, Cause: delivery.CauseTransform, Reason: res.Reason}, res)
	require.Contains(t, res.Reason, "nothing was sent: event@"+b.Deliveries[1].Position.String()+": the transform failed: 1:")
	require.Equal(t, []string{"[1]", "[2]"}, got)
	require.True(t, target.New(s, unleased{}, target.Config{}).JoinsBatches())
}

func TestAFailedTransformDoesNotCloseTheBreaker(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		down := behindTransform(`data.a`, func(*sink.Batch) sink.Result { return sink.Result{Class: delivery.ClassTransient} })
		to := target.New(down, unleased{}, target.Config{Emitter: spec.Emitter{Concurrency: 1}})
		attempt := func(data string) {
			time.Sleep(time.Minute)
			permit, _ := to.Admit(time.Now(), target.Request{Kind: target.Manual})
			permit.End(time.Now(), permit.Send(t.Context(), sinktest.Batch("b", data)))
		}

		for range 100 {
			attempt(`{"a":1}`)
		}
		require.True(t, to.Status().Open)

		// This event fails in the transform, which says nothing about the destination.
		attempt(`{}`)
		require.True(t, to.Status().Open)
		require.Contains(t, to.Status().LastFailure.Reason, "the transform failed")
	})
}

// A transform may make events larger, but by at most 64 MiB across all running attempts. A batch that exceeds this alone
// fails, and one that merely does not fit now waits.
func TestTheResultsOfRunningAttemptsShareOneLimit(t *testing.T) {
	systems.Only(t)
	synctest.Test(t, func(t *testing.T) {
		var running atomic.Int32
		release := make(chan struct{})
		s := behindTransform(`[`+strings.Repeat("data,", 100)+`data]`, func(*sink.Batch) sink.Result {
			running.Add(1)
			<-release
			return sink.Result{OK: true}
		})

		// The transform repeats the data 101 times, so each event grows to about a megabyte.
		growing := func(megabytes int) *sink.Batch {
			data := make([]string, megabytes)
			for i := range data {
				data[i] = `"` + strings.Repeat("x", 10_000) + `"`
			}
			return sinktest.Batch("b", data...)
		}

		require.Contains(t, s.Deliver(t.Context(), growing(70)).Reason, "adds more than 64MiB")

		// Two results of 40 MB do not fit into the limit together.
		for range 2 {
			go s.Deliver(t.Context(), growing(40))
		}
		synctest.Wait()
		require.EqualValues(t, 1, running.Load())

		close(release)
		synctest.Wait()
		require.EqualValues(t, 2, running.Load())
	})
}

// webhookWithPath returns a sink that computes the body, the path and an Idempotency-Key from each event.
func webhookWithPath(t *testing.T, h http.HandlerFunc) sink.Sink {
	server := httptest.NewServer(h)
	t.Cleanup(server.Close)
	s, err := NewSink(spec.Emitter{
		Kind:      spec.KindWebhook,
		Transform: `[data.a]`,
		Webhook: &spec.Webhook{
			URL:        server.URL + "/v%2F1/?q=1",
			Path:       `["to", data.a]`,
			HeaderFrom: map[string]string{"Idempotency-Key": "event.id"},
		},
	}, Deps{})
	require.NoError(t, err)
	t.Cleanup(func() { require.NoError(t, s.Close()) })
	return s
}

// A batch of several events may date from before the webhook computed its path and headers from the event. It is then sent
// as one request per event.
func TestEachEventOfAnEarlierBatchGetsItsOwnPathAndHeaders(t *testing.T) {
	got := make(chan string, 2)
	s := webhookWithPath(t, func(_ http.ResponseWriter, r *http.Request) {
		body, _ := io.ReadAll(r.Body)
		got <- fmt.Sprint(r.RequestURI, " ", r.Header.Get("Idempotency-Key"), " ", string(body))
	})

	require.True(t, s.Deliver(t.Context(), sinktest.Batch("b", `{"a":"x/y?z"}`, `{"a":2}`)).OK)
	require.Equal(t, `/v%2F1/to/x%2Fy%3Fz?q=1 id-0 ["x/y?z"]`, <-got)
	require.Equal(t, `/v%2F1/to/2?q=1 id-1 [2]`, <-got)
}

// net/http silently repeats a request with an Idempotency-Key if a reused connection breaks. The sink must prevent that, and
// report a failed attempt instead.
func TestAnIdempotencyKeyFromTheEventCausesNoHiddenRetry(t *testing.T) {
	var requests atomic.Int32
	s := webhookWithPath(t, func(http.ResponseWriter, *http.Request) {
		if requests.Add(1) == 2 { // on the connection of the first
			panic(http.ErrAbortHandler)
		}
	})

	require.True(t, s.Deliver(t.Context(), sinktest.Batch("b", `{"a":1}`)).OK)
	require.False(t, s.Deliver(t.Context(), sinktest.Batch("b", `{"a":1}`)).OK)
	require.EqualValues(t, 2, requests.Load())
}

// A batch of several events may date from before the webhook sent forms. Each event is then sent as its own form, and cannot
// override the configured field "key".
func TestEachEventOfAnEarlierBatchGetsItsOwnForm(t *testing.T) {
	got := make(chan string, 2)
	server := httptest.NewServer(http.HandlerFunc(func(_ http.ResponseWriter, r *http.Request) {
		got <- r.PostFormValue("a") + " " + r.PostFormValue("key")
	}))
	t.Cleanup(server.Close)
	webhook := &spec.Webhook{
		URL:         server.URL,
		Mode:        spec.ModePlain,
		ContentType: "application/x-www-form-urlencoded",
		Fields:      map[string]string{"/key": "ours"},
	}
	s, err := NewSink(spec.Emitter{Kind: spec.KindWebhook, Transform: "data", Webhook: webhook}, Deps{})
	require.NoError(t, err)
	t.Cleanup(func() { require.NoError(t, s.Close()) })

	require.True(t, s.Deliver(t.Context(), sinktest.Batch("b", `{"a":"&key=theirs"}`, `{"a":2,"key":["theirs"]}`)).OK)
	require.Equal(t, "&key=theirs ours", <-got)
	require.Equal(t, "2 ours", <-got)
}

func TestASinkGetsHashedKeysWithoutAChangeOfTheOriginal(t *testing.T) {
	var sent []string
	record := sinkFunc(func(b *sink.Batch) sink.Result {
		for _, d := range b.Deliveries {
			sent = append(sent, d.Event.OrderKey())
		}
		return sink.Result{OK: true}
	})
	deps := Deps{IDKey: event.HashKey{}.IDKey}
	s := withTransform(record, &spec.Emitter{Keys: spec.KeysHashed}, deps)

	keyed := event.Event{Extensions: []event.Extension{{Name: event.ExtensionKey, Value: "ada"}}}
	b := &sink.Batch{Deliveries: []sink.Delivery{{Event: keyed}, {Event: event.Event{Subject: "ada"}}, {}}}
	require.True(t, s.Deliver(t.Context(), b).OK)

	// Destinations keep these hashes, so they must never change.
	hash := deps.IDKey(0).ID("order key for a destination", []byte("ada"))
	require.Equal(t, []string{hash, hash, ""}, sent)
	require.Equal(t, "ada", keyed.OrderKey())
}
