package node

import (
	"fmt"
	"net/http"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"penstock/client/apitype"
	"penstock/internal/testkit/bubble"
	"penstock/internal/testkit/systems"
)

// shop is an incident whose emitter the test declares, and whose producer sends three events a second.
type shop struct {
	*incident
	url, order string
	// event returns the type, the key and the data of the n-th event.
	event func(n int) (eventType, key, data string)
}

func withShop(t *testing.T, order, emitter string, test func(t *testing.T, s *shop)) {
	t.Parallel()
	withIncident(t, order, func(t *testing.T, in *incident) {
		web := bubble.Server(t, http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			(*in.response.Load())(w, r.Header.Get("Ce-Type"), r.Header.Get("Ce-Id"))
		}))
		s := &shop{incident: in, url: web.URL, order: order}
		s.event = func(n int) (string, string, string) { return "order.paid", fmt.Sprint("k", n), `{"cents":5000}` }
		s.apply("", emitter)
		test(t, s)
	})
}

// apply gives the emitter further members, each with a comma after it, and returns the warnings.
func (s *shop) apply(query, emitter string) []string {
	return ask[apitype.Applied](s.running, "PUT /v1/channels/orders"+query, fmt.Sprintf(
		`{"semantics":"at-least-once","order":%q,"emitters":[{%s"name":"billing","kind":"webhook","webhook":{"url":%q}}]}`, s.order, emitter, s.url)).Warnings
}

func (s *shop) sellFor(d time.Duration) {
	const step = 5 * time.Second
	for range d / step {
		var events []string
		for range 15 {
			s.sent++
			eventType, key, data := s.event(s.sent)
			events = append(events, fmt.Sprintf(`{"specversion":"1.0","id":"o-%d","source":"/shop","type":%q,"partitionkey":%q,"data":%s}`, s.sent, eventType, key, data))
		}
		code, response := s.request("POST", "/v1/channels/orders/events", "application/cloudevents-batch+json", strings.NewReader("["+strings.Join(events, ",")+"]"))
		require.Equal(s.t, 200, code, response)
		time.Sleep(step)
	}
}

func (s *shop) respondAfter(d time.Duration) {
	s.respondWith(func(http.ResponseWriter, string, string) { time.Sleep(d) })
}

// finds returns the text of the only finding.
func (s *shop) finds(kind, severity, state string) string {
	s.t.Helper()
	f := s.onlyFinding(kind)
	text := strings.Join([]string{f.Title, f.Cause, f.Consequence, f.Remedy, f.Command}, "\n")
	require.Equal(s.t, severity, f.Severity, text)
	require.Equal(s.t, state, s.status().Emitters[0].State)
	return text
}

func TestASlowDestinationIsBehindUntilItHasCaughtUp(t *testing.T) {
	withShop(t, "none", `"late_after":"30s",`, func(t *testing.T, s *shop) {
		s.respondAfter(12 * time.Second)
		s.sellFor(7 * time.Minute)
		text := s.finds("emitter-behind", apitype.Critical, apitype.EmitterBehind)
		require.Contains(t, text, "takes 12 s to respond")
		require.Regexp(t, `concurrency from 16 to 4\d`, text)

		s.respondAfter(3 * time.Second)
		s.sellFor(190 * time.Second)
		require.Contains(t, s.finds("emitter-behind", apitype.Warning, apitype.EmitterBehind), "will have caught up in")
		s.fix()
		s.sellFor(10 * time.Second)
		s.requireWell()
	})
}

func TestAnEmitterThatIsBehindNamesItsLimit(t *testing.T) {
	for _, c := range []struct {
		name, order, emitter, says string
		begin                      func(*shop)
	}{
		{"total order", "total", "", "With order: total", func(s *shop) { s.respondAfter(2 * time.Second) }},
		{"one hot key", "key", "", "1 busy order key", func(s *shop) {
			s.respondAfter(2 * time.Second)
			s.event = func(int) (string, string, string) { return "order.paid", "hot", "{}" }
		}},
		{"its rate", "none", `"rate":"30/m",`, "Its rate is limited to 30/m", func(*shop) {}},
		{"429", "none", "", "Raise the destination's limit", func(s *shop) {
			s.respondWith(func(w http.ResponseWriter, _, _ string) { w.WriteHeader(http.StatusTooManyRequests) })
		}},
		{"retries", "none", "", "Other events get through", func(s *shop) {
			s.respondWith(func(w http.ResponseWriter, _, id string) {
				if strings.HasSuffix(id, "0") {
					w.WriteHeader(http.StatusInternalServerError)
				}
			})
		}},
	} {
		t.Run(c.name, func(t *testing.T) {
			withShop(t, c.order, c.emitter+`"late_after":"40s",`, func(t *testing.T, s *shop) {
				c.begin(s)
				s.sellFor(80 * time.Second)
				require.Contains(t, s.finds("emitter-behind", apitype.Critical, apitype.EmitterBehind), c.says)

				s.fix()
				time.Sleep(3 * time.Second)
			})
		})
	}
}

func TestAResumedEmitterThatCatchesUpIsNeverCritical(t *testing.T) {
	withShop(t, "none", `"late_after":"10s",`, func(t *testing.T, s *shop) {
		s.respondAfter(3 * time.Second)
		ask[any](s.running, "POST /v1/emitters/orders/billing/pause", "")
		s.sellFor(90 * time.Second)
		s.finds("emitter-paused", apitype.Warning, apitype.EmitterPaused)

		ask[any](s.running, "POST /v1/emitters/orders/billing/resume", "")
		for range 16 {
			s.sellFor(5 * time.Second)
			require.Equal(t, apitype.Warning, s.onlyFinding("emitter-behind").Severity)
		}

		s.fix()
		time.Sleep(4 * time.Second)
	})
}

func TestABatchThatLingersIsNotLate(t *testing.T) {
	withShop(t, "none", `"late_after":"5s","batch":{"events":1000,"linger":"1m"},`, func(t *testing.T, s *shop) {
		s.respondAfter(3 * time.Second)
		s.send(1, "order.paid")
		for range 70 {
			time.Sleep(time.Second)
			require.Empty(t, s.status().Findings)
		}
	})
}

func TestARejectedSecretIsNamedAndIsNoOutage(t *testing.T) {
	withShop(t, "none", "", func(t *testing.T, s *shop) {
		s.respondWith(func(w http.ResponseWriter, _, _ string) { w.WriteHeader(http.StatusUnauthorized) })
		s.sellFor(time.Minute)
		require.Contains(t, s.finds("credentials-rejected", apitype.Warning, apitype.EmitterFailing), "rejects its credentials")
		s.fix()
		s.sellFor(time.Minute)
		s.requireWell()

		s.url += "/${env:PENSTOCK_SECRET_UNSET}"
		s.apply("", "")
		s.sellFor(10 * time.Second)
		require.Contains(t, s.finds("credentials-rejected", apitype.Warning, apitype.EmitterFailing), "Check ${env:PENSTOCK_SECRET_UNSET} on")
	})
}

func TestAHiddenMessageIsNotLateButOneWithoutAWorkerIs(t *testing.T) {
	withQueues(t, 1, func(t *testing.T, q queues) {
		q.declare("", `"late_after":"30s"`)
		show := func() apitype.EmitterDetail {
			return ask[apitype.EmitterDetail](q.nodes[0], "GET /v1/emitters/c/q", "")
		}
		q.send("a")
		q.must("ReceiveMessage", params{"VisibilityTimeout": 3600})
		q.must("SendMessage", params{"MessageBody": "later", "DelaySeconds": 240})
		time.Sleep(230 * time.Second)
		e := show()
		require.Equal(t, apitype.EmitterOK, e.State)
		require.Zero(t, e.OldestPending)
		require.Zero(t, e.Recent.OldestSeconds)
		_, metrics := q.nodes[0].request("GET", "/metrics", "", nil)
		require.Contains(t, metrics, `penstock_emit_oldest_pending_seconds{channel="c",emitter="q"} 0`+"\n")

		time.Sleep(30 * time.Second)
		require.Empty(t, show().Findings, "its delay does not count")
		time.Sleep(20 * time.Second)
		f := show().Findings[0]
		require.Equal(t, "emitter-behind", f.Kind)
		require.Equal(t, apitype.Critical, f.Severity)
		require.Contains(t, f.Cause, "No worker has received an event for 4 minutes")
	})
}

func TestAnOrderedQueueWithASlowWorkerIsBehind(t *testing.T) {
	withQueues(t, 1, func(t *testing.T, q queues) {
		q.declare(`"order":"key"`, `"late_after":"30s"`)
		q.send("a1", "a2")
		q.must("ReceiveMessage", params{"VisibilityTimeout": 3600, "MaxNumberOfMessages": 1})
		time.Sleep(70 * time.Second)
		require.Contains(t, ask[apitype.EmitterDetail](q.nodes[0], "GET /v1/emitters/c/q", "").Findings[0].Remedy, "More workers would not help")
	})
}

func TestAFilterWithATypoIsWarnedOfAndFoundAlsoAfterARestart(t *testing.T) {
	const right, wrong = `"filter":"data.cents > 1000",`, `"filter":"data.cent > 1000",`
	withShop(t, "none", right, func(t *testing.T, s *shop) {
		s.sellFor(20 * time.Second)
		require.Contains(t, s.apply("?dry_run=1", wrong)[0], "data.cent, which is in none of the last 60 events")
		require.Contains(t, s.apply("?dry_run=1", `"types":["order.payed"],`)[0], "its types match none")
		require.Empty(t, s.apply("?dry_run=1", wrong+`"accept_warnings":["no-match"],`))
		require.Len(t, s.apply("", wrong), 1)
		require.Empty(t, s.apply("", wrong), "it is unchanged")
		s.sellFor(45 * time.Second)
		require.Contains(t, s.finds("filter-mismatch", apitype.Critical, apitype.EmitterDropping), "data.cent,")

		s.stop()
		require.NoError(t, s.wait())
		s.running = start(t, s.cfg)
		time.Sleep(35 * time.Second)
		text := s.finds("filter-mismatch", apitype.Critical, apitype.EmitterDropping)

		require.Empty(t, s.apply("", right))
		s.requireWell()
		var from uint64
		_, err := fmt.Sscan(text[strings.Index(text, "--from-index ")+len("--from-index "):], &from)
		require.NoError(t, err)
		s.respondWith(func(http.ResponseWriter, string, string) { s.requests.Add(1) })
		ask[apitype.Job](s.running, "POST /v1/jobs", fmt.Sprintf(`{"kind":"delivered","channel":"orders","emitter":"billing","from_index":%d}`, from))
		time.Sleep(20 * time.Second)
		require.EqualValues(t, 135, s.requests.Load(), "exactly the dropped events")
	})
}

func TestAFieldThatAProducerRenamesIsFoundButOneOfAnotherTypeIsNot(t *testing.T) {
	withShop(t, "none", `"filter":"data.cents > 1000",`, func(t *testing.T, s *shop) {
		sell := func(eventType, data string) {
			s.event = func(int) (string, string, string) { return eventType, "k", data }
			s.sellFor(45 * time.Second)
		}

		sell("order.paid", `{"cents":5000}`)
		sell("order.shipped", `{}`)
		s.requireWell()

		sell("order.paid", `{"amount":5000}`)
		require.Contains(t, s.finds("filter-mismatch", apitype.Critical, apitype.EmitterDropping), "data.cents,")

		sell("order.paid", `{"cents":5}`)
		s.requireWell()
	})
}

func TestAFilterThatHasNeverSeenItsFieldIsAWarningAfterTenMinutes(t *testing.T) {
	withShop(t, "none", `"filter":"data.vip",`, func(t *testing.T, s *shop) {
		s.sellFor(time.Minute)
		s.requireWell()
		time.Sleep(10 * time.Minute)
		s.finds("filter-mismatch", apitype.Warning, apitype.EmitterDropping)
		s.event = func(n int) (string, string, string) { return "order.paid", "k", fmt.Sprintf(`{"vip":%t}`, n == 181) }
		s.sellFor(5 * time.Second)
		s.event = func(int) (string, string, string) { return "order.paid", "k", "{}" }
		s.sellFor(time.Minute)
		s.requireWell()
	})
}

func TestADryRunShowsAFilterWithoutEscapes(t *testing.T) {
	withShop(t, "none", "", func(t *testing.T, s *shop) {
		_, response := s.request("PUT", "/v1/channels/orders?dry_run=1", "application/json", strings.NewReader(
			`{"semantics":"at-least-once","order":"none","emitters":[{"name":"billing","kind":"stdout","filter":"data.n > 1"}]}`))
		require.Contains(t, response, "data.n > 1")
	})
}

func TestALongOutageIsOneFindingThatEndsSoonAfterIt(t *testing.T) {
	systems.Only(t)
	withShop(t, "none", "", func(t *testing.T, s *shop) {
		s.respondWith(func(w http.ResponseWriter, _, _ string) { w.WriteHeader(http.StatusInternalServerError) })
		s.sellFor(10 * time.Minute)
		s.finds("destination-down", apitype.Critical, apitype.EmitterDown)
		s.fix()
		s.sellFor(110 * time.Second)
		s.requireWell()
	})
}

func TestSingleFailuresInABacklogAreNoFinding(t *testing.T) {
	withShop(t, "none", "", func(t *testing.T, s *shop) {
		s.respondWith(func(w http.ResponseWriter, _, _ string) {
			time.Sleep(time.Second)
			if s.requests.Add(1)%50 == 0 {
				w.WriteHeader(http.StatusInternalServerError)
			}
		})

		s.send(1000, "order.paid")
		for range 70 {
			time.Sleep(time.Second)
			require.Empty(t, s.status().Findings)
		}
	})
}
