package node

import (
	"fmt"
	"net/http"
	"os"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"penstock/client/apitype"
	"penstock/internal/testkit/bubble"
	"penstock/node/storage"
	"penstock/node/storage/backup"
)

// holders give a stopped node a new history, with the default options.
var holders = map[string]func(t *testing.T, r *running, backupFile string){
	"a restore": func(t *testing.T, r *running, backupFile string) {
		require.NoError(t, os.RemoveAll(r.cfg.Node.DataDir))
		require.NoError(t, os.RemoveAll(r.cfg.DeadLetterDirectory()))
		report, err := restoreFrom(r.cfg, backupFile, backup.RestoreOptions{})
		require.NoError(t, err)
		require.True(t, report.Held)
	},
	"a recovery": func(t *testing.T, r *running, _ string) {
		report, err := storage.Recover(r.cfg, storage.RecoverOptions{Do: true})
		require.NoError(t, err)
		require.True(t, report.Held)
	},
}

// eachHolder runs a test on a single node, once for a restore and once for a recovery. hold performs that, and starts the node again.
func eachHolder(t *testing.T, test func(t *testing.T, q queues, hold func())) {
	t.Parallel()
	for name, holder := range holders {
		t.Run(name, func(t *testing.T) {
			withQueues(t, 1, func(t *testing.T, q queues) {
				test(t, q, func() {
					old := q.nodes[0]
					file := old.mustRequest("POST /v1/cluster/backup", "", http.StatusOK)
					old.stop()
					require.NoError(t, old.wait())

					holder(t, old, file)
					q.nodes[0] = start(t, old.cfg)
					q.nodes[0].token = old.token
				})
			})
		})
	}
}

func (r *running) mustRequest(route, body string, want int) string {
	r.t.Helper()
	method, path, _ := strings.Cut(route, " ")
	code, response := r.request(method, path, "application/json", strings.NewReader(body))
	require.Equal(r.t, want, code, "%s: %s", route, response)
	return response
}

func (q queues) resumeCluster() (wasHeld bool) {
	return ask[apitype.Resumed](q.nodes[0], "POST /v1/cluster/resume", `{"reason":"caught up"}`).WasHeld
}

// findingKinds leaves out the complaint about the time, which is in the year 2000 here.
func (q queues) findingKinds() (kinds []string) {
	for _, f := range ask[apitype.Status](q.nodes[0], "GET /v1/status", "").Findings {
		if f.Kind != "time-offset" {
			kinds = append(kinds, f.Kind)
		}
	}
	return kinds
}

func (q queues) firstLetterID() string {
	return ask[apitype.DeadLetterPage](q.nodes[0], "GET /v1/dlq", "").DeadLetters[0].ID
}

// sendTyped sends one event of the source /shop to the channel c.
func (q queues) sendTyped(id, eventType string) {
	event := fmt.Sprintf(`{"specversion":"1.0","source":"/shop","id":%q,"type":%q,"data":{"wanted":true}}`, id, eventType)
	code, body := q.nodes[0].request("POST", "/v1/channels/c/events", "application/cloudevents+json", strings.NewReader(event))
	require.Equal(q.t, http.StatusOK, code, body)
}

// countingHook is a destination that counts its requests.
type countingHook struct {
	url      string
	status   atomic.Int64
	requests atomic.Int64
}

func newCountingHook(t *testing.T, status int64) *countingHook {
	h := new(countingHook)
	h.status.Store(status)
	h.url = bubble.Server(t, http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		h.requests.Add(1)
		w.WriteHeader(int(h.status.Load()))
	})).URL
	return h
}

// emitter declares a webhook to it. more has further members, each with a comma in front.
func (h *countingHook) emitter(name, more string) string {
	return fmt.Sprintf(`{"name":%q,"kind":"webhook","webhook":{"url":%q}%s}`, name, h.url, more)
}

func TestAHeldClusterRejectsEventsAtEveryEntranceUntilItIsResumed(t *testing.T) {
	eachHolder(t, func(t *testing.T, q queues, hold func()) {
		q.declare(`"silent_after":"1m"`, "")
		hold()

		// The rejections go on for long enough to be findings of their own in a cluster that isn't held.
		for range 20 {
			for _, path := range []string{"c/events", "newer/events", "c/inbound", "newer/inbound"} {
				problem := q.nodes[0].mustRequest("POST /v1/channels/"+path, "not even JSON", http.StatusServiceUnavailable)
				require.Contains(t, problem, apitype.ProblemPrefix+apitype.KindClusterHeld)
				require.Contains(t, problem, `"committed":"no"`)
				require.Equal(t, strings.HasSuffix(path, "events"), strings.Contains(problem, "penstock cluster resume"), problem)
			}
			for _, queue := range []string{"q", "newer"} {
				q.on(queue).as("producer").rejects("penstock cluster resume", "SendMessage", params{"MessageBody": "a"})
			}
			time.Sleep(10 * time.Second)
		}
		require.Equal(t, []string{"cluster-held"}, q.findingKinds())

		stranger := running{t: t, cfg: q.nodes[0].cfg}
		stranger.mustRequest("POST /v1/channels/c/events", "{}", http.StatusUnauthorized)
		stranger.mustRequest("GET /readyz", "", http.StatusOK)

		q.restart(0)
		q.nodes[0].mustRequest("POST /v1/channels/c/events", "{}", http.StatusServiceUnavailable)

		require.True(t, q.resumeCluster())
		require.False(t, q.resumeCluster())
		require.Contains(t, q.nodes[0].mustRequest("GET /v1/audit", "", http.StatusOK), "caught up")
		q.send("a")
		q.nodes[0].mustRequest("POST /v1/channels/newer/events", "{}", http.StatusNotFound)
		require.EqualValues(t, 1, q.ledger("c")[0].Accepted)
	})
}

func TestAHeldClusterSendsNothingUntilItIsResumed(t *testing.T) {
	eachHolder(t, func(t *testing.T, q queues, hold func()) {
		rejecting, failing, late := newCountingHook(t, 400), newCountingHook(t, 503), newCountingHook(t, 200)
		paused := newCountingHook(t, 200)
		q.declare("", "", rejecting.emitter("dead", ""), failing.emitter("retrying", `,"retry":{"ttl":"10m"}`),
			late.emitter("delayed", `,"delay":"1m"`), paused.emitter("paused", ""))
		q.operate("emitters/c/paused/pause", "")
		q.sendTyped("order-1", "order")
		require.EqualValues(t, 1, q.ledger("c")[1].Dead)
		letter := q.firstLetterID()
		delayed := ask[apitype.DelayedPage](q.nodes[0], "GET /v1/channels/c/delayed?emitter=delayed", "").Events[0].ID

		hold()
		hooks := []*countingHook{rejecting, failing, late, paused}
		for _, h := range hooks {
			h.requests.Store(0)
			h.status.Store(200)
		}

		// What asks for an attempt at once says why there is none, and a job waits.
		node := q.nodes[0]
		for _, refusal := range []string{
			node.mustRequest("POST /v1/dlq/replay", fmt.Sprintf(`{"ids":[%q]}`, letter), http.StatusOK),
			node.mustRequest("POST /v1/delayed/"+delayed+"/send", "", http.StatusOK),
			node.mustRequest("POST /v1/emitters/c/retrying/retry", "", http.StatusConflict),
			node.mustRequest("POST /v1/emitters/c/retrying/test", "", http.StatusConflict),
			node.mustRequest("GET /v1/emitters/c/retrying", "", http.StatusOK),
			node.mustRequest("GET /v1/events/order-1?channel=c", "", http.StatusOK),
			ask[apitype.Job](node, "POST /v1/jobs", `{"kind":"dead_letters","channel":"c","emitter":"dead"}`).Detail,
		} {
			require.Contains(t, refusal, "penstock cluster resume")
		}
		require.Equal(t, true, q.operate("emitters/c/retrying/resume", "")["held"])

		time.Sleep(30 * time.Minute)
		q.gets(30)
		for i, h := range hooks {
			require.Zero(t, h.requests.Load(), i)
		}
		require.Equal(t, []string{"cluster-held", "dead-letters", "emitter-paused"}, q.findingKinds())

		q.resumeCluster()
		time.Sleep(5 * time.Minute)
		require.Len(t, q.receive(30), 1)
		for i, want := range []int64{1, 1, 1, 0} {
			require.Equal(t, want, hooks[i].requests.Load(), i)
		}
	})
}

func TestPurgesDiscardsAndCancellationsWorkWhileAClusterIsHeld(t *testing.T) {
	eachHolder(t, func(t *testing.T, q queues, hold func()) {
		rejecting, hook := newCountingHook(t, 400), newCountingHook(t, 200)

		// The reminder's batch is still open, so its filter has no verdict when the node stops.
		q.declare("", "", rejecting.emitter("dead", `,"types":["junk"]`), hook.emitter("mail", `,"delay":"1m"`),
			hook.emitter("reminder", `,"delay":"1m","filter":"data.wanted","batch":{"events":10,"linger":"30s"}`))
		q.sendTyped("junk-1", "junk")
		q.sendTyped("order-1", "order")
		require.EqualValues(t, 1, q.ledger("c")[1].Dead)
		hold()

		cancelled := ask[apitype.CancelResult](q.nodes[0], "POST /v1/channels/c/cancel", `{"source":"/shop","id":"order-1"}`)
		require.Subset(t, cancelled.Emitters, []apitype.Cancellation{{Emitter: "mail", Status: "cancelled"}, {Emitter: "reminder", Status: "cancelled"}})

		for _, emitter := range []string{"q", "mail", "reminder"} {
			purged := ask[apitype.Purged](q.nodes[0], "POST /v1/emitters/c/"+emitter+"/purge", `{"type":"junk","reason":"again"}`)
			require.EqualValues(t, 1, purged.Discarded, emitter)
		}
		q.operate("dlq/discard", fmt.Sprintf(`{"ids":[%q],"reason":"again"}`, q.firstLetterID()))
		q.operate("emitters/c/q/purge", `{"reason":"again"}`)

		q.resumeCluster()
		time.Sleep(5 * time.Minute)
		require.Zero(t, hook.requests.Load())
		for _, row := range q.ledger("c") {
			require.Zero(t, row.Pending+row.Dead+row.Delivered, row.Emitter)
		}
	})
}

func TestAReminderThatFellDueDuringTheOutageCanBeCancelledWhileTheClusterIsHeld(t *testing.T) {
	eachHolder(t, func(t *testing.T, q queues, hold func()) {
		hook := newCountingHook(t, 200)
		q.declare("", "", hook.emitter("reminder", `,"delay":"1m"`))
		q.sendTyped("by-producer", "order")
		q.sendTyped("by-operator", "order")
		q.sendTyped("by-type", "junk")
		q.sendTyped("wanted", "order")
		hold()
		time.Sleep(2 * time.Minute)

		cancelled := ask[apitype.CancelResult](q.nodes[0], "POST /v1/channels/c/cancel", `{"source":"/shop","id":"by-producer"}`)
		require.Contains(t, cancelled.Emitters, apitype.Cancellation{Emitter: "reminder", Status: "cancelled"})

		explained := ask[apitype.Explained](q.nodes[0], "GET /v1/events/by-operator", "")
		require.Equal(t, "cancelled", q.cancel(explained.Events[0].Deliveries[1].DelayedID))
		require.EqualValues(t, 1, q.operate("emitters/c/reminder/delayed/cancel", `{"type":"junk","reason":"again"}`)["cancelled"])

		q.resumeCluster()
		time.Sleep(time.Minute)
		require.EqualValues(t, 1, hook.requests.Load())
	})
}

func TestNoPauseEndsTheHoldOfABackupOrADisk(t *testing.T) {
	t.Parallel()
	bubble.Test(t, func(t *testing.T) {
		held, restored := single(t), single(t)
		_, err := restoreFrom(held, backupFixture(t), backup.RestoreOptions{})
		require.NoError(t, err)
		e := startExposed(t, held)
		file := e.post("/v1/cluster/backup", "")
		e.end()

		_, err = restoreFrom(restored, file, backup.RestoreOptions{NoPause: true})
		require.NoError(t, err)
		startExposed(t, restored).post("/v1/channels/orders/events", "1\n")

		_, err = storage.Recover(held, storage.RecoverOptions{Do: true, NoPause: true})
		require.NoError(t, err)
		startExposed(t, held).post("/v1/channels/orders/events", "1\n")
	})
}

func TestADiskOfTheFirstLevelComesUpHeldUnlessItsLevelIsPinned(t *testing.T) {
	t.Parallel()
	bubble.Test(t, func(t *testing.T) {
		cfg := single(t)
		pinned := cfg
		pinnedToFirstLevel(&pinned)

		_, err := restoreFrom(pinned, backupFixture(t), backup.RestoreOptions{})
		require.ErrorIs(t, err, storage.ErrCannotHold)
		files, _ := os.ReadDir(cfg.Node.DataDir)
		require.Empty(t, files)

		e := startExposed(t, pinned)
		e.putChannel("orders")
		id := e.node.cluster.Status().ClusterID
		e.end()

		_, err = storage.Recover(pinned, storage.RecoverOptions{Do: true})
		require.ErrorIs(t, err, storage.ErrCannotHold)
		plan, err := storage.Recover(pinned, storage.RecoverOptions{})
		require.NoError(t, err)
		require.True(t, plan.CannotHold)
		require.Equal(t, id, plan.OldClusterID, "the refusal has changed nothing")

		_, err = storage.Recover(cfg, storage.RecoverOptions{Do: true})
		require.NoError(t, err)
		startExposed(t, cfg).mustRequest("POST /v1/channels/orders/events", "{}", http.StatusServiceUnavailable)
	})
}
