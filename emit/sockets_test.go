package emit

import (
	"context"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/http/httptest"
	"slices"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/testutil"
	"github.com/stretchr/testify/require"

	"penstock/emit/webhook"
	"penstock/internal/delivery"
	"penstock/internal/spec"
	"penstock/internal/testkit/bubble"
	"penstock/internal/testkit/launch"
	"penstock/internal/testkit/wait"
)

// These run the whole emitter against receivers over HTTP.

// fastRetryWebhook is a config with retries in milliseconds, for a webhook at url.
func fastRetryWebhook(url string) Config {
	cfg := config()
	cfg.Emitter.Webhook = &spec.Webhook{URL: url, Timeout: spec.Duration(5 * time.Second)}
	cfg.Emitter.Retry.Backoff = spec.Backoff{
		Min:    spec.Duration(20 * time.Millisecond),
		Max:    spec.Duration(200 * time.Millisecond),
		Jitter: 0.2,
	}
	return cfg
}

func webhookSink(t *testing.T, cfg Config) Sink {
	t.Helper()
	s, err := webhook.New(webhook.Config{
		Webhook:     *cfg.Emitter.Webhook,
		Network:     bubble.Network(t),
		Concurrency: cfg.Emitter.Concurrency,
		BatchEvents: cfg.Emitter.Batch.Events,
		RetryWindow: cfg.Emitter.RetryWindow(0).Duration(),
	})
	require.NoError(t, err)
	t.Cleanup(func() { require.NoError(t, s.Close()) })
	return s
}

// receiver counts requests by event id and responds by it.
type receiver struct {
	*httptest.Server
	mu      sync.Mutex
	counts  map[string]int
	hooks   map[string]map[string]bool // webhook-id and batch id seen, by event id
	respond func(id string, w http.ResponseWriter, r *http.Request)
}

func newReceiver(t *testing.T, respond func(id string, w http.ResponseWriter, r *http.Request)) *receiver {
	g := &receiver{counts: map[string]int{}, hooks: map[string]map[string]bool{}, respond: respond}
	g.Server = bubble.Server(t, http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		_, _ = io.Copy(io.Discard, r.Body)
		id := r.Header.Get("ce-id")
		g.mu.Lock()
		g.counts[id]++
		if g.hooks[id] == nil {
			g.hooks[id] = map[string]bool{}
		}
		g.hooks[id][r.Header.Get("webhook-id")+" "+r.Header.Get("Penstock-Compaction-Id")] = true
		g.mu.Unlock()
		g.respond(id, w, r)
	}))
	return g
}

func (g *receiver) count(id string) int {
	g.mu.Lock()
	defer g.mu.Unlock()
	return g.counts[id]
}

// Of 20 events, e7 gets a 413 and becomes a dead letter at once. e13 gets a 403, which is retried until its three attempts
// are used up. Neither delays the others.
func TestRejectedEventsEndAndTheOthersArrive(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		g := newReceiver(t, func(id string, w http.ResponseWriter, _ *http.Request) {
			switch id {
			case "e7":
				w.WriteHeader(413)
			case "e13":
				w.WriteHeader(403)
				_, _ = io.WriteString(w, "who are you")
			}
		})

		w := newHarness(t)
		w.addEvents(20)
		cfg := fastRetryWebhook(g.URL)
		cfg.Emitter.Retry.MaxAttempts = 3

		began := time.Now()
		stop := w.startWith(cfg, webhookSink(t, cfg))
		ended := func(but ...uint64) bool {
			for seq := uint64(1); seq <= 20; seq++ {
				if w.outcomeOf(seq) == stillPending && !slices.Contains(but, seq) {
					return false
				}
			}
			return true
		}
		wait.Until(t, wait.Limit, func() bool { return ended(7, 13) }, "the 18 arrive")
		require.Less(t, time.Since(began), 5*time.Second)
		wait.Until(t, wait.Limit, func() bool { return ended() }, "all end")

		// Leave time for any attempt that should not happen.
		time.Sleep(time.Minute)
		stopCleanly(t, stop)

		for seq := uint64(1); seq <= 20; seq++ {
			want := delivery.Delivered
			sends := 1
			switch seq {
			case 7:
				want = delivery.Dead
			case 13:
				want = delivery.Dead
				sends = 3
			}
			require.Equal(t, want, w.outcomeOf(seq), "e%d", seq)
			require.Equal(t, sends, g.count(fmt.Sprint("e", seq)), "e%d", seq)
		}

		require.Len(t, w.letters, 2)
		for _, l := range w.letters {
			if l.Event.ID == "e13" {
				require.Equal(t, delivery.ClassAuth, l.Class)
				require.Equal(t, "403 Forbidden", l.Reason)
				require.Len(t, l.History, 3)
				require.Equal(t, "who are you", l.History[2].Body.For(true))
				continue
			}
			require.Equal(t, delivery.ClassPermanent, l.Class)
			require.Equal(t, 413, l.Status)
		}
	})
}

// An event that gets a 413 is sent once, and one that gets a 403 is sent max_attempts times. Both are then dead letters, and
// are not sent again in the following hour.
func TestRejectedEventsAreNotSentAgain(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newHarness(t)
		w.deliver = func(_ context.Context, c *Batch) Result {
			switch c.Deliveries[0].Event.ID {
			case "e7":
				return Result{Class: delivery.ClassPermanent, Status: 413, Reason: "413"}
			case "e13":
				return Result{Class: delivery.ClassAuth, Status: 403, Reason: "403"}
			}
			return Result{OK: true, Status: 200}
		}

		w.addEvents(20)
		cfg := config()
		cfg.Emitter.Retry.MaxAttempts = 3

		stop := w.start(cfg)
		time.Sleep(5 * time.Second)
		for seq := uint64(1); seq <= 20; seq++ {
			if seq != 7 && seq != 13 {
				require.Equal(t, delivery.Delivered, w.outcomeOf(seq), "e%d, within 5 s", seq)
			}
		}

		time.Sleep(time.Hour)
		require.Equal(t, delivery.Dead, w.outcomeOf(7))
		require.Equal(t, delivery.Dead, w.outcomeOf(13))
		last := w.sendTimesOf("c13")[len(w.sendTimesOf("c13"))-1]
		require.Len(t, w.sendTimesOf("c7"), 1)
		require.Len(t, w.sendTimesOf("c13"), 3)
		require.Less(t, last, time.Hour-time.Minute, "nothing is sent in the minute after the last attempt")
		stopCleanly(t, stop)
	})
}

func TestEveryRetryCarriesTheSameIDs(t *testing.T) { // P6
	bubble.Test(t, func(t *testing.T) {
		tries := map[string]int{}
		var mu sync.Mutex
		g := newReceiver(t, func(id string, w http.ResponseWriter, _ *http.Request) {
			mu.Lock()
			defer mu.Unlock()
			tries[id]++
			if tries[id] < 3 {
				w.WriteHeader(503)
			}
		})

		w := newHarness(t)
		w.addEvents(10)
		cfg := fastRetryWebhook(g.URL)

		stop := w.startWith(cfg, webhookSink(t, cfg))
		wait.Until(t, wait.Limit, func() bool { return w.outcomeOf(10) == delivery.Delivered && w.outcomeOf(1) == delivery.Delivered }, "delivered")
		stopCleanly(t, stop)

		for id, seen := range g.hooks {
			require.Len(t, seen, 1, "%s was sent under %v", id, seen)
		}
	})
}

func TestClosedPortIsRetriedUntilItOpens(t *testing.T) {
	address := launch.FreeAddr(t)
	w := newHarness(t)
	w.addEvent()
	cfg := fastRetryWebhook("http://" + address)

	stop := w.startWith(cfg, webhookSink(t, cfg))
	wait.Until(t, wait.Limit, func() bool {
		w.mu.Lock()
		defer w.mu.Unlock()
		return w.prior[1].Attempts >= 2
	}, "a failed attempt is reported")

	w.locked(func() { require.Equal(t, delivery.ClassTransient, w.prior[1].Class) })

	l, err := net.Listen("tcp", address)
	require.NoError(t, err)
	server := &http.Server{Handler: http.HandlerFunc(func(http.ResponseWriter, *http.Request) {})}
	go func() { _ = server.Serve(l) }()
	defer server.Close()
	wait.Until(t, wait.Limit, func() bool { return w.outcomeOf(1) == delivery.Delivered }, "delivered")
	stopCleanly(t, stop)
}

func TestRetryAfterDelaysTheNextAttempt(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		var mu sync.Mutex
		var at []time.Time
		g := newReceiver(t, func(_ string, w http.ResponseWriter, _ *http.Request) {
			mu.Lock()
			defer mu.Unlock()
			at = append(at, time.Now())
			if len(at) == 1 {
				w.Header().Set("Retry-After", "1")
				w.WriteHeader(429)
			}
		})

		w := newHarness(t)
		w.addEvent()
		cfg := fastRetryWebhook(g.URL)
		cfg.Emitter.Retry.Backoff.Max = spec.Duration(10 * time.Second)

		stop := w.startWith(cfg, webhookSink(t, cfg))
		wait.Until(t, wait.Limit, func() bool { return w.outcomeOf(1) == delivery.Delivered }, "delivered")
		stopCleanly(t, stop)

		require.InDelta(t, 1.1, at[1].Sub(at[0]).Seconds(), 0.3)
	})
}

func TestWorkingReceiverKeepsItsPaceBesideAHangingOne(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		release := make(chan struct{})
		hanging := newReceiver(t, func(_ string, _ http.ResponseWriter, r *http.Request) {
			select {
			case <-release:
			case <-r.Context().Done():
			}
		})
		good := newReceiver(t, func(string, http.ResponseWriter, *http.Request) {})

		bad, ok := newHarness(t), newHarness(t)
		for range 300 {
			bad.addEvent()
			ok.addEvent()
		}
		badConfig := fastRetryWebhook(hanging.URL)
		okConfig := fastRetryWebhook(good.URL)
		badConfig.Grace = 10 * time.Millisecond

		stopBad := bad.startWith(badConfig, webhookSink(t, badConfig))
		began := time.Now()
		stopOK := ok.startWith(okConfig, webhookSink(t, okConfig))
		wait.Until(t, wait.Limit, func() bool { return ok.outcomeOf(300) == delivery.Delivered }, "all delivered")
		require.Less(t, time.Since(began), 5*time.Second)

		stopCleanly(t, stopOK)
		stopCleanly(t, stopBad)
		close(release)
		require.Empty(t, bad.outcomes)
	})
}

// An emitter's metrics are labelled with its channel and its name, and are removed when the emitter is deleted.
func TestSeriesComeFromConfigurationAndGoWithTheEmitter(t *testing.T) {
	reg := prometheus.NewRegistry()
	m := NewMetrics(reg)
	w := newHarness(t)
	w.addEvents(50)
	cfg := config()
	pending := uint64(42)
	cfg.Pending = func() uint64 { return pending }

	done := make(chan error, 1)
	ctx, cancel := context.WithCancel(t.Context())
	go func() {
		done <- Run(ctx, cfg, Deps{Source: w, Proposer: w, DeadLetters: w, Lease: w, Target: NewTarget(cfg, w, w, m), Metrics: m})
	}()
	wait.Until(t, wait.Limit, func() bool { return testutil.ToFloat64(m.outcomes.WithLabelValues("ch", "em", "delivered")) == 50 }, "delivered")

	families, err := reg.Gather()
	require.NoError(t, err)
	attempts := map[string]float64{}
	for _, family := range families {
		for _, series := range family.GetMetric() {
			if labels := series.GetLabel(); family.GetName() == "penstock_emit_attempts_total" {
				attempts[labels[0].GetValue()+"/"+labels[1].GetValue()+" "+labels[2].GetValue()] = series.GetCounter().GetValue()
			}
		}
	}
	require.Equal(t, 50.0, attempts["ch/em delivered"])
	require.Equal(t, 42.0, testutil.ToFloat64(m.lag.WithLabelValues("ch", "em")))

	// Deleting the emitter removes its series.
	cancel()
	require.NoError(t, <-done)
	m.Forget("ch", "em")
	n, err := testutil.GatherAndCount(reg)
	require.NoError(t, err)
	require.Equal(t, 1, n, "only the count of wake-ups, which has no labels")
}
