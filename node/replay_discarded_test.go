package node

import (
	"fmt"
	"net/http"
	"regexp"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"penstock/client/apitype"
	"penstock/node/config"
)

const (
	wholeRange   = `"kind":"delivered","from_index":1`
	askedForThem = `,"include_cancelled":true`
	keptAnHour   = `"retention":{"keep":"1h"}`
)

func jobAt(emitter, fields string) string {
	return fmt.Sprintf(`{"channel":"c","emitter":%q,%s}`, emitter, fields)
}

// runJob returns a job at its end, and checks that its dry run has predicted the discarded events.
func (q queues) runJob(emitter, fields string) apitype.Job {
	q.t.Helper()
	preview := ask[apitype.JobPreview](q.nodes[0], "POST /v1/jobs", jobAt(emitter, fields+`,"dry_run":true`))
	j := ask[apitype.Job](q.nodes[0], "POST /v1/jobs", jobAt(emitter, fields))
	for end := time.Now().Add(20 * time.Second); j.EndedAt == "" && time.Now().Before(end); {
		time.Sleep(time.Second)
		j = ask[apitype.Job](q.nodes[0], "GET /v1/jobs/"+j.ID, "")
	}

	require.Equal(q.t, "done", j.State)
	require.Equal(q.t, preview.Discarded, j.Discarded)
	return j
}

func requireSentAndLeftOut(t *testing.T, j apitype.Job, delivered, discarded uint64) {
	t.Helper()
	require.Equal(t, [3]uint64{delivered, discarded, 0}, [3]uint64{j.Delivered, j.Discarded, j.Failed}, "delivered, discarded and failed")
}

func TestARangeSendsCancelledAndExpiredEventsOnlyOnRequest(t *testing.T) {
	withTrueTime(t, 1, func(t *testing.T, q queues) {
		w := newBodies(t)
		q.declare(keptAnHour, inAMinute+`,"expire_after":"10s"`, w.timed(atItsTime))
		q.remind("t", time.Minute, "paid", "unpaid")
		time.Sleep(5 * time.Second)
		require.Equal(t, "q cancelled, w cancelled", q.withdraw("paid"))
		time.Sleep(2 * time.Minute)
		require.Len(t, w.take(), 1)

		requireSentAndLeftOut(t, q.runJob("q", wholeRange), 0, 2)
		requireSentAndLeftOut(t, q.runJob("w", wholeRange), 1, 1)
		requireSentAndLeftOut(t, q.runJob("w", wholeRange+`,"reschedule":true`), 1, 1)
		requireSentAndLeftOut(t, q.runJob("w", wholeRange+askedForThem), 2, 0)
		require.Len(t, w.take(), 4)

		started := ask[apitype.AuditPage](q.nodes[0], "GET /v1/audit?action=job.start&result=success", "")
		require.Contains(t, fmt.Sprint(started.Records), "including discarded")

		paid := ask[apitype.Explained](q.nodes[0], "GET /v1/events/paid", "").Events[0].Position
		require.Equal(t, "discarded", q.fateAtW(paid).State)
		requireSentAndLeftOut(t, q.runJob("w", fmt.Sprintf(`"kind":"delivered","position":"%v"`, paid)), 1, 0)
	})
}

func TestARangeLeavesOutTheMessagesOfAnSQSPurge(t *testing.T) {
	withTrueTime(t, 1, func(t *testing.T, q queues) {
		q.declare(keptAnHour, "")
		q.remind("t", 0, "a", "b")
		q.as("operator").must("PurgeQueue", nil)

		j := q.runJob("q", wholeRange)
		requireSentAndLeftOut(t, j, 0, 2)
		require.False(t, j.Succeeded())
		require.Equal(t, "0 0 0", q.counts())
	})
}

func TestACancellationDiscardsAnEventThatIsOrWillBePoison(t *testing.T) {
	const invalid = `"types":["other"],"on_invalid":"poison"`
	for name, c := range map[string]struct {
		channel, timing string
		paused          bool
	}{
		"deliver_at fails":              {timing: `"deliver_at":"data.absent"`},
		"deliver_at fails in a pause":   {timing: `"deliver_at":"data.absent"`, paused: true},
		"it is invalid":                 {channel: invalid, timing: atItsTime},
		"it is invalid, during a pause": {channel: invalid, timing: atItsTime, paused: true},
	} {
		t.Run(name, func(t *testing.T) {
			withTrueTime(t, 1, func(t *testing.T, q queues) {
				w := newBodies(t)
				q.declare(c.channel, "", w.timed(c.timing))
				if c.paused {
					q.operate("emitters/c/w/pause", `{"reason":"a test"}`)
				}
				q.remind("t", time.Minute, "paid", "unpaid")
				time.Sleep(5 * time.Second)

				require.Equal(t, "w cancelled", q.withdraw("paid"))
				if c.paused {
					q.operate("emitters/c/w/resume", `{"reason":"a test"}`)
				}
				require.Len(t, q.letters("w", "poison"), 1)

				q.declare("", "", w.timed(atItsTime))
				requireSentAndLeftOut(t, q.runJob("w", `"kind":"dead_letters","force":true`), 1, 0)
				time.Sleep(time.Minute)
				require.Len(t, w.take(), 1)
				requireSentAndLeftOut(t, q.runJob("w", wholeRange), 1, 1)
			})
		})
	}
}

func TestAReplayLeavesOutAFilteredEventThatWasCancelled(t *testing.T) {
	for _, widenedFirst := range []bool{false, true} {
		t.Run(fmt.Sprint("widened first: ", widenedFirst), func(t *testing.T) {
			withTrueTime(t, 3, func(t *testing.T, q queues) {
				w := newBodies(t)
				q.declare(keptAnHour, "", w.timed(atItsTime+`,"types":["other"]`))
				q.remind("t", time.Minute, "paid", "unpaid")
				if widenedFirst {
					time.Sleep(time.Second)
					q.declare(keptAnHour, "", w.timed(atItsTime))
				}

				require.Equal(t, "w not_pending", q.withdraw("paid"))
				q.declare(keptAnHour, "", w.timed(atItsTime))
				requireSentAndLeftOut(t, q.runJob("w", wholeRange+`,"reschedule":true`), 1, 1)

				time.Sleep(time.Minute)
				require.Len(t, w.take(), 1)
			})
		})
	}
}

func TestCancellingARescheduledCopyAlsoKeepsItsOriginalAway(t *testing.T) {
	for name, cancel := range map[string]func(queues){
		"its producer": func(q queues) { require.Equal(q.t, "w cancelled", q.withdraw("paid")) },
		"an operator":  func(q queues) { require.Equal(q.t, "cancelled", q.cancel(q.delayed("w")[0].ID)) },
		"in bulk":      func(q queues) { q.operate("emitters/c/w/delayed/cancel", `{"reason":"a test"}`) },
	} {
		t.Run(name, func(t *testing.T) {
			withTrueTime(t, 1, func(t *testing.T, q queues) {
				const wrong = `"deliver_at":"data.absent"`
				w := newBodies(t)
				q.declare(keptAnHour, "", w.timed(atItsTime))
				q.remind("t", time.Minute, "paid")

				// The second round makes a copy of the copy.
				for range 2 {
					q.declare(keptAnHour, "", w.timed(wrong))
					require.Len(t, q.letters("w", "poison"), 1)
					q.declare(keptAnHour, "", w.timed(atItsTime))
					requireSentAndLeftOut(t, q.runJob("w", `"kind":"dead_letters","force":true`), 1, 0)
				}

				cancel(q)
				time.Sleep(time.Minute)
				requireSentAndLeftOut(t, q.runJob("w", wholeRange), 0, 1)
				require.Empty(t, w.take())
			})
		})
	}
}

func TestCopiesOfDeadLettersLeaveOutWhatTheirReceiverHasDiscarded(t *testing.T) {
	withTrueTime(t, 1, func(t *testing.T, q queues) {
		q.declare(keptAnHour, "", newBodies(t).timed(`"transform":"data.absent"`))
		q.remind("t", 0, "purged")
		q.as("operator").must("PurgeQueue", nil)
		q.remind("t", 0, "kept")
		require.Len(t, q.letters("w", "poison"), 2)

		const copies = `"kind":"dead_letters","force":true,"to":"q"`
		requireSentAndLeftOut(t, q.runJob("w", copies), 1, 1)
		requireSentAndLeftOut(t, q.runJob("w", copies+askedForThem), 2, 0)
	})
}

func TestADeadLetterIsNotCopiedAgainAfterItsCopyWasPurged(t *testing.T) {
	const copies = `"kind":"dead_letters","force":true,"to":"q"`

	for name, ids := range map[string]string{"same ids": "", "new ids": `,"new_ids":true`} {
		t.Run(name, func(t *testing.T) {
			withTrueTime(t, 1, func(t *testing.T, q queues) {
				q.declare(keptAnHour, "", newBodies(t).timed(`"transform":"data.absent"`))
				q.remind("t", 0, "purged")
				require.Len(t, q.letters("w", "poison"), 1)
				require.Equal(t, 1, q.take())

				requireSentAndLeftOut(t, q.runJob("w", copies+ids), 1, 0)
				q.as("operator").must("PurgeQueue", nil)
				q.remind("t", 0, "kept")
				require.Len(t, q.letters("w", "poison"), 2)

				requireSentAndLeftOut(t, q.runJob("w", copies+ids), 1, 1)
				requireSentAndLeftOut(t, q.runJob("w", copies+ids+askedForThem), 2, 0)
			})
		})
	}
}

func TestOnlyARangeThatMayReachDiscardsFromBeforeLevel2IsRefused(t *testing.T) {
	pinned := func(c *config.Config) { c.Cluster.MaxFeatureLevel = 1 }
	withTrueTime(t, 1, func(t *testing.T, q queues) {
		refusal := func(fields string) string {
			status, body := q.postJSON("jobs", jobAt("w", fields))
			require.Equal(t, http.StatusConflict, status, body)
			require.Contains(t, body, "--include-cancelled")
			return body
		}

		w := newBodies(t)
		q.declare(keptAnHour, "", w.timed(atItsTime))
		q.remind("t", 0, "delivered")
		require.Len(t, w.take(), 1)
		requireSentAndLeftOut(t, q.runJob("w", wholeRange), 1, 0)

		q.remind("t", 5*time.Second, "paid")
		require.Equal(t, "w cancelled", q.withdraw("paid"))
		time.Sleep(6 * time.Second)
		refusal(wholeRange)
		refusal(wholeRange + `,"reschedule":true,"dry_run":true`)
		requireSentAndLeftOut(t, q.runJob("w", wholeRange+`,"type":"other"`), 0, 0)
		requireSentAndLeftOut(t, q.runJob("w", wholeRange+askedForThem), 2, 0)

		q.nodes[0].cfg.Cluster.MaxFeatureLevel = 0
		q.restart(0)
		time.Sleep(20 * time.Second)
		q.remind("t", 5*time.Second, "paid later", "unpaid")
		require.Equal(t, "w cancelled", q.withdraw("paid later"))
		time.Sleep(6 * time.Second)

		advised := regexp.MustCompile(`--from-index (\d+)`).FindStringSubmatch(refusal(wholeRange))
		require.NotNil(t, advised)
		requireSentAndLeftOut(t, q.runJob("w", `"kind":"delivered","from_index":`+advised[1]), 1, 1)
	}, pinned)
}

func TestARangeIsRefusedIfAQueueHasPurgedCopiesOfOlderEventsBeforeLevel2(t *testing.T) {
	pinned := func(c *config.Config) { c.Cluster.MaxFeatureLevel = 1 }
	withTrueTime(t, 1, func(t *testing.T, q queues) {
		q.declare(keptAnHour, "")
		q.remind("t", 0, "older than the queue")
		q.declare(keptAnHour, "", `{"name":"late","kind":"queue"}`)
		requireSentAndLeftOut(t, q.runJob("late", wholeRange), 1, 0)
		q.on("late").as("operator").must("PurgeQueue", nil)

		q.nodes[0].cfg.Cluster.MaxFeatureLevel = 0
		q.restart(0)
		time.Sleep(20 * time.Second)

		status, body := q.postJSON("jobs", jobAt("late", wholeRange))
		time.Sleep(5 * time.Second)
		require.Equal(t, "0 0 0", q.on("late").counts())
		require.Equal(t, http.StatusConflict, status, body)
		require.Contains(t, body, "--include-cancelled")
	}, pinned)
}

func TestCopyingDeadLettersIsRefusedIfTheTargetHasPurgedTheirCopiesBeforeLevel2(t *testing.T) {
	const copies = `"kind":"dead_letters","force":true,"to":"q"`

	pinned := func(c *config.Config) { c.Cluster.MaxFeatureLevel = 1 }
	withTrueTime(t, 1, func(t *testing.T, q queues) {
		q.declare(keptAnHour, "", newBodies(t).timed(`"transform":"data.absent"`))
		q.remind("t", 0, "purged")
		require.Len(t, q.letters("w", "poison"), 1)
		require.Equal(t, 1, q.take())
		requireSentAndLeftOut(t, q.runJob("w", copies), 1, 0)
		q.as("operator").must("PurgeQueue", nil)

		q.nodes[0].cfg.Cluster.MaxFeatureLevel = 0
		q.restart(0)
		time.Sleep(20 * time.Second)
		q.remind("later", 0, "kept")
		require.Len(t, q.letters("w", "poison"), 2)

		status, body := q.postJSON("jobs", jobAt("w", copies))
		require.Equal(t, http.StatusConflict, status, body)
		require.Contains(t, body, "emitter q")
		require.Contains(t, body, "--include-cancelled")

		requireSentAndLeftOut(t, q.runJob("w", copies+`,"type":"later"`), 1, 0)
		requireSentAndLeftOut(t, q.runJob("w", copies+askedForThem), 2, 0)
	}, pinned)
}

func TestAReplayClosesNoInvalidEventBecauseOfAFormerDefaultType(t *testing.T) {
	withTrueTime(t, 1, func(t *testing.T, q queues) {
		const (
			channel = `"on_invalid":"poison","schema":{"required":["absent"]},"type":%q`
			forced  = `"kind":"dead_letters","force":true`
		)
		emitter := newBodies(t).timed(`"types":["wanted"]`)
		q.declare(fmt.Sprintf(channel, "first"), "", emitter)
		q.operate("channels/c/events", `{}`)
		q.remind("unwanted", 0, "typed by its producer")
		require.Len(t, q.letters("w", "poison"), 2)

		q.declare(fmt.Sprintf(channel, "second"), "", emitter)
		j := q.runJob("w", forced)
		require.Equal(t, [2]uint64{1, 1}, [2]uint64{j.Failed, j.Skipped})

		q.operate("channels/c/events", `{}`)
		q.declare(fmt.Sprintf(channel, "third"), "", emitter)
		require.EqualValues(t, 2, q.runJob("w", forced).Failed)
		require.Len(t, q.letters("w", "poison"), 2)
	})
}
