package node

import (
	"fmt"
	"io"
	"net/http"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"penstock/client/apitype"
	"penstock/internal/delivery"
	"penstock/internal/spec"
	"penstock/internal/testkit/bubble"
	"penstock/node/config"
)

// failingHook is the webhook c/hook, whose destination fails the event "bad" and accepts all others.
type failingHook struct {
	queues
	status   atomic.Int64 // of the response to the bad event
	attempts atomic.Int64 // at the bad event
}

// These retry budgets both allow three attempts.
const (
	threeAttempts = `{"max_attempts":3,"backoff":{"min":"1s","max":"4s"}}`
	twoSeconds    = `{"ttl":"2s","backoff":{"min":"1s","max":"4s"}}`
)

// withFailingHook runs test once the bad event has been accepted. Dead letters are scanned every four seconds.
func withFailingHook(t *testing.T, nodes int, order, retry string, status int, test func(*testing.T, *failingHook)) {
	withQueues(t, nodes, func(t *testing.T, q queues) {
		h := &failingHook{queues: q}
		h.status.Store(int64(status))
		server := bubble.Server(t, http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			if body, _ := io.ReadAll(r.Body); !strings.Contains(string(body), "good") {
				h.attempts.Add(1)
				w.WriteHeader(int(h.status.Load()))
			}
		}))

		ask[apitype.Applied](q.nodes[0], "PUT /v1/channels/c", fmt.Sprintf(`{"semantics":"at-least-once","order":%q,
			"emitters":[{"name":"hook","kind":"webhook","retry":%s,"webhook":{"url":%q}}]}`, order, retry, server.URL))
		h.post("bad", "bad")
		test(t, h)
	}, func(c *config.Config) { c.DeadLetter.Scan = spec.Duration(4 * time.Second) })
}

// post sends an event whose data is its key.
func (h *failingHook) post(id, key string) {
	body := fmt.Sprintf(`{"specversion":"1.0","id":%q,"source":"/s","type":"t","partitionkey":%q,"data":%[2]q}`, id, key)
	code, response := h.nodes[0].request("POST", "/v1/channels/c/events", "application/cloudevents+json", strings.NewReader(body))
	require.Equal(h.t, http.StatusOK, code, response)
}

// letter returns the bad event, whether it is dead or parked.
func (h *failingHook) letter() apitype.DeadLetter {
	all := ask[apitype.DeadLetterPage](h.nodes[0], "GET /v1/dlq", "").DeadLetters
	require.Len(h.t, all, 1)
	return all[0]
}

func (h *failingHook) finding() apitype.Finding {
	all := ask[apitype.EmitterDetail](h.nodes[0], "GET /v1/emitters/c/hook", "").Findings
	require.Len(h.t, all, 1)
	return all[0]
}

func TestAnEventThatAlwaysFailsGetsItsBudgetAndMaxRetriesMore(t *testing.T) {
	for _, order := range []string{"none", "key"} {
		for limit, retry := range map[string]string{"max_attempts": threeAttempts, "ttl": twoSeconds} {
			for _, status := range []int{500, 429} {
				for _, load := range []string{"quiet", "busy"} {
					t.Run(fmt.Sprintf("order %s/%s/%d/%s", order, limit, status, load), func(t *testing.T) {
						withFailingHook(t, 1, order, retry, status, func(t *testing.T, h *failingHook) {
							for i := range 30 {
								if load == "busy" {
									h.post(fmt.Sprint(i), "good")
								}
								time.Sleep(2 * time.Second)
							}

							require.EqualValues(t, 3+5, h.attempts.Load())
							letter := h.letter()
							require.EqualValues(t, 3+5, letter.Attempts+letter.Redeliveries)
							require.True(t, letter.Exhausted)
						})
					})
				}
			}
		}
	}
}

func TestAttemptsAreCountedAcrossMovesAndRestarts(t *testing.T) {
	for _, order := range []string{"none", "key"} {
		t.Run(order, func(t *testing.T) {
			withFailingHook(t, 3, order, threeAttempts, 500, func(t *testing.T, h *failingHook) {
				const allowedAttempts = 3 + 5 // the retry budget, and then dead_letter.max_retries

				// The first round moves the emitter while it has attempts left, and the second after the last one.
				for range 2 {
					for node := range h.nodes {
						time.Sleep(5 * time.Second)
						h.restart(node)
					}
					time.Sleep(40 * time.Second)
					require.EqualValues(t, allowedAttempts, h.attempts.Load())
				}
			})
		})
	}
}

// A pause extends a TTL that is still running, but must not revive one that has ended.
func TestAnExhaustedEventGetsOneAttemptForEachResendAndNoneForAPause(t *testing.T) {
	withFailingHook(t, 1, "key", twoSeconds, 429, func(t *testing.T, h *failingHook) {
		requireAttempts := func(want int) {
			t.Helper()
			time.Sleep(30 * time.Second)
			require.EqualValues(t, want, h.attempts.Load())
			require.True(t, h.letter().Exhausted)
		}
		requireAttempts(8)

		h.operate("emitters/c/hook/pause", apitype.ReasonRequest{})
		time.Sleep(time.Minute)
		h.operate("emitters/c/hook/resume", apitype.ReasonRequest{})
		requireAttempts(8)

		require.EqualValues(t, 1, h.operate("emitters/c/hook/retry", apitype.ReasonRequest{})["keys"])
		requireAttempts(9)

		h.operate("dlq/replay", params{"ids": []string{h.letter().ID}})
		requireAttempts(10)

		h.post("behind", "bad")
		h.status.Store(http.StatusOK)
		h.operate("emitters/c/hook/retry", apitype.ReasonRequest{})
		time.Sleep(2 * time.Second)
		require.EqualValues(t, 2, h.ledger("c")[0].Delivered)
	})
}

func TestExhaustedAndRejectedEventsAreToldApart(t *testing.T) {
	selection := map[int]string{503: "transient", 422: "422"}

	for _, order := range []string{"none", "key"} {
		for status, word := range map[int]string{503: "exhausted", 422: "rejected"} {
			t.Run(order+"/"+word, func(t *testing.T) {
				withFailingHook(t, 1, order, threeAttempts, status, func(t *testing.T, h *failingHook) {
					time.Sleep(time.Minute)

					letter := h.letter()
					require.Equal(t, word == "exhausted", letter.Exhausted)
					require.Equal(t, word == "rejected", letter.Rejected)

					// No other finding calls the destination down, because nothing probes it any more.
					require.Contains(t, strings.ToLower(h.finding().Consequence), word)
					require.Equal(t, "penstock dlq replay c/hook --error "+selection[status]+" --wait", h.finding().Command)

					explained := h.explain("bad")
					require.Contains(t, explained.Next, word)
					require.Contains(t, explained.Next, "penstock dlq replay --id "+letter.ID)
					require.Empty(t, explained.NextAttempt)
				})
			})
		}
	}
}

func TestA413IsDiagnosedWithTheWaysOut(t *testing.T) {
	for _, order := range []string{"none", "key"} {
		t.Run(order, func(t *testing.T) {
			withFailingHook(t, 1, order, threeAttempts, http.StatusRequestEntityTooLarge, func(t *testing.T, h *failingHook) {
				time.Sleep(time.Minute)

				require.Contains(t, h.finding().Remedy, "batch.events: 1")
				require.Contains(t, h.finding().Remedy, "troubleshooting.md#a-request-is-too-large")
			})
		})
	}
}

func TestA302IsDiagnosedWithItsClassifyLine(t *testing.T) {
	for _, order := range []string{"none", "key"} {
		for state, retry := range map[string]string{"retrying": "{}", "exhausted": threeAttempts} {
			t.Run(order+"/"+state, func(t *testing.T) {
				withFailingHook(t, 1, order, retry, http.StatusFound, func(t *testing.T, h *failingHook) {
					time.Sleep(time.Minute)

					require.Contains(t, h.finding().Remedy, delivery.RedirectAdvice)
					require.Contains(t, h.operate("emitters/c/hook/test", apitype.ReasonRequest{})["detail"], delivery.RedirectAdvice)
				})
			})
		}
	}
}

func TestAParkedEventWithAMissingSecretIsDeliveredOnceTheSpecIsFixed(t *testing.T) {
	withQueues(t, 1, func(t *testing.T, q queues) {
		server := bubble.Server(t, http.HandlerFunc(func(http.ResponseWriter, *http.Request) {}))
		declare := func(key string) {
			q.declare(`"order":"total"`, "", fmt.Sprintf(`{"name":"hook","kind":"webhook","retry":%s,
				"webhook":{"url":%q,"headers":{"X-Key":%q}}}`, threeAttempts, server.URL, key))
		}

		declare("${env:PENSTOCK_SECRET_MISSPELT}")
		q.publish(`{}`)
		time.Sleep(time.Minute)
		require.EqualValues(t, 1, q.ledger("c")[1].Parked)

		declare("a key")
		time.Sleep(10 * time.Second)
		require.EqualValues(t, 1, q.ledger("c")[1].Delivered)
	})
}
