package node

import (
	"crypto/rand"
	"encoding/base64"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"penstock/client/apitype"
	"penstock/internal/testkit/systems"
	"penstock/node/config"
)

const (
	// largeBacklog leaves the channel's quota of the log as its only limit.
	largeBacklog = `"retention":{"max_unresolved":"1GiB","keep":"1h"}`
	oneReceive   = `"retry":{"max_attempts":1}`
)

func withSmallLog(cfg *config.Config) { cfg.WAL.MaxBytes = 24 << 20 }

// fillQuota sends large events to the channel c until it has reached its quota of the log, and returns their number. It calls
// after for each of them.
func (q queues) fillQuota(after func()) (events int) {
	q.t.Helper()
	random := make([]byte, 192<<10)
	for range 1000 {
		rand.Read(random)
		data := `"` + base64.StdEncoding.EncodeToString(random) + `"`
		code, body := q.nodes[0].request("POST", "/v1/channels/c/events", "application/json", strings.NewReader(data))
		if strings.Contains(body, "its undelivered events take") {
			return events
		}
		if code == 200 {
			events++
			after()
		}
		time.Sleep(time.Second)
	}
	require.FailNow(q.t, "the channel does not reach its quota")
	return 0
}

// startReplay starts a job over the dead letters or the delivered events of an emitter of the channel c, and returns its id.
func (q queues) startReplay(emitter string, request apitype.JobRequest) string {
	q.t.Helper()
	request.Channel = "c"
	request.Emitter = emitter
	return ask[apitype.Job](q.nodes[0], "POST /v1/jobs", request).ID
}

func (q queues) showJob(id string) apitype.Job {
	return ask[apitype.Job](q.nodes[0], "GET /v1/jobs/"+id, "")
}

// awaitJob returns a job once it has ended.
func (q queues) awaitJob(id string) apitype.Job {
	q.t.Helper()
	for end := time.Now().Add(10 * time.Minute); q.showJob(id).State == "running"; time.Sleep(time.Second) {
		require.True(q.t, time.Now().Before(end), "the job does not end: %s", q.showJob(id).Detail)
	}
	return q.showJob(id)
}

// stuckJob returns the finding about the job of an emitter of the channel c, which is zero if there is none.
func (q queues) stuckJob(emitter string) apitype.Finding {
	findings := q.emitter(emitter).Findings
	if i := slices.IndexFunc(findings, func(f apitype.Finding) bool { return f.Kind == "job-stuck" }); i >= 0 {
		return findings[i]
	}
	return apitype.Finding{}
}

func TestDeadLettersThatFillTheirChannelsQuotaAreReplayedInOneJob(t *testing.T) {
	withQueues(t, 1, func(t *testing.T, q queues) {
		q.declare(largeBacklog, oneReceive)
		events := q.fillQuota(q.failAll)
		require.EqualValues(t, events, q.ledger("c")[0].Dead)

		id := q.startReplay("q", apitype.JobRequest{Kind: apitype.JobDeadLetters})
		job := q.awaitJob(id)
		require.EqualValues(t, events, job.Delivered)
		require.Equal(t, events, q.take())
	}, withSmallLog)
}

func TestARedriveAndAMoveWithinAChannelPassItsQuota(t *testing.T) {
	systems.Only(t)
	withQueues(t, 1, func(t *testing.T, q queues) {
		// The dead-letter queue gets none of the channel's own events.
		q.declare(largeBacklog, oneReceive+`,"queue":{"redrive":"dead"}`, `{"name":"dead","kind":"queue","types":["none"]}`)
		events := q.fillQuota(func() {})

		for end := time.Now().Add(10 * time.Minute); q.counts() != "0 0 0"; time.Sleep(time.Second) {
			require.True(t, time.Now().Before(end), "the redrive does not end")
			q.failAll()
		}

		dead := q.on("dead")
		dead.startMove(nil)
		require.Equal(t, "COMPLETED", dead.awaitMove().Status)
		require.Equal(t, events, q.take())
	}, withSmallLog)
}

func TestAMoveFromAnotherChannelWaitsForTheQuota(t *testing.T) {
	systems.Only(t)
	withQueues(t, 1, func(t *testing.T, q queues) {
		q.declare(largeBacklog, "")
		ask[apitype.Applied](q.nodes[0], "PUT /v1/channels/other",
			`{"semantics":"at-least-once","order":"none","emitters":[{"name":"from","kind":"queue"}]}`)
		from := q.on("from")
		from.send("a")
		events := q.fillQuota(func() {})

		from.startMove(params{"DestinationArn": q.ARN()})
		time.Sleep(time.Minute)
		require.Equal(t, "RUNNING", from.latestMove().Status)

		taken := q.take()
		require.Equal(t, "COMPLETED", from.awaitMove().Status)
		require.Equal(t, events+1, taken+q.take())
	}, withSmallLog)
}

// A replay of delivered events closes nothing, so its copies add to the backlog as new events do.
func TestARangeReplayWaitsForTheQuotaWithoutUsingAttemptsAndSaysSo(t *testing.T) {
	systems.Only(t)
	withQueues(t, 1, func(t *testing.T, q queues) {
		// The queue q fills the channel, while the workers of the other queue keep up.
		q.declare(largeBacklog, "", `{"name":"other","kind":"queue",`+oneReceive+`}`)
		q.fillQuota(func() { q.on("other").take() })

		id := q.startReplay("other", apitype.JobRequest{Kind: apitype.JobDelivered, FromIndex: 1})
		time.Sleep(2 * time.Minute)

		job := q.showJob(id)
		require.Zero(t, job.Delivered+job.Failed)
		require.Contains(t, job.Detail, "has reached its quota of the log")
		require.Contains(t, q.stuckJob("other").Cause, "has reached its quota of the log")
	}, withSmallLog)
}

func TestAReplayOutwaitsAFullBacklogAndIsAFindingMeanwhile(t *testing.T) {
	withQueues(t, 1, func(t *testing.T, q queues) {
		q.declare(`"retention":{"max_unresolved":"1MiB"}`, oneReceive+`,"late_after":"24h"`)
		const letters = 12
		for range letters {
			q.send(strings.Repeat("x", 200_000))
			q.failAll()
		}

		// The queue has space for only half of them, and a failed attempt would be their last.
		id := q.startReplay("q", apitype.JobRequest{Kind: apitype.JobDeadLetters, Rate: "1/s"})
		time.Sleep(2 * time.Minute)
		require.Zero(t, q.showJob(id).Failed)
		require.Contains(t, q.showJob(id).Detail, "retention.max_unresolved")

		finding := q.stuckJob("q")
		require.Contains(t, finding.Cause, "retention.max_unresolved")
		require.Equal(t, "penstock job show "+id, finding.Command)

		taken := 0
		for range letters {
			taken += q.take()
			time.Sleep(5 * time.Second)
		}
		require.Equal(t, letters, taken)
		require.Equal(t, "done", q.showJob(id).State)
		require.Zero(t, q.stuckJob("q"))
	})
}

func TestAReplayIsNoFindingWhileItIsPausedOrWaitsForItsRate(t *testing.T) {
	withQueues(t, 1, func(t *testing.T, q queues) {
		q.declare("", oneReceive)
		q.send("a", "b", "c")
		q.failAll()
		staysQuiet := func() {
			for range 8 {
				time.Sleep(30 * time.Second)
				require.Zero(t, q.stuckJob("q"))
			}
		}

		id := q.startReplay("q", apitype.JobRequest{Kind: apitype.JobDeadLetters, Rate: "20/h"})
		staysQuiet()

		q.operate("jobs/"+id+"/pause", `{"reason":"a test"}`)
		time.Sleep(6 * time.Minute) // longer than the rate explains
		staysQuiet()

		q.operate("jobs/"+id+"/resume", `{"reason":"a test"}`)
		require.Zero(t, q.stuckJob("q"), "the pause does not count")
	})
}

func TestAReplayToAPausedEmitterIsAFindingUnlessTheEmitterHasOne(t *testing.T) {
	withQueues(t, 1, func(t *testing.T, q queues) {
		q.declare("", oneReceive)
		q.send("a")
		q.failAll()

		q.operate("emitters/c/q/pause", `{"reason":"a test"}`)
		q.startReplay("q", apitype.JobRequest{Kind: apitype.JobDeadLetters})
		time.Sleep(2 * time.Minute)
		require.Contains(t, q.stuckJob("q").Cause, "The emitter is paused")

		// With a pending event, the pause is a finding of its own.
		q.send("b")
		require.Zero(t, q.stuckJob("q"))
	})
}
