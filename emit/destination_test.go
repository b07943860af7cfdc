package emit

import (
	"fmt"
	"net"
	"net/http/httptest"
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"penstock/internal/delivery"
	"penstock/internal/spec"
	"penstock/internal/testkit/bubble"
	"penstock/internal/testkit/destination"
	"penstock/internal/testkit/launch"
	"penstock/internal/testkit/wait"
)

// behaviour is one row of the table: the destination's behaviour and the expected result.
type behaviour struct {
	steps    []destination.Step
	url      func(t *testing.T, base string) string
	end      delivery.Kind
	class    delivery.Class
	attempts int
	// These bound every gap between two attempts.
	atLeast, atMost time.Duration
	unseen          bool // no request may reach the destination
}

func (b *behaviour) fault() string {
	if len(b.steps) == 0 {
		return ""
	}
	return b.steps[0].Fault
}

// needsKernel reports whether the row needs real sockets: for a reset, a name, or a server of its own.
func (b *behaviour) needsKernel() bool {
	return b.url != nil || b.fault() == destination.Reset || b.fault() == destination.ResetAfter
}

func responses(status int) []destination.Step { return []destination.Step{{Status: status}} }

func behaviours() map[string]behaviour {
	const tries = 4
	rows := map[string]behaviour{
		"Retry-After in seconds": {
			steps:    []destination.Step{{Status: 429, RetryAfter: "1"}, {}},
			end:      delivery.Delivered,
			attempts: 2,
			atLeast:  time.Second,
			atMost:   5 * time.Second,
		},
		"Retry-After as a date": {
			steps:    []destination.Step{{Status: 503, RetryAfter: "date:2s"}, {}},
			end:      delivery.Delivered,
			attempts: 2,
			atLeast:  900 * time.Millisecond,
			atMost:   6 * time.Second,
		},
		"Retry-After in the past": {
			steps:    []destination.Step{{Status: 503, RetryAfter: "date:-5s"}, {}},
			end:      delivery.Delivered,
			attempts: 2,
			atMost:   4 * time.Second,
		},
		"Retry-After is negative": {
			steps:    []destination.Step{{Status: 503, RetryAfter: "-5"}, {}},
			end:      delivery.Delivered,
			attempts: 2,
			atMost:   4 * time.Second,
		},
		"Retry-After is junk": {
			steps:    []destination.Step{{Status: 503, RetryAfter: "1000abc"}, {}},
			end:      delivery.Delivered,
			attempts: 2,
			atMost:   4 * time.Second,
		},
		"Retry-After is huge": {
			steps:    []destination.Step{{Status: 503, RetryAfter: "99999999999"}, {}},
			end:      delivery.Delivered,
			attempts: 2,
			atLeast:  time.Second,
			atMost:   6 * time.Second,
		},
		"hangs":      {steps: []destination.Step{{Fault: destination.Hang}}, end: delivery.Dead, class: delivery.ClassTransient, attempts: tries},
		"hangs once": {steps: []destination.Step{{Fault: destination.Hang}, {}}, end: delivery.Delivered, attempts: 2},
		"responds a byte at a time": {
			steps:    []destination.Step{{Fault: destination.Drip}},
			end:      delivery.Dead,
			class:    delivery.ClassTransient,
			attempts: tries,
		},
		"resets the connection": {
			steps:    []destination.Step{{Fault: destination.Reset}},
			end:      delivery.Dead,
			class:    delivery.ClassTransient,
			attempts: tries,
		},
		"closes without a response": {
			steps:    []destination.Step{{Fault: destination.Close}},
			end:      delivery.Dead,
			class:    delivery.ClassTransient,
			attempts: tries,
		},
		"resets after 200":        {steps: []destination.Step{{Fault: destination.ResetAfter}}, end: delivery.Delivered, attempts: 1},
		"fails twice, then works": {steps: []destination.Step{{Status: 500, Times: 2}, {}}, end: delivery.Delivered, attempts: 3},
		"redirects": {
			steps:    []destination.Step{{Status: 307, Location: "/hook/elsewhere"}},
			end:      delivery.Dead,
			class:    delivery.ClassTransient,
			attempts: tries,
		},
		"has an unknown certificate": {
			url: func(t *testing.T, _ string) string {
				s := httptest.NewUnstartedServer(nil)
				s.Config.ErrorLog = quiet()
				s.StartTLS()
				t.Cleanup(s.Close)
				return s.URL
			},
			end:      delivery.Dead,
			class:    delivery.ClassTransient,
			attempts: tries,
			unseen:   true,
		},
		"is not there": {
			url:      func(t *testing.T, _ string) string { return "http://" + launch.FreeAddr(t) },
			end:      delivery.Dead,
			class:    delivery.ClassTransient,
			attempts: tries,
			unseen:   true,
		},
		"has no name": {
			url:      func(*testing.T, string) string { return "http://nobody.invalid/" },
			end:      delivery.Dead,
			class:    delivery.ClassTransient,
			attempts: tries,
			unseen:   true,
		},
	}
	for _, status := range []int{200, 201, 202, 204, 206, 299} {
		rows[fmt.Sprint("responds with ", status)] = behaviour{steps: responses(status), end: delivery.Delivered, attempts: 1}
	}
	for _, status := range []int{300, 301, 303, 304, 308, 400, 402, 409, 410, 413, 415, 422, 451} {
		rows[fmt.Sprint("responds with ", status)] = behaviour{
			steps:    responses(status),
			end:      delivery.Dead,
			class:    delivery.ClassPermanent,
			attempts: 1,
		}
	}
	for _, status := range []int{401, 403} {
		rows[fmt.Sprint("responds with ", status)] = behaviour{
			steps:    responses(status),
			end:      delivery.Dead,
			class:    delivery.ClassAuth,
			attempts: tries,
		}
	}
	for _, status := range []int{302, 408, 423, 425, 500, 501, 502, 503, 504, 507, 599} {
		rows[fmt.Sprint("responds with ", status)] = behaviour{
			steps:    responses(status),
			end:      delivery.Dead,
			class:    delivery.ClassTransient,
			attempts: tries,
		}
	}
	rows["responds with 429"] = behaviour{steps: responses(429), end: delivery.Dead, class: delivery.ClassRateLimited, attempts: tries}
	return rows
}

// Under each delivery order, an emitter sends one event to a webhook with a scripted behaviour, such as responding with 503
// or hanging. Each row gives the expected number and spacing of attempts, and says whether the event is delivered or becomes
// a dead letter, and with which failure class. Retries must keep their webhook and batch ids, and a second emitter with a
// healthy destination must deliver all its events.
func TestDestinations(t *testing.T) {
	for _, order := range []spec.Order{spec.OrderNone, spec.OrderKey, spec.OrderTotal} {
		t.Run(string(order), func(t *testing.T) {
			for name, row := range behaviours() {
				t.Run(name, func(t *testing.T) {
					t.Parallel()

					// Rows that need real sockets run in real time, and the others in virtual time.
					if row.needsKernel() {
						requireBehaviour(t, order, row)
						return
					}
					bubble.Test(t, func(t *testing.T) { requireBehaviour(t, order, row) })
				})
			}
		})
	}
}

func requireBehaviour(t *testing.T, order spec.Order, row behaviour) {
	var server destination.Server
	web := bubble.Server(t, &server)
	t.Cleanup(server.Stop)
	server.Script("it", row.steps...)
	url := web.URL + "/hook/it"
	if row.url != nil {
		url = row.url(t, web.URL)
	}

	config := func(url string) Config {
		cfg := fastRetryWebhook(url)
		cfg.Order = order
		cfg.OnKeyFailure = "skip"
		cfg.Grace = 10 * time.Millisecond

		// In real time, a timeout on a busy machine would cause a duplicate. The rows that expect one use virtual time.
		cfg.Emitter.Webhook.Timeout = spec.Duration(time.Hour)
		cfg.Emitter.Retry.MaxAttempts = 4
		cfg.Emitter.Retry.Backoff = spec.Backoff{
			Min:    spec.Duration(20 * time.Millisecond),
			Max:    spec.Duration(1200 * time.Millisecond),
			Jitter: 0.2,
		}
		return cfg
	}

	// One emitter sends an event to the scripted destination, while another sends 20 to a healthy one.
	bad, good := newHarness(t), newHarness(t)
	bad.addEventWithKey(7)
	for range 20 {
		good.addEventWithKey(7)
	}
	badConfig := config(url)
	goodConfig := config(web.URL + "/hook/good")
	if f := row.fault(); f == destination.Hang || f == destination.Drip {
		badConfig.Emitter.Webhook.Timeout = spec.Duration(time.Second)
	}

	stopBad := bad.startWith(badConfig, webhookSink(t, badConfig))
	stopGood := good.startWith(goodConfig, webhookSink(t, goodConfig))
	wait.Until(t, wait.Limit, func() bool { return bad.outcomeOf(1) != stillPending }, "it ends")
	wait.Until(t, wait.Limit, func() bool {
		for seq := range uint64(20) {
			if good.outcomeOf(seq+1) != delivery.Delivered {
				return false
			}
		}
		return true
	}, "the second emitter delivers")

	stopCleanly(t, stopBad)
	stopCleanly(t, stopGood)

	require.Equal(t, row.end, bad.outcomeOf(1))
	total := uint32(0)
	for _, o := range bad.outcomes {
		total += o.Attempts
	}
	require.EqualValues(t, row.attempts, total, "attempts")
	require.Len(t, server.Received("good"), 20, "the second emitter")
	require.Empty(t, server.Received("elsewhere"), "a redirect is followed")
	if row.end == delivery.Dead {
		require.Equal(t, row.class, bad.letters[0].Class)
		require.NotEmpty(t, bad.letters[0].Reason)
	}

	got := server.Received("it")
	if row.unseen {
		require.Empty(t, got)
		return
	}
	require.Len(t, got, row.attempts, "attempts seen by the destination")

	for i, r := range got {
		require.Equal(t, got[0].WebhookID, r.WebhookID)
		require.Equal(t, got[0].BatchID, r.BatchID)
		if i == 0 {
			continue
		}
		gap := r.At.Sub(got[i-1].At)
		require.GreaterOrEqual(t, gap, max(row.atLeast, 15*time.Millisecond))
		if row.atMost > 0 {
			require.LessOrEqual(t, gap, row.atMost)
		}
	}
}

func TestAMovedAddressIsFoundAgain(t *testing.T) {
	var server destination.Server
	first := httptest.NewServer(&server)
	_, port, err := net.SplitHostPort(first.Listener.Addr().String())
	require.NoError(t, err)
	w := newHarness(t)
	w.addEvent()
	cfg := fastRetryWebhook("http://localhost:" + port + "/hook/it")

	stop := w.startWith(cfg, webhookSink(t, cfg))
	wait.Until(t, wait.Limit, func() bool { return w.outcomeOf(1) == delivery.Delivered }, "delivered")

	// The server goes away.
	first.Close()
	w.addEvent()
	wait.Until(t, wait.Limit, func() bool {
		w.mu.Lock()
		defer w.mu.Unlock()
		return w.prior[2].Attempts > 0
	}, "it fails")

	// It returns under the same name and port.
	next := "127.0.0.1" // the name's other address, where it has one
	if all, _ := net.LookupHost("localhost"); slices.Contains(all, "::1") {
		next = "::1"
	}
	l, err := net.Listen("tcp", net.JoinHostPort(next, port))
	require.NoError(t, err)
	second := httptest.NewUnstartedServer(&server)
	require.NoError(t, second.Listener.Close())
	second.Listener = l
	second.Start()
	defer second.Close()

	wait.Until(t, wait.Limit, func() bool { return w.outcomeOf(2) == delivery.Delivered }, "delivered")
	stopCleanly(t, stop)
}
