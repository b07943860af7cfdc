package node

import (
	"crypto/sha256"
	"fmt"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"penstock/client/apitype"
	"penstock/internal/secret"
	"penstock/internal/testkit/bubble"
	"penstock/node/config"
	"penstock/node/dispatch/pending"
)

// remind sends events of one type with the source /erp, whose data is that of dueIn.
func (q queues) remind(eventType string, in time.Duration, ids ...string) {
	events := make([]string, len(ids))
	for i, id := range ids {
		events[i] = fmt.Sprintf(`{"specversion":"1.0","source":"/erp","id":%q,"type":%q,"data":%s}`, id, eventType, dueIn(in))
	}

	body := strings.NewReader("[" + strings.Join(events, ",") + "]")
	status, response := q.nodes[0].request("POST", "/v1/channels/c/events", "application/cloudevents-batch+json", body)
	require.Equal(q.t, http.StatusOK, status, response)
}

// withdraw cancels an event of remind as its producer, through the last node. It returns "emitter status" for each emitter.
func (q queues) withdraw(id string) string {
	result := ask[apitype.CancelResult](q.nodes[len(q.nodes)-1], "POST /v1/channels/c/cancel", apitype.CancelRequest{Source: "/erp", ID: id})

	var parts []string
	for _, e := range result.Emitters {
		parts = append(parts, e.Emitter+" "+e.Status)
	}
	return strings.Join(parts, ", ")
}

func idsWithPrefix(prefix string, n int) []string {
	ids := make([]string, n)
	for i := range ids {
		ids[i] = fmt.Sprint(prefix, i)
	}
	return ids
}

func TestAProducerCancelsAnEventRightAfterSendingIt(t *testing.T) {
	for name, emitter := range map[string]string{
		"with its own time":           atItsTime,
		"before it has its verdict":   atItsTime + `,"filter":"has(data.at)"`,
		"in an open batch":            `"delay":"1m","batch":{"events":10,"linger":"30s"}`,
		"in an open batch, undecided": `"delay":"1m","batch":{"events":10,"linger":"30s"},"filter":"has(data.at)"`,
	} {
		t.Run(name, func(t *testing.T) {
			withTrueTime(t, 3, func(t *testing.T, q queues) {
				w := newBodies(t)
				q.declare("", "", w.timed(emitter))
				time.Sleep(time.Second)

				q.remind("t", time.Minute, "paid", "unpaid")
				require.Equal(t, "w cancelled", q.withdraw("paid"), "the queue has no delay, so it is not listed")
				require.Equal(t, "w not_pending", q.withdraw("paid"))
				require.Equal(t, "w not_pending", q.withdraw("never sent"))

				time.Sleep(time.Minute)
				require.Len(t, w.take(), 1)
				row := q.emitter("w").Ledger
				require.True(t, row.Balanced, row)
				require.EqualValues(t, 1, row.Discarded, row)
				require.EqualValues(t, 1, row.Delivered, row)
				require.Equal(t, "2 0 0", q.counts())
			})
		})
	}
}

func TestACancellationFindsEveryEventWithItsIDAfterTheDedupWindowAndARestart(t *testing.T) {
	withTrueTime(t, 1, func(t *testing.T, q queues) {
		w := newBodies(t)
		q.declare(`"dedup":{"window":"10s"}`, `"delay":"5m"`, w.timed(atItsTime))
		q.remind("t", 5*time.Minute, "twice")
		time.Sleep(time.Minute)
		q.remind("t", 4*time.Minute, "twice")
		require.Len(t, q.delayed("w"), 2)

		q.restart(0)
		time.Sleep(2 * time.Second)
		require.Equal(t, "q cancelled, w cancelled", q.withdraw("twice"))

		time.Sleep(5 * time.Minute)
		require.Empty(t, w.take())
		require.Equal(t, "0 0 0", q.counts())
	})
}

func TestACancellationIsTooLateShortlyBeforeTheDueTimeAndAfterAnAttempt(t *testing.T) {
	withTrueTime(t, 1, func(t *testing.T, q queues) {
		var attempts atomic.Int32
		url := bubble.Server(t, http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
			attempts.Add(1)
			w.WriteHeader(http.StatusServiceUnavailable)
		})).URL
		q.declare("", "", fmt.Sprintf(`{"name":"w","kind":"webhook",%s,"webhook":{"url":%q}}`, atItsTime, url))
		time.Sleep(time.Second)

		q.remind("t", pending.CancelMargin+500*time.Millisecond, "in time")
		require.Equal(t, "w cancelled", q.withdraw("in time"))

		q.remind("t", time.Hour, "sent early")
		require.Equal(t, "failed", q.sendNow(q.delayed("w")[0].ID))
		require.Equal(t, "w too_late", q.withdraw("sent early"))

		q.remind("t", pending.CancelMargin-500*time.Millisecond, "late")
		require.Equal(t, "w too_late", q.withdraw("late"))
		time.Sleep(10 * time.Second)
		require.Equal(t, "w too_late", q.withdraw("late"), "it is being retried")
		require.EqualValues(t, 2, q.emitter("w").Ledger.Pending)
	})
}

func TestAProducerCancelsWhileTheEmitterHasABacklogThatItDoesNotReadPast(t *testing.T) {
	withTrueTime(t, 1, func(t *testing.T, q queues) {
		q.declare("", "", newBodies(t).timed(atItsTime+`,"rate":"1/m"`))
		q.remind("t", -time.Hour, idsWithPrefix("due", 5000)...)
		q.remind("t", time.Hour, "behind")
		require.Empty(t, q.delayed("w"), "the emitter has not read it")

		require.Equal(t, "w cancelled", q.withdraw("behind"))
	})
}

func TestACancellationNeedsTheProducersOwnSourceAndAcceptsAnIdempotencyKey(t *testing.T) {
	const tokenSuffix = "-is-the-name-in-this-token"
	addProducers := func(cfg *config.Config) {
		tokens, err := secret.Resolve(cfg.Auth.Tokens)
		require.NoError(t, err)
		for name, role := range map[string]string{"anysource": "producer:c", "erp-only": "producer:c source=/erp"} {
			tokens += fmt.Sprintf("\n  - {name: %s, hash: \"sha256:%x\", allow: [%q]}", name, sha256.Sum256([]byte(name+tokenSuffix)), role)
		}

		path := filepath.Join(t.TempDir(), "tokens.yaml")
		require.NoError(t, os.WriteFile(path, []byte(tokens), 0o600))
		cfg.Auth.Tokens = "${file:" + path + "}"
	}

	withTrueTime(t, 1, func(t *testing.T, q queues) {
		cancelAs := func(token, body string) (int, string) {
			node := q.nodes[0]
			defer func(admin string) { node.token = admin }(node.token)
			node.token = token + tokenSuffix
			return node.request("POST", "/v1/channels/c/cancel", "application/json", strings.NewReader(body))
		}
		q.declare("", "")
		status, body := cancelAs("anysource", `{"source":"/erp","id":"k/0"}`)
		require.Equal(t, http.StatusConflict, status, body)

		q.declare("", `"delay":"1h"`)
		q.remind("t", time.Hour, "k/0")
		for request, want := range map[string]int{
			`{"source":"/shop","id":"k/0"}`:                      http.StatusForbidden,
			`{"source":"/erp"}`:                                  http.StatusBadRequest,
			`{"source":"/erp","id":"k/0","idempotency_key":"k"}`: http.StatusBadRequest,
		} {
			status, body := cancelAs("erp-only", request)
			require.Equal(t, want, status, body)
		}

		time.Sleep(5 * time.Second) // The emitter gets an owner.
		_, body = cancelAs("anysource", `{"source":"/shop","id":"k/0"}`)
		require.JSONEq(t, `{"emitters":[{"emitter":"q","status":"not_pending"}]}`, body)
		_, body = cancelAs("erp-only", `{"source":"/erp","idempotency_key":"\"k\""}`) // Quotes are optional, as in the header.
		require.JSONEq(t, `{"emitters":[{"emitter":"q","status":"cancelled"}]}`, body)
	}, addProducers)
}

func TestOneRequestCancelsTheSelectedDelayedEventsAndNoOthers(t *testing.T) {
	withTrueTime(t, 1, func(t *testing.T, q queues) {
		cancelSelected := func(r apitype.CancelSelectedRequest) apitype.CancelSelectedResult {
			r.Reason = "a flood"
			return ask[apitype.CancelSelectedResult](q.nodes[0], "POST /v1/emitters/c/w/delayed/cancel", r)
		}
		w := newBodies(t)
		q.declare("", "", w.timed(atItsTime))
		q.remind("flood.a", time.Hour, "before the flood")
		time.Sleep(time.Minute)

		q.operate("emitters/c/w/pause", "{}")
		q.remind("flood.a", time.Hour, idsWithPrefix("a", 100)...)
		q.remind("booking", time.Hour, "wanted")
		q.remind("flood.a", -time.Hour, "due")
		q.remind("flood.b", time.Hour, idsWithPrefix("b", 100)...)

		flood := apitype.PendingSelector{Type: "flood.*", Since: "30s"}
		count := cancelSelected(apitype.CancelSelectedRequest{PendingSelector: flood, DryRun: true})
		require.EqualValues(t, 200, count.Cancelled)
		require.Zero(t, q.emitter("w").Ledger.Discarded)

		q.remind("flood.a", time.Hour, "after the count")
		done := cancelSelected(apitype.CancelSelectedRequest{PendingSelector: flood, Cursor: count.Start})
		require.Equal(t, apitype.CancelSelectedResult{Cancelled: 200, Start: count.Start}, done)

		q.operate("emitters/c/w/resume", "{}")
		require.Len(t, w.take(), 1)
		var left []string
		for _, d := range q.delayed("w") {
			left = append(left, d.EventID)
		}
		require.Equal(t, []string{"before the flood", "wanted", "after the count"}, left)

		bookings := ask[apitype.DelayedPage](q.nodes[0], "GET /v1/channels/c/delayed?type=booking", "")
		require.Len(t, bookings.Events, 1)
	})
}

func TestACancellationIsNotConfirmedWhileAnAttemptUnderAnEarlierSpecIsInFlight(t *testing.T) {
	withTrueTime(t, 1, func(t *testing.T, q queues) {
		slow := &bodies{url: bubble.Server(t, http.HandlerFunc(func(http.ResponseWriter, *http.Request) {
			time.Sleep(4 * time.Second)
		})).URL}
		q.declare("", "", slow.timed(`"delay":"1s","batch":{"events":1}`))
		time.Sleep(time.Second)
		q.remind("t", 0, "in flight")
		time.Sleep(2 * time.Second)

		q.declare("", "", slow.timed(`"delay":"1h","batch":{"events":1}`))
		request := strings.NewReader(`{"source":"/erp","id":"in flight"}`)
		status, body := q.nodes[0].request("POST", "/v1/channels/c/cancel?timeout=1s", "application/json", request)
		require.Equal(t, http.StatusServiceUnavailable, status, body)

		time.Sleep(5 * time.Second)
		require.Equal(t, "w not_pending", q.withdraw("in flight"))
		require.EqualValues(t, 1, q.emitter("w").Ledger.Delivered)
	})
}

func TestACancellationKeepsItsResultAtOneEmitterWhileAnotherIsBrieflyUnavailable(t *testing.T) {
	withTrueTime(t, 1, func(t *testing.T, q queues) {
		slow := &bodies{url: bubble.Server(t, http.HandlerFunc(func(http.ResponseWriter, *http.Request) {
			time.Sleep(3 * time.Second)
		})).URL}
		q.declare("", `"delay":"1h"`, slow.timed(`"delay":"1s","batch":{"events":1}`))
		time.Sleep(time.Second)
		q.remind("t", 0, "paid")
		time.Sleep(2 * time.Second)

		// The webhook's emitter restarts, which takes as long as its attempt.
		q.declare("", `"delay":"1h"`, slow.timed(`"delay":"1h","batch":{"events":1}`))
		require.Equal(t, "q cancelled, w not_pending", q.withdraw("paid"))
	})
}
