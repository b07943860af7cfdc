package node

import (
	"net/http"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"penstock/client/apitype"
)

const (
	drains       = `"draining":true`
	quickRetries = `"retry":{"backoff":{"min":"5s","max":"10s"}}`
)

// channelVersion is a channel's members, and its emitters by name with their further members.
type channelVersion struct {
	channel  string
	emitters [][]string
}

func (h *keyedHook) applyVersion(v channelVersion) {
	h.t.Helper()
	var emitters []string
	for _, e := range v.emitters {
		emitters = append(emitters, h.hook(e[0], append(e[1:], quickRetries)...))
	}
	h.apply(v.channel, emitters...)
}

func TestNewEventsWaitForTheBacklogFromBeforeAChange(t *testing.T) {
	old := [][]string{{"old"}}
	renamed := [][]string{{"old", drains}, {"new"}}

	for name, versions := range map[string][]channelVersion{
		"new keys":               {{byWho, old}, {byAlias, old}},
		"new keys, rolled back":  {{byWho, old}, {byAlias, old}, {byWho, old}},
		"total to key":           {{`"order":"total"`, old}, {byWho, old}},
		"renamed":                {{byWho, old}, {byWho, renamed}},
		"renamed in total order": {{`"order":"total"`, old}, {`"order":"total"`, renamed}},
		"renamed with new keys":  {{byWho, old}, {byAlias, renamed}},
		"renamed twice":          {{byWho, old}, {byWho, renamed}, {byWho, [][]string{{"old", drains}, {"new", drains}, {"newer"}}}},
		"renamed back":           {{byWho, old}, {byWho, renamed}, {byWho, [][]string{{"old"}, {"new", drains}}}},
	} {
		t.Run(name, func(t *testing.T) {
			withKeyedHook(t, 1, func(t *testing.T, h *keyedHook) {
				h.respond(func(c change) int { return map[bool]int{true: 503, false: 200}[c.N == 0] })
				var want []int
				for i, version := range versions {
					h.applyVersion(version)
					h.change(people(2), 2*i, 2*i+1)
					want = append(want, 2*i, 2*i+1)
				}
				h.restart(0)
				time.Sleep(5 * time.Second)
				require.NotEmpty(t, h.findings("awaits-backlog"))

				h.respond(nil)
				time.Sleep(2 * time.Minute)
				require.Equal(t, want, h.got("p0"))
				require.Equal(t, want, h.got("p1"))
				require.Empty(t, h.findings("awaits-backlog"))
			})
		})
	}
}

func TestASuccessorWithoutABacklogPassesItsBarrierOn(t *testing.T) {
	withKeyedHook(t, 1, func(t *testing.T, h *keyedHook) {
		h.respond(func(c change) int { return map[bool]int{true: 503, false: 200}[c.N == 0] })
		h.apply(byWho, h.hook("old"))
		h.change(people(1), 0)
		h.apply(byWho, h.hook("old", drains), h.hook("new"))
		h.apply(byWho, h.hook("old", drains), h.hook("new", drains), h.hook("newer"))
		h.change(people(1), 1)

		h.respond(nil)
		time.Sleep(2 * time.Minute)
		require.Equal(t, []int{0, 1}, h.got("p0"))
	})
}

func TestABarrierOutlastsTheEmitterInTheMiddleOfTwoRenames(t *testing.T) {
	for name, replaceNew := range map[string]func(*keyedHook){
		"its backlog is purged": func(h *keyedHook) {
			h.change([]string{"other"}, 5)
			h.apply(byWho, h.hook("old", drains), h.hook("new", drains), h.hook("newer"))
			h.operate("emitters/c/new/purge", apitype.ReasonRequest{Reason: "test"})
		},
		"it is removed while idle": func(h *keyedHook) {
			h.apply(byWho, h.hook("old", drains), h.hook("newer"))
		},
	} {
		t.Run(name, func(t *testing.T) {
			withKeyedHook(t, 1, func(t *testing.T, h *keyedHook) {
				h.respond(func(c change) int { return map[bool]int{true: 503, false: 200}[c.N == 0] })
				h.apply(byWho, h.hook("old"))
				h.change(people(1), 0)
				h.apply(byWho, h.hook("old", drains), h.hook("new"))
				replaceNew(h)
				h.change(people(1), 1)

				h.respond(nil)
				time.Sleep(2 * time.Minute)
				require.Equal(t, []int{0, 1}, h.got("p0"))
			})
		})
	}
}

func TestAnEventFromATotalOrderStillParksAfterTheChangeToKeys(t *testing.T) {
	const failsForZero = `"transform":"data.n == 0 ? data.missing : data","keys":"plain"`

	for name, failure := range map[string]struct {
		status  int
		emitter []string
	}{
		"rejected":               {http.StatusBadRequest, nil},
		"its transform is wrong": {http.StatusOK, []string{failsForZero}},
	} {
		t.Run(name, func(t *testing.T) {
			withKeyedHook(t, 1, func(t *testing.T, h *keyedHook) {
				h.apply(`"order":"total"`, h.hook("hook", failure.emitter...))
				h.operate("emitters/c/hook/pause", apitype.ReasonRequest{})
				h.change(people(1), 0, 1)
				h.apply(byWho, h.hook("hook", failure.emitter...))
				h.change(people(1), 2)

				h.respond(func(c change) int { return map[bool]int{true: failure.status, false: 200}[c.N == 0] })
				h.operate("emitters/c/hook/resume", apitype.ReasonRequest{})
				time.Sleep(time.Minute)
				require.Empty(t, h.got("p0"))
				require.EqualValues(t, 1, h.ledger("c")[0].Parked)

				parked := ask[apitype.DeadLetterPage](h.nodes[0], "GET /v1/dlq?channel=c&state=parked", "").DeadLetters[0]
				require.Regexp(t, "its key (is|stays) parked", h.explain(parked.Position.String()).Next)

				h.respond(nil)
				h.apply(byWho, h.hook("hook"))
				h.replay(apitype.JobRequest{})
				time.Sleep(time.Minute)
				require.Equal(t, []int{0, 1, 2}, h.got("p0"))
			})
		})
	}
}

func TestAnEventThatParksBeforeABarrierIsCriticalUntilItIsDealtWith(t *testing.T) {
	for remedy, act := range map[string]func(*keyedHook){
		"replay": func(h *keyedHook) { h.replay(selecting(apitype.Selector{Emitter: "old"})) },
		"removal": func(h *keyedHook) {
			ask[apitype.Applied](h.nodes[0], "PUT /v1/channels/c?discard=1&reason=gone", `{"semantics":"at-least-once",`+byWho+`,"emitters":[`+h.hook("new")+`]}`)
		},
	} {
		t.Run(remedy, func(t *testing.T) {
			withKeyedHook(t, 1, func(t *testing.T, h *keyedHook) {
				h.respond(always(503))
				h.apply(byWho, h.hook("old"))
				h.change([]string{"early"}, 0)
				h.apply(byWho, h.hook("old", drains), h.hook("new"))
				h.respond(always(400))
				h.change([]string{"late"}, 1)
				time.Sleep(time.Minute)

				require.Equal(t, apitype.Critical, h.findings("awaits-backlog")[0].Severity)
				late := ask[apitype.SearchResult](h.nodes[0], "GET /v1/channels/c/search?key=late", "").Events[0]
				explained := ask[apitype.Explained](h.nodes[0], "GET /v1/events/"+late.Position.String(), "").Events[0]
				require.Contains(t, explained.Deliveries[1].Next, "until emitter old has finished")

				h.respond(nil)
				act(h)
				time.Sleep(10 * time.Second)
				require.Equal(t, []int{1}, h.got("late"))
			})
		})
	}
}

func TestAChangeIsRefusedIfItsBarrierCannotKeepTheOrder(t *testing.T) {
	requireRefused := func(h *keyedHook, why string) {
		code, response := h.tryApply(byAlias, h.hook("old"))
		require.Equal(h.t, http.StatusConflict, code, response)
		require.Contains(h.t, response, why)

		code, response = h.tryApply(byWho, h.hook("old", drains), h.hook("new"))
		require.Equal(h.t, http.StatusConflict, code, response)
		require.Contains(h.t, response, "in a change of its own")
	}

	t.Run("parked", func(t *testing.T) {
		withKeyedHook(t, 1, func(t *testing.T, h *keyedHook) {
			h.respond(always(400))
			h.apply(byWho, h.hook("old"))
			h.change(people(1), 0)
			requireRefused(h, "1 parked event")
		})
	})

	t.Run("first level", func(t *testing.T) {
		withKeyedHook(t, 1, func(t *testing.T, h *keyedHook) {
			h.respond(always(503))
			h.apply(byWho, h.hook("old"))
			h.change(people(1), 0)
			requireRefused(h, "feature level 2")

			h.respond(nil)
			time.Sleep(time.Minute)
			h.apply(byAlias, h.hook("old"))
		}, pinnedToFirstLevel)
	})
}

func TestAQueueOffersNoNewEventBeforeItsBacklogIsAcknowledged(t *testing.T) {
	withQueues(t, 1, func(t *testing.T, q queues) {
		const before, after = `{"a":1,"b":2}`, `{"a":1,"b":3}`
		q.declare(`"order":"key","key_from":["/a"]`, untransformed)
		q.operate("channels/c/events", before)
		q.declare(`"order":"key","key_from":["/b"]`, untransformed)
		q.operate("channels/c/events", after)

		leased := q.gets(30, before)
		q.gets(30)
		q.ack(leased...)
		time.Sleep(time.Second)
		q.gets(30, after)
	})
}

func TestABarrierBehindAPausedEmitterSaysSoAndOpensAfterAResumeOrAPurge(t *testing.T) {
	for verb, want := range map[string][]int{"resume": {0, 1}, "purge": {1}} {
		t.Run(verb, func(t *testing.T) {
			withKeyedHook(t, 3, func(t *testing.T, h *keyedHook) {
				h.apply(byWho, h.hook("old"))
				h.operate("emitters/c/old/pause", apitype.ReasonRequest{})
				h.change(people(1), 0)
				h.apply(byWho, h.hook("old", drains), h.hook("new"))
				h.change(people(1), 1)
				time.Sleep(10 * time.Minute)

				require.Empty(t, h.got("p0"))
				require.Equal(t, "penstock emitter resume c/old", h.findings("awaits-backlog")[0].Command)

				h.operate("emitters/c/old/"+verb, apitype.ReasonRequest{Reason: "test"})
				time.Sleep(10 * time.Second)
				require.Equal(t, want, h.got("p0"))
			})
		})
	}
}

func TestABarrierOpensWhenTheBacklogExpires(t *testing.T) {
	withKeyedHook(t, 1, func(t *testing.T, h *keyedHook) {
		const expires = `"expire_after":"5m"`
		h.respond(func(c change) int { return map[bool]int{true: 503, false: 200}[c.N == 0] })
		h.apply(byWho, h.hook("old", expires))
		h.change(people(1), 0)
		h.apply(byWho, h.hook("old", expires, drains), h.hook("new"))
		h.change(people(1), 1)

		time.Sleep(10 * time.Minute)
		require.Equal(t, []int{1}, h.got("p0"))
	})
}

func TestAQueueThatReplacesAnotherWaitsForItsWorkers(t *testing.T) {
	withQueues(t, 1, func(t *testing.T, q queues) {
		const before, after, keyed = `{"a":1,"b":2}`, `{"a":1,"b":3}`, `"order":"key","key_from":["/a"]`
		q.declare(keyed, untransformed)
		q.operate("channels/c/events", before)
		q.declare(keyed, drains+","+untransformed, `{"name":"next","kind":"queue","queue":{"name":"next","body":"data"}}`)
		q.operate("channels/c/events", after)

		q.on("next").gets(30)
		time.Sleep(10 * time.Second)
		require.Contains(t, (&keyedHook{queues: q}).findings("awaits-backlog")[0].Remedy, "workers")

		q.ack(q.gets(30, before)...)
		time.Sleep(time.Second)
		q.on("next").gets(30, after)
	})
}
