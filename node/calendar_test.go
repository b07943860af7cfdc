package node

import (
	"fmt"
	"regexp"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"penstock/client/apitype"
	"penstock/cluster/clock"
	"penstock/node/config"
)

const (
	oneDay  = 24 * time.Hour
	oneYear = 365 * oneDay

	// calendarFollows is how long the calendar needs at most to follow a step of the wall clocks.
	calendarFollows = 40 * time.Second
)

// machineClocks holds the clocks of the nodes whose tests set them, by data directory.
var machineClocks sync.Map

// machineClock is a machine whose wall clock can be wrong, and which can be rebooted.
type machineClock struct {
	mu    sync.Mutex
	ahead time.Duration // of the wall clock
	boots int
}

func (m *machineClock) source() clock.Source {
	m.mu.Lock()
	defer m.mu.Unlock()
	return clock.Source{
		Boot: fmt.Sprint("boot ", m.boots),
		Wall: func() time.Time {
			m.mu.Lock()
			defer m.mu.Unlock()
			return time.Now().Add(m.ahead)
		},
		SinceBoot: func() time.Duration { return time.Since(time.Unix(0, 0)) },
	}
}

func (m *machineClock) change(f func(*machineClock)) {
	m.mu.Lock()
	defer m.mu.Unlock()
	f(m)
}

// clocksAhead starts each node with a wall clock that is this far ahead.
func clocksAhead(t *testing.T, ahead time.Duration) func(*config.Config) {
	return func(c *config.Config) {
		dir := c.Node.DataDir
		machineClocks.Store(dir, &machineClock{ahead: ahead})
		t.Cleanup(func() { machineClocks.Delete(dir) })
	}
}

func (q queues) clockOf(node int) *machineClock {
	m, _ := machineClocks.Load(q.nodes[node].cfg.Node.DataDir)
	return m.(*machineClock)
}

func (q queues) setClock(node int, ahead time.Duration) {
	q.clockOf(node).change(func(m *machineClock) { m.ahead = ahead })
}

// whileStopped runs f between a stop and a start of the only node.
func (q queues) whileStopped(f func()) {
	old := q.nodes[0]
	old.stop()
	require.NoError(q.t, old.wait())
	f()
	q.nodes[0] = start(q.t, old.cfg)
	q.nodes[0].token = old.token
}

// reboot turns the only node's machine off for a while, and starts it with a wall clock that is this far ahead.
func (q queues) reboot(off, ahead time.Duration) {
	q.whileStopped(func() {
		time.Sleep(off)
		q.clockOf(0).change(func(m *machineClock) {
			m.boots++
			m.ahead = ahead
		})
	})
}

func (q queues) status() apitype.Status {
	return ask[apitype.Status](q.nodes[0], "GET /v1/status", "")
}

func (q queues) unconfirmed() bool {
	for _, f := range q.status().Findings {
		if f.Kind == "time-unconfirmed" {
			require.Equal(q.t, apitype.Critical, f.Severity)
			return true
		}
	}
	return false
}

func (q queues) publish(events ...string) {
	for _, data := range events {
		q.operate("channels/c/events", data)
	}
}

// isDuplicate sends an event with a fixed id.
func (q queues) isDuplicate(data string) bool {
	event := `{"specversion":"1.0","source":"s","type":"t","id":"fixed","data":` + data + `}`
	code, body := q.nodes[0].request("POST", "/v1/channels/c/events", "application/cloudevents+json", strings.NewReader(event))
	require.Equal(q.t, 200, code, body)
	return strings.Contains(body, `"duplicates":1`)
}

func (q queues) history() []apitype.FoundEvent {
	return ask[apitype.SearchResult](q.nodes[0], "GET /v1/channels/c/search", "").Events
}

func TestTheCalendarFollowsAClockThatWasWrongAtTheFirstStart(t *testing.T) {
	for name, c := range map[string]struct{ ahead, wait time.Duration }{
		"slow": {-2 * time.Hour, calendarFollows},
		"fast": {2 * time.Hour, 0},
	} {
		t.Run(name, func(t *testing.T) {
			withTrueTime(t, 1, func(t *testing.T, q queues) {
				w := newBodies(t)
				q.declare("", "", w.timed(atItsTime))
				q.whileStopped(func() { q.setClock(0, 0) })

				past, future := dueIn(-time.Minute), dueIn(time.Hour)
				q.publish(past, future)
				time.Sleep(c.wait)
				require.Equal(t, []string{past}, w.take())

				// Events from before the correction keep their times, so look at a later one.
				require.Len(t, q.receive(600), 2)
				q.publish(future)
				for _, name := range []string{"SentTimestamp", "ApproximateFirstReceiveTimestamp"} {
					millis, err := strconv.ParseInt(q.receive(0)[0].Attributes[name], 10, 64)
					require.NoError(t, err)
					require.WithinDuration(t, time.Now(), time.UnixMilli(millis), time.Minute, name)
				}
			}, clocksAhead(t, c.ahead))
		})
	}
}

func TestABootWithAClockFarAheadExpiresNothingAndSendsNothingEarly(t *testing.T) {
	withTrueTime(t, 1, func(t *testing.T, q queues) {
		delayed, timed := newBodies(t), newBodies(t)
		q.declare("", "", delayed.timed(`"delay":"240h"`), strings.Replace(timed.timed(atItsTime), `"w"`, `"timed"`, 1))
		nextWeek := dueIn(7 * oneDay)
		require.False(t, q.isDuplicate(nextWeek))

		q.reboot(0, oneYear)
		require.True(t, q.unconfirmed())
		require.True(t, q.isDuplicate(nextWeek))

		// Ingest and due deliveries continue.
		now := dueIn(0)
		q.publish(now)
		require.Equal(t, []string{now}, timed.take())

		q.reboot(0, 0)
		time.Sleep(calendarFollows)
		require.False(t, q.unconfirmed())
		require.WithinDuration(t, time.Now(), q.status().At, time.Second)

		q.publish(nextWeek)
		require.Empty(t, timed.take())
		require.Empty(t, delayed.take())
		require.True(t, q.isDuplicate(nextWeek))
	}, clocksAhead(t, 0))
}

func TestALongOutageCountsOnceItIsConfirmed(t *testing.T) {
	withTrueTime(t, 1, func(t *testing.T, q queues) {
		delayed, timed := newBodies(t), newBodies(t)
		emitters := delayed.timed(`"delay":"240h"`) + "," + strings.Replace(timed.timed(atItsTime), `"w"`, `"timed"`, 1)
		ask[apitype.Applied](q.nodes[0], "PUT /v1/channels/c", `{"semantics":"at-least-once","order":"none","emitters":[`+emitters+`]}`)
		before, sentAt := dueIn(20*oneDay), time.Now()
		require.False(t, q.isDuplicate(before))

		// The second event is 41 days ahead of the calendar, which must not make it poison.
		q.reboot(40*oneDay, 0)
		require.True(t, q.unconfirmed())
		q.publish(dueIn(oneDay))
		time.Sleep(calendarFollows)
		require.True(t, q.isDuplicate(before))
		require.Empty(t, append(delayed.take(), timed.take()...))
		require.Zero(t, q.emitter("timed").Ledger.Poison)
		acceptedAt, err := time.Parse(time.RFC3339, q.history()[1].AcceptedAt)
		require.NoError(t, err)
		require.WithinDuration(t, sentAt, acceptedAt, time.Second)

		confirmed := ask[apitype.ConfirmedTime](q.nodes[0], "POST /v1/cluster/confirm-time", `{"reason":"moved"}`)
		require.InDelta(t, (40 * oneDay).Seconds(), time.Duration(confirmed.Step).Seconds(), 5)
		require.Equal(t, []string{before}, delayed.take())
		require.Equal(t, []string{before}, timed.take())
		require.False(t, q.unconfirmed())
		require.Len(t, q.history(), 1, "only the event from before the outage has expired")
		require.False(t, q.isDuplicate(before))

		again := ask[apitype.ConfirmedTime](q.nodes[0], "POST /v1/cluster/confirm-time", `{}`)
		require.Zero(t, again.Step)
		records := ask[apitype.AuditPage](q.nodes[0], "GET /v1/audit?action=cluster.confirm-time", "").Records
		require.Len(t, records, 1)
	}, clocksAhead(t, 0))
}

func TestAReminderIsSentSoonAfterItsMachineWasPaused(t *testing.T) {
	withTrueTime(t, 1, func(t *testing.T, q queues) {
		w := newBodies(t)
		q.declare("", "", w.timed(atItsTime))
		during, after := dueIn(4*time.Hour), dueIn(9*time.Hour)
		q.publish(during, after)
		require.Empty(t, w.take())

		// To a guest, a pause looks like a step of its wall clock that the time since boot has missed.
		q.setClock(0, 8*time.Hour)
		time.Sleep(calendarFollows)
		require.Equal(t, []string{during}, w.take())
	}, clocksAhead(t, 0))
}

func TestOneWrongClockOfThreeLeavesTheCalendarAlone(t *testing.T) {
	withTrueTime(t, 3, func(t *testing.T, q queues) {
		leader := 0
		for i, n := range q.status().Nodes {
			if n.Leader {
				leader = i
			}
		}

		for _, ahead := range []time.Duration{-2 * time.Hour, oneYear} {
			q.setClock(leader, ahead)
			time.Sleep(calendarFollows)
			require.WithinDuration(t, time.Now(), q.status().At, time.Second)
			require.False(t, q.unconfirmed())
		}

		// A second one makes a majority.
		q.setClock((leader+1)%3, oneYear)
		time.Sleep(calendarFollows)
		require.True(t, q.unconfirmed())
		ask[apitype.ConfirmedTime](q.nodes[(leader+2)%3], "POST /v1/cluster/confirm-time", `{}`)
		time.Sleep(time.Second)
		require.WithinDuration(t, time.Now().Add(oneYear), q.status().At, time.Second)
	}, clocksAhead(t, 0))
}

var timestampPattern = regexp.MustCompile(`\d{4}-\d\d-\d\dT[\d:.]+Z`)

func TestEveryTimeInTheAPIIsCalendarTime(t *testing.T) {
	withTrueTime(t, 1, func(t *testing.T, q queues) {
		// Wait until the times that the wrong clock has shown are over, because they are ambiguous.
		q.whileStopped(func() { q.setClock(0, 0) })
		q.status()
		q.whileStopped(func() { time.Sleep(6 * time.Hour) })

		hook := func(name, more string) string {
			return fmt.Sprintf(`{"name":%q,"kind":"webhook",%s,"webhook":{"url":"http://127.0.0.1:1"}}`, name, more)
		}
		q.declare("", "", newBodies(t).timed(`"delay":"1s"`), hook("later", `"delay":"10m"`),
			hook("retrying", `"retry":{"ttl":"10m"}`), hook("dead", `"retry":{"max_attempts":1}`))
		q.isDuplicate(`{}`)
		q.receive(60)
		time.Sleep(15 * time.Second)

		recently := time.Now().Add(-time.Minute).UTC().Format(time.RFC3339)
		q.operate("jobs", `{"kind":"delivered","channel":"c","emitter":"w","since":"`+recently+`"}`)
		letter := q.letters("dead", "dead")[0].ID

		for _, path := range []string{
			"status", "emitters", "emitters/c/q", "emitters/c/w", "emitters/c/retrying", "emitters/c/dead", "history?last=1h",
			"events/fixed", "jobs", "audit", "dlq/" + letter, "dlq?since=" + recently, "dlq/groups", "dlq/export",
			"channels/c/search?since=" + recently, "channels/c/events?accepted=1&since=" + recently,
		} {
			code, body := q.nodes[0].request("GET", "/v1/"+path, "", nil)
			require.Equal(t, 200, code, "%s: %s", path, body)

			timestamps := timestampPattern.FindAllString(body, -1)
			require.NotEmpty(t, timestamps, "%s: %s", path, body)
			for _, text := range timestamps {
				at, err := time.Parse(time.RFC3339, text)
				require.NoError(t, err)
				require.WithinDuration(t, time.Now(), at, 2*time.Hour, "%s: %s", path, body)
			}
		}

		// A time that is typed is converted too, or it would lie hours before the event.
		soon := time.Now().Add(time.Minute).UTC().Format(time.RFC3339)
		require.Empty(t, ask[apitype.SearchResult](q.nodes[0], "GET /v1/channels/c/search?since="+soon, "").Events)
		require.Len(t, ask[apitype.DeadLetterPage](q.nodes[0], "GET /v1/dlq?until="+soon, "").DeadLetters, 1)
		_, tailed := q.nodes[0].request("GET", "/v1/channels/c/events?since="+soon, "", nil)
		require.Empty(t, tailed)
	}, clocksAhead(t, 5*time.Hour))
}

func TestRecordedTimesSurviveACorrection(t *testing.T) {
	for name, disturb := range map[string]func(queues){
		"forwards":  func(q queues) { q.setClock(0, time.Hour) },
		"backwards": func(q queues) { q.setClock(0, -time.Hour) },
		"wrong at boot": func(q queues) {
			q.reboot(0, 10*time.Minute)
			q.status()
			q.setClock(0, 0)
		},
	} {
		t.Run(name, func(t *testing.T) {
			withTrueTime(t, 1, func(t *testing.T, q queues) {
				w := newBodies(t)
				q.declare("", "", w.timed(`"retry":{}`), failingEmitter)
				since := time.Now().Add(-time.Second).UTC().Format(time.RFC3339)
				q.publish(`{}`)
				time.Sleep(15 * time.Second)
				require.Len(t, w.take(), 1)

				recorded := func() map[string][]string {
					times := map[string][]string{}
					for _, path := range []string{
						"audit?action=channel.put", "dlq?since=" + since, "dlq?since=5m", "dlq/groups", "dlq/export",
						"channels/c/search?since=" + since, "channels/c/events?accepted=1&since=" + since,
					} {
						code, body := q.nodes[0].request("GET", "/v1/"+path, "", nil)
						require.Equal(t, 200, code, "%s: %s", path, body)
						times[path] = timestampPattern.FindAllString(body, -1)
						require.NotEmpty(t, times[path], path)
					}
					return times
				}
				before := recorded()

				disturb(q)
				time.Sleep(calendarFollows)
				require.Equal(t, before, recorded())

				q.operate("jobs", `{"kind":"delivered","channel":"c","emitter":"w","since":"`+since+`"}`)
				time.Sleep(5 * time.Second)
				require.Len(t, w.take(), 1)
			}, clocksAhead(t, 0))
		})
	}
}

// failingEmitter turns every event into a dead letter, which is never replayed.
const failingEmitter = `{"name":"dead","kind":"webhook","retry":{"max_attempts":1},"dead_letter":{"max_retries":0},"webhook":{"url":"http://127.0.0.1:1"}}`

func TestAReminderWaitsForTheSecondOccurrenceOfItsTime(t *testing.T) {
	withTrueTime(t, 1, func(t *testing.T, q queues) {
		w := newBodies(t)
		q.declare("", "", w.timed(atItsTime))
		q.setClock(0, 0)
		time.Sleep(calendarFollows)

		reminder := dueIn(time.Minute)
		q.publish(reminder)
		require.Empty(t, w.take())

		time.Sleep(time.Minute)
		require.Equal(t, []string{reminder}, w.take())
	}, clocksAhead(t, time.Hour))
}

func TestDeadLettersWithARepeatedTimeCanBeDiscardedAsCounted(t *testing.T) {
	withTrueTime(t, 1, func(t *testing.T, q queues) {
		q.declare("", "", failingEmitter)
		q.setClock(0, 0)
		time.Sleep(calendarFollows)
		q.publish(`{}`)
		time.Sleep(15 * time.Second)

		group := ask[apitype.Groups](q.nodes[0], "GET /v1/dlq/groups", "").Groups[0]
		request := apitype.DiscardRequest{Selector: *group.Selector, Reason: "test data", DryRun: true}
		counted := ask[apitype.Discarded](q.nodes[0], "POST /v1/dlq/discard/selected", request)
		require.EqualValues(t, 1, counted.Selected)

		request.DryRun = false
		request.Until = counted.Until
		request.AtMost = counted.Selected
		require.EqualValues(t, 1, ask[apitype.Discarded](q.nodes[0], "POST /v1/dlq/discard/selected", request).Discarded)
	}, clocksAhead(t, time.Hour))
}
