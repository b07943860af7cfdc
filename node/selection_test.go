package node

import (
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"penstock/client/apitype"
	"penstock/internal/testkit/bubble"
)

// receiver is a node with the emitter c/hook, whose destination responds with the status that the test has set.
type receiver struct {
	*running

	mu       sync.Mutex
	status   func(body string) int
	requests []string
}

// withReceiver runs test at a feature level. channel and emitter are further keys of their specs, each with a trailing comma.
func withReceiver(t *testing.T, level int, channel, emitter string, test func(*testing.T, *receiver)) {
	bubble.Test(t, func(t *testing.T) {
		cfg := single(t)
		cfg.Cluster.MaxFeatureLevel = level
		r := &receiver{running: start(t, cfg)}
		defer func() { r.stop(); require.NoError(t, r.wait()) }()

		web := bubble.Server(t, http.HandlerFunc(func(w http.ResponseWriter, req *http.Request) {
			body, _ := io.ReadAll(req.Body)
			r.mu.Lock()
			defer r.mu.Unlock()
			r.requests = append(r.requests, string(body))
			w.WriteHeader(r.status(string(body)))
		}))

		time.Sleep(time.Minute) // for the level to rise
		ask[apitype.Applied](r.running, "PUT /v1/channels/c", fmt.Sprintf(`{"semantics":"at-least-once","order":"key",%s
			"emitters":[{"name":"hook","kind":"webhook",%s"webhook":{"url":%q}}]}`, channel, emitter, web.URL))
		test(t, r)
	})
}

// respond sets the status of the next responses, and forgets the requests so far.
func (r *receiver) respond(status int) { r.respondBy(func(string) int { return status }) }

func (r *receiver) respondBy(status func(body string) int) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.status, r.requests = status, nil
}

func (r *receiver) received() []string {
	r.mu.Lock()
	defer r.mu.Unlock()
	return slices.Clone(r.requests)
}

// post sends events, each given as "ID TYPE KEY", in one request, and lets them fail or arrive.
func (r *receiver) post(events ...string) {
	var encoded []string
	for _, e := range events {
		f := strings.Fields(e)
		encoded = append(encoded, fmt.Sprintf(`{"specversion":"1.0","id":%q,"source":"/s","type":%q,"partitionkey":%q,"data":%[1]q}`, f[0], f[1], f[2]))
	}

	code, response := r.request("POST", "/v1/channels/c/events", "application/cloudevents-batch+json", strings.NewReader("["+strings.Join(encoded, ",")+"]"))
	require.Equal(r.t, http.StatusOK, code, response)
	time.Sleep(5 * time.Second)
}

func (r *receiver) list(query string) []apitype.DeadLetter {
	return ask[apitype.DeadLetterPage](r.running, "GET /v1/dlq?events=1&"+query, "").DeadLetters
}

// exported returns the ids of the events in an export.
func (r *receiver) exported(query string) (ids []string) {
	code, lines := r.request("GET", "/v1/dlq/export?"+query, "", nil)
	require.Equal(r.t, http.StatusOK, code, lines)

	for line := range strings.Lines(lines) {
		var record struct{ Event struct{ ID string } }
		require.NoError(r.t, json.Unmarshal([]byte(line), &record))
		ids = append(ids, record.Event.ID)
	}
	return ids
}

const inBatches = `"batch":{"events":3,"linger":"1s"},`

func TestOneSelectionNamesTheSameEventsOfAParkedBatchEverywhere(t *testing.T) {
	withReceiver(t, 0, "", inBatches, func(t *testing.T, r *receiver) {
		r.respond(http.StatusBadRequest)
		r.post("a paid ann", "b refunded bob", "c refunded ann")
		r.post("d paid dan")

		for query, want := range map[string][]string{
			"since=1h":              {"a", "b", "c", "d"},
			"type=refunded":         {"b", "c"},
			"key=bob":               {"b"},
			"key=dan":               {"d"},
			"key=ann&type=refunded": {"c"},
			"key=bob&type=paid":     nil,
			"until=1h":              nil,
		} {
			// The second round finds the types and keys in the cache.
			for range 2 {
				require.ElementsMatch(t, want, r.exported(query), query)
				require.ElementsMatch(t, want, r.exported(query+"&all_nodes=0"), query)
				require.EqualValues(t, len(want), ask[apitype.Groups](r.running, "GET /v1/dlq/groups?"+query, "").Events, query)
			}
		}

		listed := r.list("key=bob")
		require.Len(t, listed, 1)
		require.Equal(t, "b", listed[0].EventID)
		require.Equal(t, []int{1, 3}, []int{listed[0].Selected, listed[0].Events})
		require.NotEmpty(t, listed[0].DeadLetteredAt)

		group := ask[apitype.Groups](r.running, "GET /v1/dlq/groups?key=bob", "").Groups[0]
		preview := ask[apitype.JobPreview](r.running, "POST /v1/jobs", apitype.JobRequest{Kind: apitype.JobDeadLetters, Selector: *group.Selector, DryRun: true})
		require.Equal(t, []uint64{3, 2}, []uint64{preview.Selected, preview.Along})
	})
}

func TestAnExportHasParkedEventsDuringAnUpgrade(t *testing.T) {
	withReceiver(t, 1, "", inBatches, func(t *testing.T, r *receiver) {
		r.respond(http.StatusBadRequest)
		r.post("a paid ann", "b refunded bob")

		require.Equal(t, []string{"a", "b"}, r.exported(""))
		require.Equal(t, []string{"b"}, r.exported("key=bob"))

		finding := ask[apitype.EmitterDetail](r.running, "GET /v1/emitters/c/hook", "").Findings[0]
		require.Equal(t, "penstock dlq replay --id "+r.list("")[0].ID, finding.Command, "no job can send them yet")
	})
}

func TestABulkDiscardTakesOnlyTheParkedEventsThatItWasAskedFor(t *testing.T) {
	withReceiver(t, 0, "", inBatches, func(t *testing.T, r *receiver) {
		r.respond(http.StatusBadRequest)
		r.post("a paid ann", "b refunded bob", "c refunded ann")
		r.post("d paid dan@example.com")
		const route, emitter = "/v1/dlq/discard/selected", `{"channel":"c","emitter":"hook","reason":"r",`

		out := ask[apitype.Discarded](r.running, "POST "+route, emitter+`"type":"refunded"}`)
		require.Zero(t, out.Selected)
		require.EqualValues(t, 2, out.LeftParked)

		code, response := r.request("POST", route, "application/json", strings.NewReader(emitter+`"state":"parked","key":"ann"}`))
		require.Equal(t, http.StatusConflict, code, response)
		require.Contains(t, response, "1 other event")

		r.post("e paid dan@example.com")
		out = ask[apitype.Discarded](r.running, "POST "+route, emitter+`"state":"parked","key":"dan@example.com","dry_run":true}`)
		require.Contains(t, strings.Join(out.Warnings, ""), "1 later event with the same key")

		r.respond(http.StatusOK)
		out = ask[apitype.Discarded](r.running, "POST "+route, emitter+`"state":"parked","key":"dan@example.com"}`)
		require.EqualValues(t, 1, out.Discarded)
		require.ElementsMatch(t, []string{"a", "b", "c"}, r.exported(""))

		_, trail := r.request("GET", "/v1/audit", "", nil)
		require.Contains(t, trail, "one order key")
		require.NotContains(t, trail, "dan@example.com")
	})
}

func TestTheDryRunOfAReplaySaysWhichIDsShareAKey(t *testing.T) {
	withReceiver(t, 0, `"on_key_failure":"skip",`, "", func(t *testing.T, r *receiver) {
		r.respond(http.StatusBadRequest)
		r.post("a t ann", "b t bob", "c t ann")

		request := apitype.ActionRequest{DryRun: true}
		for _, letter := range r.list("") {
			request.IDs = append(request.IDs, letter.ID)
		}
		results := ask[apitype.ActionResult](r.running, "POST /v1/dlq/replay", request).Results

		require.Len(t, results[0].Lanes, 1)
		require.Equal(t, results[0].Lanes, results[2].Lanes)
		require.NotEqual(t, results[0].Lanes, results[1].Lanes)
	})
}

func TestPoisonNeedsForceByIDOnlyWhileItIsInvalid(t *testing.T) {
	withReceiver(t, 0, `"types":["known"],"on_invalid":"poison",`, "", func(t *testing.T, r *receiver) {
		r.respond(http.StatusOK)
		r.post("a new ann", "b junk bob")
		letters := r.list("")
		replay := func(i int, force bool) string {
			request := apitype.ActionRequest{IDs: []string{letters[i].ID}, Force: force}
			return ask[apitype.ActionResult](r.running, "POST /v1/dlq/replay", request).Results[0].Status
		}
		require.Equal(t, "forbidden", replay(0, false))

		channel := ask[struct{ Spec map[string]any }](r.running, "GET /v1/channels/c", "").Spec
		channel["types"] = []string{"known", "new"}
		ask[apitype.Applied](r.running, "PUT /v1/channels/c", channel)

		require.Equal(t, "delivered", replay(0, false))
		require.Equal(t, "forbidden", replay(1, false))
		require.Equal(t, "delivered", replay(1, true))
	})
}

func TestTheAdviceAfterAnOutageResendsNothingThatWasRejected(t *testing.T) {
	for status, class := range map[int]string{http.StatusServiceUnavailable: "transient", http.StatusUnauthorized: "auth"} {
		withReceiver(t, 0, "", `"retry":{"ttl":"10m"},"dead_letter":{"max_retries":0},`, func(t *testing.T, r *receiver) {
			findings := func() []apitype.Finding {
				return ask[apitype.EmitterDetail](r.running, "GET /v1/emitters/c/hook", "").Findings
			}
			r.respond(http.StatusPaymentRequired)
			r.post("declined1 t ann", "declined2 t bob")
			r.respond(status)
			r.post("late t dan")

			for range 20 {
				time.Sleep(time.Minute)
				for _, f := range findings() {
					require.NotContains(t, f.Command+f.Remedy, "emitter retry")
					require.NotContains(t, f.Remedy, "retry the emitter")
				}
			}
			require.Equal(t, "penstock dlq replay c/hook --error "+class+" --wait", findings()[0].Command)

			r.respond(http.StatusOK)
			ask[apitype.Job](r.running, "POST /v1/jobs", `{"kind":"dead_letters","channel":"c","emitter":"hook","error":"`+class+`"}`)
			time.Sleep(5 * time.Minute)
			require.Equal(t, []string{`"late"`}, r.received())
		})
	}
}

func TestStatusSaysThatParkedEventsAreBeingResent(t *testing.T) {
	for route, body := range map[string]string{
		"POST /v1/emitters/c/hook/retry": "",
		"POST /v1/jobs":                  `{"kind":"dead_letters","channel":"c","emitter":"hook"}`,
	} {
		withReceiver(t, 0, "", `"rate":"1/s",`, func(t *testing.T, r *receiver) {
			var events []string
			for i := range 40 {
				events = append(events, fmt.Sprint(i, " t k", i))
			}
			r.respond(http.StatusBadRequest)
			r.post(events...)
			time.Sleep(time.Minute)

			r.respond(http.StatusOK)
			ask[json.RawMessage](r.running, route, body)
			time.Sleep(10 * time.Second)

			finding := ask[apitype.EmitterDetail](r.running, "GET /v1/emitters/c/hook", "").Findings[0]
			require.Contains(t, finding.Title, "and is resending", route)
			require.NotRegexp(t, "not resent automatically|Fix the", finding.Consequence+finding.Remedy, route)
		})
	}
}

func TestTheAdvisedReplayOfAQueuesDeadLettersWorks(t *testing.T) {
	withKeyedHook(t, 1, func(t *testing.T, h *keyedHook) {
		h.declare(`"order":"none"`, `"retry":{"max_attempts":1},`+untransformed)
		h.operate("channels/c/events", firstOfKey)
		h.gets(5, firstOfKey) // The worker never responds.
		time.Sleep(time.Minute)

		require.Equal(t, "penstock dlq replay c/q --error lease --wait", h.findings("dead-letters")[0].Command)
		require.Equal(t, [3]uint64{1, 0, 0}, h.replay(selecting(apitype.Selector{Emitter: "q", Error: "lease"})))
	})
}

func TestAnInvalidEventIsListedByTheKeyThatACorrectedSpecGivesIt(t *testing.T) {
	withKeyedHook(t, 1, func(t *testing.T, h *keyedHook) {
		listed := func() int {
			return len(ask[apitype.DeadLetterPage](h.nodes[0], "GET /v1/dlq?channel=c&key=ann", "").DeadLetters)
		}

		h.apply(`"order":"key","key_from":["/misspelt"],"on_invalid":"poison"`, h.hook("hook"))
		h.change([]string{"ann", "bob"}, 1)
		require.Zero(t, listed())

		h.apply(byWho+`,"on_invalid":"poison"`, h.hook("hook"))
		require.EqualValues(t, 1, h.previewReplay(selecting(apitype.Selector{Key: "ann"})).Selected)
		require.Equal(t, 1, listed())
		require.Equal(t, 1, listed(), "from the cache")
	})
}
