package node

import (
	"encoding/json"
	"fmt"
	"net/http"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"penstock/client/apitype"
)

func selecting(s apitype.Selector) apitype.JobRequest { return apitype.JobRequest{Selector: s} }

func TestAReplaySendsOnlyTheSelectedParkedEventsAndFreesTheirKeys(t *testing.T) {
	withKeyedHook(t, 3, func(t *testing.T, h *keyedHook) {
		h.apply(byWho, h.hook("hook"))
		h.respond(always(422))
		h.change([]string{"declined"}, 1, 2)
		h.respond(always(400))
		h.change(people(30), 1, 2, 3)
		h.respond(nil)

		request := selecting(apitype.Selector{Error: "400"})
		preview := h.previewReplay(request)
		require.Equal(t, [2]uint64{30, 30}, [2]uint64{preview.Selected, preview.Parked})
		require.Zero(t, h.attemptCount())

		require.Equal(t, [3]uint64{30, 0, 0}, h.replay(request))
		time.Sleep(time.Minute)
		for _, who := range people(30) {
			require.Equal(t, []int{1, 2, 3}, h.got(who))
		}
		require.Equal(t, 90, h.attemptCount(), "the declined event gets no attempt")
	})
}

func TestAParkedEventThatFailsAgainStopsOnlyItsOwnKey(t *testing.T) {
	for status, attempts := range map[int]int{400: 1, 500: 5} {
		t.Run(fmt.Sprint(status), func(t *testing.T) {
			withKeyedHook(t, 1, func(t *testing.T, h *keyedHook) {
				h.apply(byWho, h.hook("hook", `"retry":{"max_attempts":1,"backoff":{"min":"1s","max":"1h"}},"dead_letter":{"max_retries":0}`))
				h.respond(always(400))
				h.change(people(20), 1)

				h.respond(func(c change) int { return map[bool]int{true: status, false: 200}[c.Who == "p0"] })
				job := h.awaitJob(h.startReplay(apitype.JobRequest{}))
				require.Equal(t, [2]uint64{19, 1}, [2]uint64{job.Delivered, job.Failed})
				require.Equal(t, status, job.Failures[0].Status)
				require.LessOrEqual(t, h.attemptCount(), 19+attempts)
				require.EqualValues(t, 1, h.ledger("c")[0].Parked)
			})
		})
	}
}

func TestAReplayOfParkedEventsOutlastsAShortFailure(t *testing.T) {
	withKeyedHook(t, 1, func(t *testing.T, h *keyedHook) {
		h.apply(byWho, h.hook("hook", `"rate":"5/s"`))
		h.respond(always(400))
		h.change(people(5), 1)

		h.respond(always(503))
		job := h.startReplay(apitype.JobRequest{})
		time.Sleep(3 * time.Second)
		h.respond(nil)

		job = h.awaitJob(job)
		require.True(t, job.Succeeded())
		require.EqualValues(t, 5, job.Delivered)
		require.EqualValues(t, 5, h.ledger("c")[0].Delivered)
	})
}

func TestAPausedOrCancelledJobLeavesTheOtherEventsParked(t *testing.T) {
	withKeyedHook(t, 1, func(t *testing.T, h *keyedHook) {
		h.apply(byWho, h.hook("hook"))
		h.respond(always(400))
		h.change(people(40), 1)
		h.apply(byWho, h.hook("hook", `"rate":"1/s"`))
		h.respond(nil)

		job := h.startReplay(apitype.JobRequest{})
		for _, verb := range []string{"pause", "cancel"} {
			time.Sleep(5500 * time.Millisecond)
			h.operate("jobs/"+job.ID+"/"+verb, apitype.ReasonRequest{})
			sent := h.attemptCount()
			time.Sleep(time.Minute)

			require.Equal(t, sent, h.attemptCount())
			require.EqualValues(t, sent, ask[apitype.Job](h.nodes[0], "GET /v1/jobs/"+job.ID, "").Delivered)
			require.EqualValues(t, 40-sent, h.ledger("c")[0].Parked)
			if verb == "pause" {
				h.operate("jobs/"+job.ID+"/resume", apitype.ReasonRequest{})
			}
		}
		require.Less(t, h.attemptCount(), 20)
	})
}

func TestAReplayOfParkedEventsSurvivesRestartsWithoutRepeatingAny(t *testing.T) {
	withKeyedHook(t, 3, func(t *testing.T, h *keyedHook) {
		h.apply(byWho, h.hook("hook"))
		h.respond(always(400))
		h.change(people(60), 1)
		h.respond(nil)

		job := h.startReplay(apitype.JobRequest{Rate: "2/s"})
		for node := range h.nodes {
			time.Sleep(3 * time.Second)
			h.restart(node)
		}

		require.EqualValues(t, 60, h.awaitJob(job).Delivered)
		require.Equal(t, 60, h.attemptCount())
	})
}

func TestAJobStillSendsAParkedBatchThatHasLostItsFirstEvent(t *testing.T) {
	withKeyedHook(t, 1, func(t *testing.T, h *keyedHook) {
		h.apply(byWho, h.hook("hook", `"batch":{"events":3,"linger":"100ms"}`))
		h.respond(always(400))
		h.change(people(9), 1)
		h.respond(nil)

		h.operate("emitters/c/hook/pause", apitype.ReasonRequest{})
		job := h.startReplay(apitype.JobRequest{})
		h.operate("emitters/c/hook/purge", apitype.PurgeRequest{PendingSelector: apitype.PendingSelector{Key: "p6"}, Reason: "erasure"})
		h.operate("emitters/c/hook/resume", apitype.ReasonRequest{})

		job = h.awaitJob(job)
		require.Zero(t, h.ledger("c")[0].Parked, "%+v", job)
		require.Equal(t, [3]uint64{8, 0, 1}, [3]uint64{job.Delivered, job.Failed, job.Skipped})
		require.Empty(t, h.got("p6"))
	})
}

func TestAKeySelectsAParkedBatchByAnyOfItsEvents(t *testing.T) {
	withKeyedHook(t, 1, func(t *testing.T, h *keyedHook) {
		h.apply(byWho, h.hook("hook", `"batch":{"events":3,"linger":"100ms"}`))
		h.respond(always(400))
		h.change(people(6), 1)
		h.respond(nil)

		request := selecting(apitype.Selector{Key: "p4"})
		preview := h.previewReplay(request)
		require.Equal(t, [2]uint64{3, 2}, [2]uint64{preview.Selected, preview.Along})

		job := h.awaitJob(h.startReplay(request))
		require.EqualValues(t, 3, job.Delivered)
		require.Equal(t, []int{1}, h.got("p4"))
		require.Empty(t, h.got("p1"))

		_, audit := h.nodes[0].request("GET", "/v1/audit", "", nil)
		require.NotContains(t, job.Selection+audit, "p4", "a key may be personal data")
	})
}

func TestARangeAndDeadLettersCanBeLimitedToAKey(t *testing.T) {
	withKeyedHook(t, 1, func(t *testing.T, h *keyedHook) {
		h.apply(byWho+`,"on_key_failure":"skip"`, h.hook("hook"))
		h.change(people(3), 1, 2)
		h.respond(always(400))
		h.change(people(3), 3)
		h.respond(nil)

		require.Equal(t, [3]uint64{1, 0, 2}, h.replay(selecting(apitype.Selector{Key: "p0"})))
		require.Equal(t, []int{1, 2, 3}, h.got("p0"))

		delivered := apitype.JobRequest{Kind: apitype.JobDelivered, Selector: apitype.Selector{Key: "p0", Since: "1h"}}
		require.Equal(t, [3]uint64{3, 0, 6}, h.replay(delivered))
		require.Equal(t, []int{1, 2, 3, 1, 2, 3}, h.got("p0"))
		require.Equal(t, []int{1, 2}, h.got("p1"))
	})
}

func TestAReplayMakesAQueueOfferAParkedEventInItsPlace(t *testing.T) {
	withKeyedHook(t, 1, func(t *testing.T, h *keyedHook) {
		h.declare(keyedByK, `"retry":{"max_attempts":1},`+untransformed)
		h.acceptTwoOfOneKey()
		h.fail(firstOfKey)

		require.Equal(t, [3]uint64{1, 0, 0}, h.replay(selecting(apitype.Selector{Emitter: "q"})))
		require.Equal(t, firstOfKey, h.receive(30)[0].Body)
	})
}

func TestPoisonNeedsForceOnlyIfItIsInvalidOrOvertaken(t *testing.T) {
	for order, overtaken := range map[string]uint64{byWho + `,"on_key_failure":"skip"`: 1, `"order":"none"`: 0} {
		t.Run(order, func(t *testing.T) {
			withKeyedHook(t, 1, func(t *testing.T, h *keyedHook) {
				h.apply(order, h.hook("hook", failsForOne))
				h.change([]string{"last", "overtaken"}, 1)
				h.change([]string{"overtaken"}, 2)
				h.apply(order, h.hook("hook"))

				require.Equal(t, [3]uint64{2 - overtaken, overtaken, 0}, h.replay(apitype.JobRequest{}))
				require.Equal(t, []int{1}, h.got("last"))

				require.Equal(t, [3]uint64{overtaken, 0, 0}, h.replay(selecting(apitype.Selector{State: "poison"})))
				require.Equal(t, []int{2, 1}, h.got("overtaken"))
			})
		})
	}

	t.Run("invalid", func(t *testing.T) {
		withKeyedHook(t, 1, func(t *testing.T, h *keyedHook) {
			h.apply(`"order":"none","on_invalid":"poison","schema":{"required":["missing"]}`, h.hook("hook"))
			h.change(people(1), 1)

			require.Equal(t, [3]uint64{0, 1, 0}, h.replay(selecting(apitype.Selector{State: "poison"})))
			require.Equal(t, [3]uint64{1, 0, 0}, h.replay(apitype.JobRequest{Force: true}))
		})
	})
}

func TestAReplayOfParkedEventsIsRefusedAtTheFirstLevel(t *testing.T) {
	withKeyedHook(t, 1, func(t *testing.T, h *keyedHook) {
		h.apply(byWho+`,"on_key_failure":"skip"`, h.hook("hook"))
		h.respond(always(400))
		h.change([]string{"dead"}, 1)
		h.apply(byWho, h.hook("hook"))
		h.change([]string{"parked"}, 1)
		h.respond(nil)

		job := h.startReplay(apitype.JobRequest{})
		require.Contains(t, fmt.Sprint(job.Warnings), "1 parked or poison event")
		require.EqualValues(t, 1, h.awaitJob(job).Delivered)

		for _, s := range []apitype.Selector{{}, {State: "parked"}, {Key: "parked"}} {
			body, err := json.Marshal(h.completed(selecting(s)))
			require.NoError(t, err)
			code, response := h.nodes[0].request("POST", "/v1/jobs", "application/json", strings.NewReader(string(body)))
			require.Equal(t, http.StatusConflict, code, response)
			require.Contains(t, response, "feature level 2")
		}
	}, pinnedToFirstLevel)
}

func TestNoAdviceDuringAnOutageResendsRejectedEvents(t *testing.T) {
	for _, status := range []int{401, 503} {
		t.Run(fmt.Sprint(status), func(t *testing.T) {
			withKeyedHook(t, 1, func(t *testing.T, h *keyedHook) {
				h.apply(byWho, h.hook("hook"))
				h.respond(always(422))
				h.change([]string{"declined"}, 1)
				require.Equal(t, "penstock dlq replay c/hook --error 422 --wait", h.findings("keys-parked")[0].Command)

				h.respond(always(status))
				h.change(people(20), 1)
				time.Sleep(2 * time.Minute)
				for _, f := range ask[apitype.Status](h.nodes[0], "GET /v1/status", "").Findings {
					require.NotRegexp(t, "replay|retry", f.Command, f.Kind)
				}
			})
		})
	}
}
