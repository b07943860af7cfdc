package node

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"penstock/client/apitype"
)

const failsForOne = `"filter":"10 / (data.n - 1) != 0"`

func TestAMistakeInTheSpecUsesUpNoRetries(t *testing.T) {
	for _, limit := range []string{`"max_attempts":8`, `"ttl":"1m"`} {
		t.Run(limit, func(t *testing.T) {
			withKeyedHook(t, 1, func(t *testing.T, h *keyedHook) {
				retry := `"retry":{` + limit + `,"backoff":{"min":"5s","max":"10s"}},"dead_letter":{"max_retries":0}`
				h.apply(byWho, h.hook("hook", retry, failsForOne))
				h.change(people(1), 1, 2)
				time.Sleep(5 * time.Minute)

				h.respond(always(503))
				h.apply(byWho, h.hook("hook", retry))
				time.Sleep(time.Second)
				h.restart(0)
				time.Sleep(15 * time.Second)
				require.Zero(t, h.ledger("c")[0].Parked)

				// The destination's own failures still count.
				time.Sleep(5 * time.Minute)
				require.EqualValues(t, 1, h.ledger("c")[0].Parked)
				require.InDelta(t, 8, h.attemptCount(), 4)
			})
		})
	}
}

func TestARestartedJobStillWaitsForTheParkedEventsThatItHasReleased(t *testing.T) {
	for state, retry := range map[string]string{
		"retrying": `"retry":{"backoff":{"min":"10s","max":"20s"}}`,
		"parked":   `"retry":{"max_attempts":1,"backoff":{"min":"10s","max":"20s"}},"dead_letter":{"max_retries":0}`,
	} {
		t.Run(state, func(t *testing.T) {
			withKeyedHook(t, 1, func(t *testing.T, h *keyedHook) {
				h.apply(byWho, h.hook("hook", retry))
				h.respond(always(422))
				h.change([]string{"declined"}, 1)
				h.respond(always(400))
				h.change(people(1), 1)

				h.respond(always(503))
				job := h.startReplay(selecting(apitype.Selector{Error: "400"}))
				time.Sleep(2 * time.Second)
				h.restart(0)
				time.Sleep(5 * time.Second)
				require.Empty(t, ask[apitype.Job](h.nodes[0], "GET /v1/jobs/"+job.ID, "").EndedAt)

				h.respond(nil)
				job = h.awaitJob(job)
				require.Equal(t, [3]uint64{1, 0, 0}, [3]uint64{job.Delivered, job.Failed, job.Skipped})
				require.Empty(t, h.got("declined"))
			})
		})
	}
}

func TestAJobSkipsTheParkedEventsThatACorrectedFilterDrops(t *testing.T) {
	withKeyedHook(t, 1, func(t *testing.T, h *keyedHook) {
		h.apply(byWho, h.hook("hook", failsForOne))
		h.change([]string{"wanted", "dropped"}, 1)

		// The pause keeps both parked until the job has begun.
		h.operate("emitters/c/hook/pause", apitype.ReasonRequest{Reason: "test"})
		h.apply(byWho, h.hook("hook", `"filter":"data.who == 'wanted'"`))
		preview := h.previewReplay(apitype.JobRequest{})
		require.Equal(t, [2]uint64{1, 1}, [2]uint64{preview.Selected, preview.Skipped})
	})
}
