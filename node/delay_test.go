package node

import (
	"crypto/rand"
	"encoding/base64"
	"fmt"
	"net/http"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"penstock/client/apitype"
	"penstock/internal/spec"
	"penstock/internal/testkit/bubble"
	"penstock/internal/testkit/systems"
	"penstock/node/config"
)

// timed returns the webhook w with a delay or a deliver_at.
func (b *bodies) timed(timing string) string {
	return fmt.Sprintf(`{"name":"w","kind":"webhook",%s,"webhook":{"url":%q,"mode":"plain"}}`, timing, b.url)
}

// withTrueTime is withQueues in a year that nodes do not take for a wrong clock.
func withTrueTime(t *testing.T, size int, test func(t *testing.T, q queues), tune ...func(*config.Config)) {
	await2030 := func(*config.Config) { time.Sleep(time.Until(time.Date(2030, 1, 1, 0, 0, 0, 0, time.UTC))) }
	withQueues(t, size, test, append(tune, await2030)...)
}

const atItsTime = `"deliver_at":"data.at"`

// dueIn returns the data of an event.
func dueIn(d time.Duration) string {
	return fmt.Sprintf(`{"at":%q}`, time.Now().Add(d).UTC().Format(time.RFC3339Nano))
}

func (q queues) emitter(name string) apitype.EmitterDetail {
	time.Sleep(2 * time.Second)
	return ask[apitype.EmitterDetail](q.nodes[0], "GET /v1/emitters/c/"+name, "")
}

// delayed lists the delayed events of an emitter.
func (q queues) delayed(emitter string) []apitype.DelayedEvent {
	time.Sleep(time.Second)
	return ask[apitype.DelayedPage](q.nodes[0], "GET /v1/channels/c/delayed?emitter="+emitter, "").Events
}

// cancel cancels a delayed event as an operator, and returns the status.
func (q queues) cancel(id string) any {
	return q.operate("delayed/"+id+"/cancel", `{"reason":"test"}`)["status"]
}

// sendNow sends a delayed event early, and returns the status.
func (q queues) sendNow(id string) any { return q.operate("delayed/"+id+"/send", "")["status"] }

// fateAtW explains an event at the emitter w.
func (q queues) fateAtW(at apitype.Position) apitype.Delivery {
	all := ask[apitype.Explained](q.nodes[0], fmt.Sprint("GET /v1/events/", at), "").Events[0].Deliveries
	return all[slices.IndexFunc(all, func(d apitype.Delivery) bool { return d.Emitter == "w" })]
}

func TestOperatorsListCancelAndSendDelayedEventsOnAnyNode(t *testing.T) {
	withTrueTime(t, 3, func(t *testing.T, q queues) {
		w := newBodies(t)
		q.declare(inParts, "", w.timed(atItsTime+`,"late_after":"10s"`))
		events := []string{dueIn(3 * time.Minute), dueIn(2 * time.Minute), dueIn(time.Minute), dueIn(-time.Hour)}
		q.operate("channels/c/events", "["+strings.Join(events, ",")+"]")
		require.Equal(t, events[3:], w.take())

		time.Sleep(20 * time.Second)
		e := q.emitter("w")
		require.Equal(t, apitype.EmitterOK, e.State)
		require.Equal(t, uint64(3), e.Delayed)
		require.Equal(t, time.Time{}, e.OldestPending)
		require.Empty(t, e.Findings)
		require.Empty(t, q.letters("w", ""), "a delayed event is no dead letter")

		delayed := q.delayed("w")
		require.Len(t, delayed, 3)
		for _, n := range q.nodes {
			after := ""
			for _, want := range delayed {
				page := ask[apitype.DelayedPage](n, "GET /v1/channels/c/delayed?limit=1"+after, "")
				require.Equal(t, []apitype.DelayedEvent{want}, page.Events)
				after = "&after=" + page.Next
			}
			require.Equal(t, "&after=", after)
		}

		require.Equal(t, apitype.Cancelled, q.cancel(delayed[0].ID))
		require.Equal(t, apitype.NotPending, q.cancel(delayed[0].ID))
		require.Equal(t, "resolved", q.sendNow(delayed[0].ID))
		require.EqualValues(t, 2, q.emitter("w").Delayed)

		require.Equal(t, "delivered", q.sendNow(delayed[2].ID))
		require.Equal(t, events[:1], w.take())
		time.Sleep(3 * time.Minute)
		require.Equal(t, events[1:2], w.take())

		_, trail := q.nodes[0].request("GET", "/v1/audit", "", nil)
		require.Contains(t, trail, delayed[0].ID)
		require.Contains(t, trail, `"delayed.send"`)
		row := q.emitter("w").Ledger
		require.True(t, row.Balanced, row)
		require.EqualValues(t, 1, row.Discarded, row)
		require.EqualValues(t, 3, row.Delivered, row)
	})
}

func TestOneEventOfAPausedOrderedBatchCanBeCancelledButNotSentEarly(t *testing.T) {
	withTrueTime(t, 1, func(t *testing.T, q queues) {
		w := newBodies(t)
		q.declare(inParts+`,"order":"total"`, "", w.timed(`"delay":"1m","batch":{"events":3,"linger":"100ms"}`))
		q.operate("channels/c/events", `[1,2,3]`)
		delayed := q.delayed("w")
		require.Len(t, delayed, 3)
		require.Equal(t, "forbidden", q.sendNow(delayed[1].ID))

		q.operate("emitters/c/w/pause", "{}")
		require.Zero(t, q.emitter("w").OldestPending)
		require.Equal(t, apitype.Cancelled, q.cancel(delayed[1].ID))
		q.operate("emitters/c/w/resume", "{}")
		require.Empty(t, w.take())

		time.Sleep(time.Minute)
		require.Equal(t, []string{"[1,3]"}, w.take())
		require.Equal(t, "discarded", q.fateAtW(delayed[1].Position).State)
		require.Equal(t, "delivered", q.fateAtW(delayed[2].Position).State)
	})
}

func TestAMissingInvalidOrDistantTimeMakesPoison(t *testing.T) {
	withTrueTime(t, 1, func(t *testing.T, q queues) {
		w := newBodies(t)
		q.declare(inParts, "", w.timed(atItsTime))
		q.operate("channels/c/events", `[{},{"at":"soon"},`+dueIn(spec.MaxDelay+time.Minute)+`,`+dueIn(spec.MaxDelay-time.Minute)+`]`)
		require.Empty(t, w.take())
		poison := q.letters("w", "poison")
		require.Len(t, poison, 3)
		require.Contains(t, poison[2].Reason, "more than 30 days ahead")

		tooFar := apitype.ActionRequest{IDs: []string{poison[2].ID}, Force: true}
		require.Equal(t, map[string]int{"forbidden": 1}, q.replay(tooFar))
		time.Sleep(time.Minute)
		require.Equal(t, map[string]int{"delivered": 1}, q.replay(tooFar))
		require.Len(t, q.delayed("w"), 2)
		require.Empty(t, w.take())
	})
}

func TestAPreviewHasTheDueTimeOrSaysWhyThereIsNone(t *testing.T) {
	withTrueTime(t, 1, func(t *testing.T, q queues) {
		q.declare("", "", newBodies(t).timed(atItsTime))
		preview := func(emitters, data string) apitype.Preview {
			all := ask[apitype.Previews](q.nodes[0], "POST /v1/channels/c/preview", `{`+emitters+`"sample":{"data":`+data+`}}`)
			require.Len(t, all.Previews, 1)
			return all.Previews[0]
		}

		for _, emitters := range []string{"", `"emitters":[{"name":"draft",` + atItsTime + `}],`} {
			due := time.Now().Add(time.Hour)
			require.WithinDuration(t, due, preview(emitters, dueIn(time.Hour)).DueAt, 0)

			tooFar := preview(emitters, dueIn(spec.MaxDelay+time.Hour))
			require.Contains(t, tooFar.Error, "more than 30 days ahead")
			require.Zero(t, tooFar.DueAt)
		}
	})
}

func TestAReplayOfAnEventThatIsNotDueWaitsForItsTime(t *testing.T) {
	for name, replay := range map[string]func(q queues){
		"by id": func(q queues) {
			q.replay(apitype.ActionRequest{IDs: []string{q.letters("w", "poison")[0].ID}, Force: true, IgnoreFilter: true})
		},
		"by a job": func(q queues) {
			q.operate("jobs", fmt.Sprintf(`{"channel":"c","emitter":"w","kind":%q,"force":true}`, apitype.JobDeadLetters))
		},
	} {
		t.Run(name, func(t *testing.T) {
			withTrueTime(t, 3, func(t *testing.T, q queues) {
				arrived := make(chan http.Header, 10)
				url := bubble.Server(t, http.HandlerFunc(func(_ http.ResponseWriter, r *http.Request) { arrived <- r.Header })).URL
				hook := `{"name":"w","kind":"webhook","deliver_at":%q,"webhook":{"url":%q}}`
				q.declare("", "", fmt.Sprintf(hook, "data.misspelt", url))

				due := time.Now().Add(40 * time.Second)
				q.operate("channels/c/events", dueIn(40*time.Second))
				poison := q.letters("w", "poison")
				require.Len(t, poison, 1)

				q.declare("", "", fmt.Sprintf(hook, "data.at", url))
				time.Sleep(2 * time.Second)
				replay(q)
				time.Sleep(2 * time.Second)
				require.Empty(t, q.letters("w", "poison"))
				require.Contains(t, q.fateAtW(poison[0].Position).Next, "waits for its time")

				for node := range q.nodes {
					q.restart(node)
				}
				time.Sleep(time.Until(due) - 100*time.Millisecond)
				require.Empty(t, arrived)

				time.Sleep(time.Second)
				require.Len(t, arrived, 1)
				require.NotContains(t, strings.ToLower(fmt.Sprint(<-arrived)), "penstockqueue")
				require.Equal(t, "1 0 0", q.counts(), "the other emitter gets no copy")
			})
		})
	}
}

func TestAReplayOfARangeNeitherSendsNorDoublesADelayedEvent(t *testing.T) {
	withTrueTime(t, 1, func(t *testing.T, q queues) {
		w := newBodies(t)
		q.declare(`"retention":{"keep":"1h"}`, "", w.timed(`"delay":"1m"`))
		q.operate("channels/c/events", `1`)
		time.Sleep(time.Second)
		q.operate("jobs", fmt.Sprintf(`{"channel":"c","emitter":"w","kind":%q,"from_index":1}`, apitype.JobDelivered))
		require.Empty(t, w.take())
		time.Sleep(2 * time.Minute)
		require.Len(t, w.take(), 1)
	})
}

func TestAReplayIntoAQueueKeepsTheRestOfTheDelay(t *testing.T) {
	withTrueTime(t, 1, func(t *testing.T, q queues) {
		q.declare("", `"deliver_at":"data.a","queue":{"body":"data"}`)
		q.operate("channels/c/events", `{"b":1}`)
		time.Sleep(30 * time.Second)
		q.declare("", `"delay":"1m","queue":{"body":"data"}`)
		require.Equal(t, map[string]int{"delivered": 1}, q.replay(apitype.ActionRequest{IDs: []string{q.letters("q", "poison")[0].ID}, Force: true}))
		time.Sleep(25 * time.Second)
		require.Equal(t, "0 0 1", q.counts())
		time.Sleep(6 * time.Second)
		q.gets(1, `{"b":1}`)
	})
}

func TestAMessageThatIsSentEarlyStaysAvailableAfterARestartAndAPurgeClearsTheRest(t *testing.T) {
	withTrueTime(t, 1, func(t *testing.T, q queues) {
		q.declare("", `"delay":"24h"`)
		q.send("a", "b")
		require.Equal(t, "delivered", q.sendNow(q.delayed("q")[0].ID))
		q.restart(0)
		time.Sleep(2 * time.Second)
		q.gets(60, "a")
		q.rejects("DelaySeconds", "SendMessage", params{"MessageBody": "c", "DelaySeconds": 901})
		q.operate("emitters/c/q/purge", `{"reason":"test"}`)
		require.Empty(t, q.delayed("q"))
		require.Equal(t, "0 0 0", q.counts())
	})
}

func TestAChangedDelayMovesWaitingEventsAndADryRunSaysSo(t *testing.T) {
	withTrueTime(t, 1, func(t *testing.T, q queues) {
		q.declare("", `"delay":"24h"`)
		id := q.must("SendMessage", params{"MessageBody": "own delay", "DelaySeconds": 900}).MessageID
		require.Contains(t, q.explain(id).Next, "it is delayed until")
		require.NotEmpty(t, q.explain(id).DelayedID)
		q.operate("channels/c/events", `1`)

		applied := ask[apitype.Applied](q.nodes[0], "PUT /v1/channels/c?dry_run=1",
			`{"semantics":"at-least-once","order":"none","emitters":[{"name":"q","kind":"queue","delay":"1s"}]}`)
		require.Contains(t, fmt.Sprint(applied.Warnings), "reschedules up to 2 waiting events")

		q.declare("", `"delay":"1s"`)
		time.Sleep(2 * time.Second)
		require.Equal(t, "1 0 1", q.counts())
	})
}

func TestAFewLongDelaysNeitherFillASmallLogNorCauseRejections(t *testing.T) {
	systems.Only(t)
	const logBytes = 16 << 20
	withTrueTime(t, 1, func(t *testing.T, q queues) {
		w := newBodies(t)
		status, body := q.nodes[0].request("PUT", "/v1/channels/c", "application/json", strings.NewReader(
			`{"semantics":"at-least-once","order":"none","emitters":[`+w.timed(atItsTime+`,"transform":"data.at"`)+`]}`))
		require.Less(t, status, 300, body)

		random := make([]byte, 96<<10)
		for i := range 3 * logBytes / len(random) {
			if i%100 == 0 {
				q.operate("channels/c/events", dueIn(10*time.Minute))
			}
			rand.Read(random)
			q.operate("channels/c/events", params{"at": nil, "pad": base64.StdEncoding.EncodeToString(random)})
			time.Sleep(500 * time.Millisecond)
		}

		w.take()
		require.EqualValues(t, 6, q.emitter("w").Delayed)

		time.Sleep(10 * time.Minute)
		require.Len(t, w.take(), 6)
	}, func(cfg *config.Config) {
		cfg.WAL.MaxBytes = logBytes
		cfg.WAL.SegmentBytes = 1 << 20
	})
}

func TestAMessageCanBeSentEarlyWhileItsQueueHasABacklog(t *testing.T) {
	withTrueTime(t, 1, func(t *testing.T, q queues) {
		q.declare("", "")
		q.must("SendMessage", params{"MessageBody": "delayed", "DelaySeconds": 900})
		q.send(manyBodies(300)...)
		require.Equal(t, "delivered", q.sendNow(q.delayed("q")[0].ID))
		require.Contains(t, q.bodies(), "delayed")
	})
}

func TestAReplayJobKeepsTheOrderOfEventsThatBecomeDueWhileItRuns(t *testing.T) {
	withTrueTime(t, 1, func(t *testing.T, q queues) {
		const ordered = inParts + `,"order":"total","on_key_failure":"skip","retention":{"keep":"1h"}`
		w := newBodies(t)
		broken := fmt.Sprintf(`{"name":"broken","kind":"webhook","transform":"data.missing","webhook":{"url":%q}}`, w.url)
		q.declare(ordered, "", broken)
		q.operate("channels/c/events", `[1,2,3]`)
		time.Sleep(5 * time.Second)
		require.Len(t, q.letters("broken", "poison"), 3)

		// A replay of a range would skip events that are not due, so this job sends dead letters.
		q.declare(ordered, "", broken, w.timed(`"delay":"1m"`))
		q.operate("jobs", `{"channel":"c","emitter":"broken","to":"w","kind":"dead_letters","force":true,"rate":"2/m"}`)
		time.Sleep(3 * time.Minute)
		require.Equal(t, []string{"1", "2", "3"}, w.take())
	})
}
