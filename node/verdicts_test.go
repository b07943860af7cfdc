package node

import (
	"fmt"
	"net/http"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"penstock/client/apitype"
	"penstock/internal/testkit/systems"
	"penstock/internal/testkit/wait"
	"penstock/node/config"
)

// brokenFilter selects the data {"n":1}, and fails for {"n":"text"}.
const brokenFilter = `"filter":"data.n > 0"`

// stallVerdicts sends events that the filter selects, then more failing ones than the verdicts allow, and then the event "late".
func (q queues) stallVerdicts(selected int) {
	post := func(contentType, body string) {
		code, response := q.nodes[0].request("POST", "/v1/channels/c/events", contentType, strings.NewReader(body))
		require.Equal(q.t, http.StatusOK, code, response)
	}

	post("application/x-ndjson", strings.Repeat(`{"n":1}`+"\n", selected))
	for range 68 {
		post("application/x-ndjson", strings.Repeat(`{"n":"text"}`+"\n", 1000))
	}
	post("application/cloudevents+json", `{"specversion":"1.0","source":"/s","id":"late","type":"late","data":{"n":1}}`)
	time.Sleep(5 * time.Second)
}

func (q queues) requireAdvice(want int, path, body string) {
	q.t.Helper()
	code, response := q.postJSON(path, body)
	require.Equal(q.t, want, code, response)
	require.Contains(q.t, response, "correct the spec and resume it")
}

// fewDeadLetters allows enough poison for the verdicts to go on, and saves the time for writing the rest.
func fewDeadLetters(cfg *config.Config) { cfg.DeadLetter.MaxOpen = 8000 }

const purgeLate = `{"type":"late","reason":"a mistake"}`

// purgeLate takes all steps of a purge of the late event, and returns the number of discarded events.
func (q queues) purgeLate(emitter string) (discarded uint64) {
	request := params{"type": "late", "reason": "a mistake"}
	for {
		step := ask[apitype.Purged](q.nodes[0], fmt.Sprintf("POST /v1/emitters/c/%s/purge", emitter), request)
		discarded += step.Discarded
		if step.Next == "" {
			return discarded
		}
		request["cursor"] = step.Next
	}
}

func TestAPurgeWithoutVerdictsIsAConflictWhoseAdviceWorks(t *testing.T) {
	systems.Only(t)
	withQueues(t, 1, func(t *testing.T, q queues) {
		q.declare("", `"delay":"10m"`,
			`{"name":"resumed","kind":"stdout","delay":"1h","batch":{"events":1},`+brokenFilter+`}`,
			`{"name":"emptied","kind":"stdout","delay":"1h","batch":{"events":1},`+brokenFilter+`}`)
		q.operate("emitters/c/resumed/pause", "{}")
		q.operate("emitters/c/emptied/pause", "{}")
		q.stallVerdicts(1)

		q.requireAdvice(http.StatusConflict, "emitters/c/resumed/purge", purgeLate)
		q.requireAdvice(http.StatusConflict, "emitters/c/resumed/delayed/cancel", purgeLate)

		// The first request cancels the event in the queue, which a 409 would deny.
		q.requireAdvice(http.StatusServiceUnavailable, "channels/c/cancel", `{"source":"/s","id":"late"}`)
		q.requireAdvice(http.StatusConflict, "channels/c/cancel", `{"source":"/s","id":"late"}`)

		q.operate("emitters/c/emptied/purge", params{"reason": "a mistake"})
		require.Zero(t, q.ledger("c")[2].Pending)

		q.operate("emitters/c/resumed/resume", "{}")
		wait.Until(t, time.Minute, func() bool { return q.ledger("c")[1].Poison > 3000 }, "poison")
		q.operate("emitters/c/resumed/pause", "{}")
		require.EqualValues(t, 1, q.purgeLate("resumed"))
	}, fewDeadLetters)
}

func TestAPausedQueueWithoutVerdictsRefusesAPurge(t *testing.T) {
	systems.Only(t)
	withQueues(t, 1, func(t *testing.T, q queues) {
		q.declare("", brokenFilter)
		q.operate("emitters/c/q/pause", "{}")
		q.stallVerdicts(1000) // The queue stops reading before it reaches the failures.

		q.requireAdvice(http.StatusConflict, "emitters/c/q/purge", purgeLate)

		// A move task hides the events from the queue, which then has room but nothing to read.
		ask[apitype.Applied](q.nodes[0], "PUT /v1/channels/d", `{"semantics":"at-least-once","order":"none","emitters":[{"name":"other","kind":"queue"}]}`)
		q.startMove(params{"DestinationArn": q.on("other").ARN()})
		q.requireAdvice(http.StatusConflict, "emitters/c/q/purge", purgeLate)
	})
}
