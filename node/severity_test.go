package node

import (
	"cmp"
	"fmt"
	"io"
	"net/http"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"penstock/client/apitype"
	"penstock/internal/loop"
	"penstock/internal/testkit/bubble"
)

// severityTick is the time between two looks at the status.
const severityTick = 10 * time.Second

// situation is some minutes in the life of one emitter, and the severity that they deserve.
type situation struct {
	emitter string // its members, where URL stands for the destination
	minutes int
	// semantics and order are those of the channel, by default at-least-once and none.
	semantics, order string
	// destination responds to a request, given the time since the start. The default is respondByType.
	destination func(w http.ResponseWriter, elapsed time.Duration)
	// play is called at each tick. The type of an event says how the destination responds to it.
	play func(in *incident, second int)

	// want is Critical if the finding is critical for long enough to page, Warning if it never is, and "" for no finding.
	want, says string
	// timeline replaces want with a pattern of its own.
	timeline  string
	neverSays string
}

func hookWith(members string) string { return members + `"kind":"webhook","webhook":{"url":"URL"}` }

const patientHook = `"kind":"webhook","webhook":{"url":"URL","timeout":"10m"}`

func at(when int, do func(*incident)) func(*incident, int) {
	return func(in *incident, second int) {
		if second == when {
			do(in)
		}
	}
}

func sendOnce(n int, eventType string) func(*incident, int) {
	return at(0, func(in *incident) { in.submit(n, eventType) })
}

func purgePromos(in *incident) {
	ask[any](in.running, "POST /v1/emitters/orders/billing/pause", "")
	ask[any](in.running, "POST /v1/emitters/orders/billing/purge", `{"type":"promo","reason":"a mistake"}`)
	ask[any](in.running, "POST /v1/emitters/orders/billing/resume", "")
}

// restartEmitter makes the owner forget its last success.
func restartEmitter(in *incident) {
	ask[any](in.running, "POST /v1/emitters/orders/billing/pause", "")
	time.Sleep(time.Second)
	ask[any](in.running, "POST /v1/emitters/orders/billing/resume", "")
}

func sendEvery(seconds, n int, eventType string) func(*incident, int) {
	return func(in *incident, second int) {
		if second%seconds == 0 {
			in.submit(n, eventType)
		}
	}
}

func startingAt(first int, play func(*incident, int)) func(*incident, int) {
	return func(in *incident, second int) {
		if second >= first {
			play(in, second-first)
		}
	}
}

func together(plays ...func(*incident, int)) func(*incident, int) {
	return func(in *incident, second int) {
		for _, play := range plays {
			play(in, second)
		}
	}
}

func respondByType(w http.ResponseWriter, r *http.Request) {
	_, _ = io.Copy(io.Discard, r.Body)
	switch r.Header.Get("Ce-Type") {
	case "rejected":
		w.WriteHeader(http.StatusUnprocessableEntity)
	case "failing":
		w.WriteHeader(http.StatusInternalServerError)
	case "long":
		loop.Sleep(r.Context(), 270*time.Second)
	}
}

func playSituations(t *testing.T, all map[string]situation) {
	t.Parallel()
	for name, s := range all {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			bubble.Test(t, s.run)
		})
	}
}

func (s situation) run(t *testing.T) {
	in := &incident{running: start(t, single(t))}
	defer func() { in.stop(); require.NoError(t, in.wait()) }()

	began, handler := time.Now(), respondByType
	if s.destination != nil {
		handler = func(w http.ResponseWriter, _ *http.Request) { s.destination(w, time.Since(began)) }
	}
	emitter := strings.ReplaceAll(s.emitter, "URL", bubble.Server(t, http.HandlerFunc(handler)).URL)
	ask[apitype.Applied](in.running, "PUT /v1/channels/orders", fmt.Sprintf(`{"semantics":%q,"order":%q,"emitters":[{"name":"billing",%s}]}`,
		cmp.Or(s.semantics, "at-least-once"), cmp.Or(s.order, "none"), emitter))

	// The timeline has the initial of the worst severity at each tick.
	var timeline, said string
	for second := 0; second < 60*s.minutes; second += int(severityTick.Seconds()) {
		s.play(in, second)
		time.Sleep(severityTick)

		worst := "."
		if findings := in.status().Findings; len(findings) > 0 {
			worst = findings[0].Severity[:1]
			said = describeFindings(findings)
		}
		timeline += worst

		if s.neverSays != "" {
			require.NotContains(t, said, s.neverSays, timeline)
		}
	}

	// The alert bridges a minute, so 80 critical seconds outlast its wait of two minutes.
	patterns := map[string]string{apitype.Critical: `c{8}`, apitype.Warning: `^\.*w[w.]*$`, "": `^\.+$`}
	require.Regexp(t, cmp.Or(s.timeline, patterns[s.want]), timeline, said)
	require.Contains(t, said, s.says)
}

func TestDeadLettersAreCriticalByTheirShare(t *testing.T) {
	hook := hookWith("")
	playSituations(t, map[string]situation{
		"a few among many": {
			emitter: hook, minutes: 2, want: apitype.Warning,
			play: together(sendEvery(10, 40, "ok"), sendEvery(10, 2, "rejected")),
		},
		"a few at the end of one burst": {
			emitter: hook, minutes: 2, want: apitype.Warning,
			play: together(sendOnce(100, "ok"), sendOnce(2, "rejected")),
		},
		"a tenth": {
			emitter: hook, minutes: 2, want: apitype.Critical,
			play: together(sendEvery(10, 1, "rejected"), sendEvery(10, 9, "ok")),
		},
		"a sixth, as soon as the node has started": {
			emitter: hook, minutes: 2, want: apitype.Critical,
			play: together(sendOnce(2, "rejected"), sendOnce(10, "ok")),
		},
		"all since a busy time": {
			emitter: hook, minutes: 2, want: apitype.Critical,
			play: together(sendOnce(100, "ok"), startingAt(20, sendOnce(2, "rejected"))),
		},
		"all of a quiet emitter's": {
			emitter: hook, minutes: 7, want: apitype.Critical,
			play: together(sendOnce(1, "ok"), startingAt(20, sendEvery(300, 1, "rejected")), at(100, restartEmitter)),
		},
		"single ones, with a delivery in between": {
			emitter: hook, minutes: 6, want: apitype.Warning,
			play: together(sendEvery(300, 1, "rejected"), startingAt(20, sendOnce(1, "ok")), at(100, restartEmitter)),
		},
		"a few, beside many expired events": {
			emitter: hookWith(`"expire_after":"5s","late_after":"1h","rate":"5/s",`), minutes: 2, want: apitype.Warning,
			play: together(sendEvery(10, 1, "rejected"), sendEvery(10, 60, "ok")),
		},
	})
}

func TestTheDefaultLateAfterFollowsFromTheEmitter(t *testing.T) {
	playSituations(t, map[string]situation{
		"a job within its timeout": {emitter: patientHook, minutes: 5, play: sendOnce(2, "long")},
		"a failure despite a long timeout": {
			emitter: patientHook, minutes: 5, want: apitype.Critical,
			play: sendOnce(1, "failing"),
		},
		"all events expire in a queue": {
			emitter: `"kind":"queue","expire_after":"1m"`, minutes: 2, want: apitype.Critical, says: "No worker",
			play: sendEvery(10, 2, "ok"),
		},
		"most events expire behind a rate": {
			emitter: hookWith(`"expire_after":"1m","rate":"12/m",`), minutes: 4, want: apitype.Critical, says: "rate, or its late_after",
			play: sendEvery(10, 20, "ok"),
		},
		"expiry that a late_after allows": {
			emitter: `"kind":"queue","expire_after":"1m","late_after":"5m"`, minutes: 2,
			play: sendEvery(10, 2, "ok"),
		},
	})
}

func TestABacklogThatDrainsInTimeIsAWarning(t *testing.T) {
	const rate = `"rate":"30/m",`
	mailing := sendOnce(200, "ok")
	playSituations(t, map[string]situation{
		"a mailing, and some other events": {
			emitter: hookWith(rate), minutes: 5, want: apitype.Warning, says: "will have caught up in 3 minutes",
			play: together(mailing, sendEvery(10, 1, "ok")),
		},
		"an import that has stopped growing": {
			emitter: hookWith(rate), minutes: 5, want: apitype.Warning,
			play: together(mailing, startingAt(140, mailing)),
		},
		"a backlog that only a purge has made smaller": {
			emitter: hookWith(rate), minutes: 5, want: apitype.Critical,
			play: together(mailing, sendOnce(400, "promo"), sendEvery(10, 8, "ok"), at(140, purgePromos)),
		},
		"an end before the expiry": {
			emitter: hookWith(rate + `"expire_after":"2m",`), minutes: 2, want: apitype.Warning,
			play: sendOnce(50, "ok"),
		},
		"an end after the expiry": {
			emitter: hookWith(rate + `"expire_after":"6m",`), minutes: 5, want: apitype.Critical, says: "expire before",
			play: mailing,
		},
		"an end in over a day": {
			emitter: hookWith(`"rate":"1/m",`), minutes: 5, want: apitype.Critical,
			play: sendOnce(2000, "ok"),
		},
		"a late_after of its own": {
			emitter: hookWith(rate + `"late_after":"1m",`), minutes: 3, want: apitype.Critical,
			play: mailing,
		},
		"a stuck event": {
			emitter: hookWith(rate), minutes: 5, want: apitype.Critical,
			play: together(sendOnce(1, "failing"), mailing),
		},
		"bursts that pile up": {
			emitter: hookWith(rate), minutes: 6, want: apitype.Critical,
			play: sendEvery(240, 200, "ok"),
		},
	})
}

// failingBetween is a destination that responds with a status from one second until another.
func failingBetween(from, until float64, status int) func(http.ResponseWriter, time.Duration) {
	return func(w http.ResponseWriter, elapsed time.Duration) {
		if elapsed.Seconds() >= from && elapsed.Seconds() < until {
			w.WriteHeader(status)
		}
	}
}

// withQuota is a destination that accepts so many events in each period, and then says when the next period begins.
func withQuota(events int, period time.Duration) func(http.ResponseWriter, time.Duration) {
	var mu sync.Mutex
	used := map[time.Duration]int{}
	return func(w http.ResponseWriter, elapsed time.Duration) {
		mu.Lock()
		defer mu.Unlock()

		current := elapsed.Truncate(period)
		used[current]++
		if used[current] > events {
			w.Header().Set("Retry-After", fmt.Sprint(int((current+period-elapsed).Seconds())+1))
			w.WriteHeader(http.StatusTooManyRequests)
		}
	}
}

// onlyFor is a destination that accepts everything once some time has passed.
func onlyFor(limit time.Duration, respond func(http.ResponseWriter, time.Duration)) func(http.ResponseWriter, time.Duration) {
	return func(w http.ResponseWriter, elapsed time.Duration) {
		if elapsed < limit {
			respond(w, elapsed)
		}
	}
}

func TestABacklogBehindAQuotaIsJudgedOverAWholePeriod(t *testing.T) {
	// One event arrives every five seconds, which makes 36 in three minutes.
	mailing := together(sendOnce(100, "ok"), sendEvery(10, 2, "ok"))
	playSituations(t, map[string]situation{
		"a quota below the traffic": {
			emitter: hookWith(""), order: "total", minutes: 9, want: apitype.Critical, neverSays: "catching up",
			destination: withQuota(28, 3*time.Minute), play: mailing,
		},
		"a quota above the traffic": {
			emitter: hookWith(""), order: "total", minutes: 6, want: apitype.Warning, says: "catching up",
			destination: withQuota(20, time.Minute), play: mailing,
		},
		"a quota that was lifted": {
			emitter: hookWith(`"rate":"30/m",`), order: "total", minutes: 6, want: apitype.Warning, says: "catching up",
			destination: onlyFor(2*time.Minute, withQuota(8, time.Minute)), play: mailing,
		},
		"a short outage is no quota": {
			emitter: hookWith(`"rate":"16/m",`), order: "total", minutes: 6, want: apitype.Warning, says: "catching up",
			destination: failingBetween(60, 110, http.StatusServiceUnavailable), play: mailing,
		},
		"nor is one spell of 429": {
			emitter: hookWith(`"rate":"16/m",`), order: "total", minutes: 6, want: apitype.Warning, says: "catching up",
			destination: failingBetween(60, 110, http.StatusTooManyRequests), play: mailing,
		},
	})
}

func TestAnAtMostOnceEmitterIsCriticalWhileItLosesEvents(t *testing.T) {
	const semantics, pagesAndClears = "at-most-once", `^[.w]+c{8,}w+$`
	hook := hookWith(`"rate":"30/m",`)
	playSituations(t, map[string]situation{
		"with a late backlog": {
			emitter: hook, semantics: semantics, minutes: 6, timeline: pagesAndClears,
			destination: failingBetween(200, 260, http.StatusPaymentRequired), play: sendOnce(300, "ok"),
		},
		"without a backlog": {
			emitter: hook, semantics: semantics, minutes: 3, timeline: pagesAndClears,
			destination: failingBetween(20, 80, http.StatusTooManyRequests), play: sendEvery(10, 1, "ok"),
		},
		"a healthy mailing": {
			emitter: hook, semantics: semantics, minutes: 5, want: apitype.Warning,
			play: sendOnce(300, "ok"),
		},
		"a redirect gets its advice": {
			emitter: hook, semantics: semantics, minutes: 2, want: apitype.Critical, says: "classify",
			destination: failingBetween(0, 120, http.StatusFound), play: sendEvery(10, 4, "ok"),
		},
	})
}

func TestAnAtMostOnceQueueIsCriticalWhileItsLeasesLapse(t *testing.T) {
	withQueues(t, 1, func(t *testing.T, q queues) {
		findings := func() string { return describeFindings(ask[apitype.Status](q.nodes[0], "GET /v1/status", "").Findings) }
		send := func(data string) { ask[any](q.nodes[0], "POST /v1/channels/c/events", data) }
		const good, poison = `{"n":1}`, `{"n":"not a number"}`
		q.declare(`"semantics":"at-most-once"`, `"filter":"data.n > 0"`)

		// Old poison must not hide a loss.
		send(poison)
		time.Sleep(2 * time.Minute)
		send(good)
		time.Sleep(time.Second)
		require.Len(t, q.receive(5), 1)
		time.Sleep(2 * severityTick)
		require.Regexp(t, "critical.*c/q loses events", findings())

		time.Sleep(time.Minute)
		require.NotContains(t, findings(), "critical")

		// Nor is new poison a loss, even if it is discarded at once.
		send(poison)
		time.Sleep(severityTick)
		ask[any](q.nodes[0], "POST /v1/dlq/discard/selected", `{"channel":"c","emitter":"q","state":"poison","reason":"r"}`)
		require.NotContains(t, findings(), "critical")
	})
}
