package node

import (
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"penstock/client/apitype"
	"penstock/internal/testkit/bubble"
	"penstock/node/config"
)

// mailer is the channel c with the webhook "mail", beside the queue q. An event's type is the first letter of its id: p for a
// promotion that was sent by mistake, and r for a receipt.
type mailer struct {
	queues
	emitter string       // the spec of the webhook
	status  atomic.Int64 // of the webhook's responses, or hangs
	quotes  atomic.Bool  // whether a failure repeats the request's body, in capitals

	mu       sync.Mutex
	received []string // the ids in each request that got a 200
	batchIDs []string // of all requests
}

const (
	hangs   = 0
	slowOK  = 1 // accepts the request after 3 seconds
	inPairs = `"batch":{"events":2,"linger":"1m"},`
)

// withMailer runs test with a webhook that accepts everything. settings are members of its emitter, each followed by a comma.
func withMailer(t *testing.T, nodes int, order, settings string, test func(*testing.T, *mailer), tune ...func(*config.Config)) {
	withQueues(t, nodes, func(t *testing.T, q queues) {
		m := &mailer{queues: q}
		m.status.Store(http.StatusOK)
		m.emitter = fmt.Sprintf(`{"name":"mail","kind":"webhook",%s"webhook":{"url":%q,"mode":"plain"}}`, settings, bubble.Server(t, m).URL)
		q.declare(fmt.Sprintf(`"order":%q`, order), "", m.emitter)
		test(t, m)
	}, tune...)
}

func (m *mailer) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	m.mu.Lock()
	m.batchIDs = append(m.batchIDs, r.Header.Get("Webhook-Id"))
	m.mu.Unlock()

	body, _ := io.ReadAll(r.Body)
	switch status := int(m.status.Load()); status {
	case hangs:
		<-r.Context().Done()
	case slowOK:
		time.Sleep(3 * time.Second)
		fallthrough
	case http.StatusOK:
		m.mu.Lock()
		defer m.mu.Unlock()
		m.received = append(m.received, strings.NewReplacer(`"`, "", "[", "", "]", "").Replace(string(body)))
	default:
		w.WriteHeader(status)
		if m.quotes.Load() {
			fmt.Fprintf(w, "cannot take %s", strings.ToUpper(string(body)))
		}
	}
}

func (m *mailer) post(ids ...string) {
	var events []params
	for _, id := range ids {
		events = append(events, params{"specversion": "1.0", "source": "/s", "id": id, "type": id[:1], "data": id})
	}
	body, _ := json.Marshal(events)
	code, response := m.nodes[0].request("POST", "/v1/channels/c/events", "application/cloudevents-batch+json", strings.NewReader(string(body)))
	require.Equal(m.t, http.StatusOK, code, response)
	time.Sleep(2 * time.Second)
}

func (m *mailer) pause() { m.operate("emitters/c/mail/pause", "{}") }

func (m *mailer) purge(request params) apitype.Purged {
	m.t.Helper()
	request["reason"] = "a mistake"
	return ask[apitype.Purged](m.nodes[0], "POST /v1/emitters/c/mail/purge", request)
}

func (m *mailer) requirePurge(request params, discarded, kept uint64) {
	m.t.Helper()
	got := m.purge(request)
	require.Equal(m.t, [2]uint64{discarded, kept}, [2]uint64{got.Discarded, got.Kept}, "discarded and kept")
}

func (m *mailer) requireRejectedPurge(body string, want int) {
	m.t.Helper()
	code, response := m.nodes[0].request("POST", "/v1/emitters/c/mail/purge", "application/json", strings.NewReader(body))
	require.Equal(m.t, want, code, response)
}

// requireFinally fixes the destination, resumes the emitter, and requires exactly these successful requests.
func (m *mailer) requireFinally(requests ...string) {
	m.t.Helper()
	m.status.Store(http.StatusOK)
	m.operate("emitters/c/mail/resume", "{}")
	time.Sleep(70 * time.Second)

	rows := m.ledger("c")
	require.Zero(m.t, rows[0].Discarded, "the other emitter")
	require.Zero(m.t, rows[1].Pending)

	m.mu.Lock()
	defer m.mu.Unlock()
	require.ElementsMatch(m.t, requests, m.received)
}

func TestAPurgeFreesStuckKeysAndHoldsAcrossFailovers(t *testing.T) {
	for state, status := range map[string]int64{"retrying": 503, "parked": 422} {
		t.Run(state, func(t *testing.T) {
			withMailer(t, 3, "total", "", func(t *testing.T, m *mailer) {
				m.status.Store(status)
				m.post("p1", "r2", "p3")

				m.requirePurge(params{"type": "p", "dry_run": true}, 2, 0)
				m.requireRejectedPurge(`{"type":"p","reason":"not paused"}`, http.StatusConflict)
				m.pause()
				m.requirePurge(params{"type": "p"}, 2, 0)

				for node := range m.nodes {
					m.restart(node)
				}
				m.requireFinally("r2")
				require.Contains(t, ask[apitype.Explained](m.nodes[0], "GET /v1/events/p1", "").Events[0].Deliveries[1].Next, "purged")
			})
		})
	}
}

func TestAPurgeWithoutASelectionNeedsNoPauseAndSparesLaterEvents(t *testing.T) {
	withMailer(t, 1, "none", `"batch":{"events":3,"linger":"1m"},`, func(t *testing.T, m *mailer) {
		// One batch is being retried, and the next is still open when a later event joins it.
		m.status.Store(503)
		m.post("p1", "p2", "p3", "p4")
		counted := m.purge(params{"dry_run": true})
		m.post("r5")

		m.requirePurge(params{"cursor": counted.Start, "dry_run": true}, 4, 0)
		m.requirePurge(params{"cursor": counted.Start}, 4, 0)
		m.requirePurge(params{"cursor": counted.Start}, 0, 0)
		m.requireFinally("r5")
	})
}

func TestAPurgeCountsTheEventsThatWereArrivingAsDelivered(t *testing.T) {
	for _, paused := range []bool{false, true} {
		t.Run(fmt.Sprint("paused=", paused), func(t *testing.T) {
			withMailer(t, 3, "none", `"concurrency":2,`, func(t *testing.T, m *mailer) {
				m.status.Store(slowOK)
				m.post("p1", "p2", "p3", "p4", "p5")
				if paused {
					m.pause()
				}

				purged := m.purge(params{})
				require.EqualValues(t, 3, purged.Discarded)
				require.Empty(t, purged.Warnings)
				require.EqualValues(t, 2, m.ledger("c")[1].Delivered)

				m.post("r6")
				m.requireFinally("p1", "p2", "r6")
			})
		})
	}
}

func TestAPurgeReportsTheAttemptsThatItCannotWaitFor(t *testing.T) {
	withMailer(t, 1, "none", `"concurrency":2,`, func(t *testing.T, m *mailer) {
		m.status.Store(hangs)
		m.post("p1", "p2", "p3")

		purged := m.purge(params{})
		require.EqualValues(t, 3, purged.Discarded)
		require.EqualValues(t, 2, purged.InFlight)
		require.Equal(t, []string{"2 of the discarded events may have arrived, because their attempts were still running"}, purged.Warnings)
		m.requireFinally()
	})
}

func TestAnEmitterGoesOnAfterAPurgeThatHadNothingLeftToDiscard(t *testing.T) {
	withMailer(t, 1, "none", `"concurrency":1,`, func(t *testing.T, m *mailer) {
		m.status.Store(slowOK)
		m.post("p1")
		m.requirePurge(params{}, 0, 0)

		m.post("r2")
		m.requireFinally("p1", "r2")
	})
}

func TestAPurgeKeepsItsLastBatchIfThatWasSentWithLaterEvents(t *testing.T) {
	withMailer(t, 1, "none", inPairs, func(t *testing.T, m *mailer) {
		m.status.Store(503)
		m.post("p1", "p2", "p3")
		counted := m.purge(params{"dry_run": true})
		m.post("r4")

		m.requirePurge(params{"cursor": counted.Start}, 2, 1)
		record := ask[apitype.AuditPage](m.nodes[0], "GET /v1/audit?action=emitter.purge", "").Records[0]
		require.Equal(t, "failure", record.Result, "the command line exits with 1")
		m.requireFinally("p3,r4")
	})
}

func TestAPurgeOfAPausedEmitterSplitsItsLastBatch(t *testing.T) {
	withMailer(t, 1, "none", inPairs, func(t *testing.T, m *mailer) {
		m.pause()
		m.post("p1", "p2", "p3")
		counted := m.purge(params{"dry_run": true})
		m.post("r4")

		m.requirePurge(params{"cursor": counted.Start}, 3, 0)
		m.requireFinally("r4")
	})
}

func TestAPurgeTakesEventsOnlyOutOfBatchesThatWereNeverSent(t *testing.T) {
	for name, c := range map[string]struct {
		status          int64
		restart         bool
		discarded, kept uint64
		second          string // what arrives of the second batch, which has waited behind the first
	}{
		"a recorded attempt":                {status: 503, discarded: 5, kept: 1, second: "r4"},
		"an attempt that the pause cut off": {status: hangs, discarded: 5, kept: 1, second: "r4"},
		"an attempt of an earlier process":  {status: hangs, restart: true, discarded: 4, kept: 2, second: "p3,r4"},
	} {
		t.Run(name, func(t *testing.T) {
			withMailer(t, 1, "total", inPairs, func(t *testing.T, m *mailer) {
				m.status.Store(c.status)
				m.post("p1", "r2", "p3", "r4", "p5", "p6")
				m.pause()
				if c.status == hangs {
					m.requireRejectedPurge(`{"type":"p","reason":"still running"}`, http.StatusServiceUnavailable)
				}

				m.post("p7", "r8", "p9")
				time.Sleep(10 * time.Second)
				if c.restart {
					m.restart(0)
				}

				m.requirePurge(params{"type": "p", "dry_run": true}, c.discarded, c.kept)
				m.requirePurge(params{"type": "p"}, c.discarded, c.kept)
				m.requireFinally("p1,r2", c.second, "r8")
			})
		})
	}
}

// Under the old id, a receiver would drop the purged events if a restore brought them back.
func TestAPurgeGivesABatchThatWasNeverSentANewIDOnce(t *testing.T) {
	withMailer(t, 1, "total", `"batch":{"events":3,"linger":"1m"},`, func(t *testing.T, m *mailer) {
		explainedID := func() string {
			return ask[apitype.Explained](m.nodes[0], "GET /v1/events/r3", "").Events[0].Deliveries[1].BatchID
		}

		m.pause()
		m.post("p1", "x2", "r3")
		whole := explainedID()
		m.requirePurge(params{"type": "p"}, 1, 0)
		renamed := explainedID()
		require.NotEqual(t, whole, renamed)

		// Once the destination has seen the batch, it keeps its id.
		m.status.Store(http.StatusUnprocessableEntity)
		m.operate("emitters/c/mail/resume", "{}")
		time.Sleep(10 * time.Second)
		m.pause()
		m.requirePurge(params{"type": "x"}, 1, 0)
		m.restart(0)

		m.status.Store(http.StatusOK)
		m.operate("emitters/c/mail/resume", "{}")
		time.Sleep(10 * time.Second)
		m.operate("emitters/c/mail/retry", "{}")
		m.requireFinally("r3")

		m.mu.Lock()
		defer m.mu.Unlock()
		require.Equal(t, []string{renamed, renamed}, m.batchIDs)
	})
}

// The state can still show a batch as retrying although it and the next one have arrived, if their outcomes were lost.
func TestAPurgeKeepsTheIDOfAWaitingBatchThatAnEarlierProcessMayHaveSent(t *testing.T) {
	withMailer(t, 1, "total", inPairs, func(t *testing.T, m *mailer) {
		explainedID := func() string {
			return ask[apitype.Explained](m.nodes[0], "GET /v1/events/r4", "").Events[0].Deliveries[1].BatchID
		}

		m.status.Store(http.StatusServiceUnavailable)
		m.post("r1", "r2", "p3", "r4")
		m.pause()
		m.restart(0)

		before := explainedID()
		require.NotEmpty(t, before)
		m.requirePurge(params{"type": "p"}, 1, 0)
		require.Equal(t, before, explainedID())
	})
}

func TestAPurgeByAgeTakesOnlyWhatWasCounted(t *testing.T) {
	withMailer(t, 1, "none", `"types":["p"],`, func(t *testing.T, m *mailer) {
		m.pause()
		m.post("p1")
		m.post("p2", "r3")
		m.post("p4")

		m.requireRejectedPurge(`{"since":"3s","until":"5s","dry_run":true}`, http.StatusBadRequest)
		counted := m.purge(params{"since": "5s", "until": "3s", "dry_run": true})
		time.Sleep(2 * time.Second)
		m.requireRejectedPurge(fmt.Sprintf(`{"cursor":%q,"reason":"without its selection"}`, counted.Start), http.StatusBadRequest)
		m.requirePurge(params{"since": "5s", "until": "3s", "cursor": counted.Start}, 1, 0)

		m.requireFinally("p1", "p4")
	})
}

func TestAPurgeOfManyEventsTakesSeveralCommands(t *testing.T) {
	withMailer(t, 1, "none", `"batch":{"events":1000,"linger":"1m"},`, func(t *testing.T, m *mailer) {
		m.pause()
		var ids []string
		for i := range 18_000 {
			ids = append(ids, fmt.Sprint("p", i))
		}

		// The first command ends with the batch that reaches 16,384 events, so the second begins after 17,000. The spared event
		// stays clear of that boundary, where it would hide a purge that skips an event between two commands.
		m.post(slices.Insert(ids, 17_500, "r")...)

		m.requirePurge(params{"type": "p"}, 18_000, 0)
		m.requireFinally("r")
	})
}

func TestAPurgeWithASelectionKeepsTheOtherLeasesOfAQueue(t *testing.T) {
	withMailer(t, 1, "none", "", func(t *testing.T, m *mailer) {
		m.post("p1", "r2")
		leased := m.receive(60)
		require.Len(t, leased, 2)
		m.post("p3", "r4")

		m.operate("emitters/c/q/pause", "{}")
		require.EqualValues(t, 2, m.operate("emitters/c/q/purge", `{"type":"p","reason":"a mistake"}`)["discarded"])
		m.operate("emitters/c/q/resume", "{}")

		require.Equal(t, "1 1 0", m.counts())
		m.ack(leased...)
		require.Equal(t, "1 0 0", m.counts())
	})
}

func TestAPurgeNamesTheDeadLettersAndTheJobThatItLeaves(t *testing.T) {
	withMailer(t, 1, "none", "", func(t *testing.T, m *mailer) {
		require.Empty(t, m.purge(params{}).Warnings)

		m.status.Store(422)
		m.post("p1")
		m.pause()
		m.post("p2")
		job := m.operate("jobs", `{"channel":"c","emitter":"mail","kind":"dead_letters"}`)

		warnings := strings.Join(m.purge(params{}).Warnings, "\n")
		require.Contains(t, warnings, "penstock dlq list c/mail")
		require.Contains(t, warnings, fmt.Sprint("penstock job cancel ", job["id"]))

		// Only a type says which dead letters were sent by mistake too.
		require.NotContains(t, warnings, "dlq discard")
		require.Contains(t, fmt.Sprint(m.purge(params{"type": "p", "dry_run": true}).Warnings), "penstock dlq discard c/mail --type p")
		m.requireFinally("p1")
	})
}
