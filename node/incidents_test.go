package node

import (
	"context"
	"fmt"
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"penstock/client/apitype"
	"penstock/fsm"
	"penstock/fsm/checkpoint"
	"penstock/internal/loop"
	"penstock/internal/testkit/sqsclient"
	"penstock/internal/testkit/systems"
	"penstock/node/config"
	"penstock/node/storage"
)

// The times within which status names an incident, and is clear after it.
const (
	failureNamedWithin = 2 * time.Minute
	otherNamedWithin   = 15 * time.Minute
	clearWithin        = 2 * time.Minute
)

// trouble is one incident of a pilot, and the finding that must name it.
type trouble struct {
	name  string
	nodes int // 0 means one
	tune  func(*config.Config)
	begin func(*pilot)
	// fix is nil if it is enough that the world is healthy again.
	fix func(*pilot)

	within         time.Duration
	kind, severity string
	says           []string
}

func inWorld(f func(*world)) func(*pilot) { return func(p *pilot) { p.change(f) } }

func billingResponds(code int, text string) func(*pilot) {
	return inWorld(func(w *world) { w.billing = func(w http.ResponseWriter, _ *http.Request) { http.Error(w, text, code) } })
}

func retryBilling(p *pilot) { p.must("POST /v1/emitters/orders/billing/retry", "") }

func replayBilling(p *pilot) {
	p.must("POST /v1/jobs", `{"channel":"orders","emitter":"billing","kind":"dead_letters","reason":"it is fixed"}`)
}

// damageCheckpoint changes the spec of orders in the first node's checkpoint, and lets a snapshot find that.
func damageCheckpoint(p *pilot) {
	flipInCheckpoint(p.t, p.nodes[0].cfg, "/channels/orders")
	code, text := p.callAt(context.Background(), 0, "POST /v1/cluster/snapshot", sqsclient.Token, "")
	require.Equal(p.t, http.StatusConflict, code, text)
}

// alterState changes the state of the third node outside the log, as a bug in the state machine would.
func alterState(p *pilot) {
	p.nodes[2].stop()

	store, err := checkpoint.Open(filepath.Join(p.nodes[2].cfg.Node.DataDir, checkpointName), checkpoint.Config{})
	require.NoError(p.t, err)
	machine, err := fsm.Open(store, fsm.Config{})
	require.NoError(p.t, err)
	machine.Fork([16]byte{1})
	require.NoError(p.t, machine.Checkpoint())
	require.NoError(p.t, store.Close())

	p.startNode(2)
}

// replaceThirdNode follows the runbook for a node whose state differs. The finding must last until that node is removed,
// even if the others restart in turn.
func replaceThirdNode(p *pilot) {
	// One node's comparison is enough for the finding, so give the others their turn before that node restarts.
	time.Sleep(30 * time.Second)

	old := p.nodes[2]
	old.stop()
	for i := range 2 {
		p.nodes[i].stop()
		p.startNode(i)
		p.awaitReady(i)
		time.Sleep(10 * time.Second)
	}
	time.Sleep(time.Minute)
	require.True(p.t, slices.ContainsFunc(p.status().Findings, func(f apitype.Finding) bool { return f.Kind == "state-differs" }))

	fresh := &pilotNode{cfg: old.cfg}
	fresh.cfg.Node.ID, fresh.cfg.Node.DataDir = "n4", p.t.TempDir()
	p.nodes[2] = fresh
	p.startNode(2)

	script := &quietCluster{pilot: p}
	script.repeatUntilDone(addMember, asVoter("n4"))
	script.repeatUntilDone("DELETE /v1/cluster/members/n3", "")
}

func restoreTokens(p *pilot) { p.writeTokens(shopsRights) }

func restoreOrders(p *pilot) { p.declareOrders(`data.cents > 1000`, "") }

// blockOneKey sends events with three order keys to a new channel, whose destination fails only on the first event.
func blockOneKey(p *pilot) {
	p.change(func(w *world) {
		w.billing = func(w http.ResponseWriter, r *http.Request) {
			if r.Header.Get("ce-id") == "entry-0" {
				w.WriteHeader(http.StatusInternalServerError)
			}
		}
	})
	p.must("PUT /v1/channels/ledger", fmt.Sprintf(`{"semantics":"at-least-once","order":"key","emitters":[
		{"name":"books","kind":"webhook","webhook":{"url":"https://billing.example:8443/","tls":{"ca":"${file:%s}"}}}]}`,
		filepath.Join(p.dir, "secrets/ca.pem")))

	go func() {
		for i := 0; p.now().billing != nil && loop.Sleep(p.t.Context(), time.Second); i++ {
			event := fmt.Sprintf(`{"specversion":"1.0","id":"entry-%d","source":"/shop","type":"booked","partitionkey":"account-%d"}`, i, i%3)
			p.call(p.t.Context(), "POST /v1/channels/ledger/events", shopToken, event, "Content-Type", "application/cloudevents+json")
		}
	}()
}

// controlMove pauses or resumes the move task of the queue exports.
func (p *pilot) controlMove(action string) {
	queue := p.queue(0, "exports")
	tasks, err := queue.Call(context.Background(), "ListMessageMoveTasks", sqsclient.In{"SourceArn": queue.ARN()})
	require.NoError(p.t, err)
	p.must("POST /v1/jobs/"+tasks.Results[0].TaskHandle+"/"+action, `{"reason":"a test"}`)
}

var (
	slowDestination = trouble{
		name: "a slow destination",
		begin: inWorld(func(w *world) {
			w.billing = func(_ http.ResponseWriter, r *http.Request) { loop.Sleep(r.Context(), 12*time.Second) }
		}),
		within:   otherNamedWithin,
		kind:     "emitter-behind",
		severity: apitype.Critical,
		says:     []string{"orders/billing", "12 s to respond", "concurrency from 16 to"},
	}
	deadWorker = trouble{
		name:     "the worker has crashed",
		begin:    inWorld(func(w *world) { w.workerIsDown = true }),
		within:   otherNamedWithin,
		kind:     "emitter-behind",
		severity: apitype.Critical,
		says:     []string{"orders/fulfil", "worker"},
	}
	fullLog = trouble{
		name:  "the log is full",
		tune:  func(c *config.Config) { c.WAL.MaxBytes = 32 << 20 },
		begin: inWorld(func(w *world) { w.floodsExports = true }),
		fix: func(p *pilot) {
			_, err := p.queue(0, "exports").Call(context.Background(), "PurgeQueue", sqsclient.In{})
			require.NoError(p.t, err)
		},
		within:   failureNamedWithin,
		kind:     "channel-full",
		severity: apitype.Critical,
		says:     []string{"exports is full", "MiB", "shop at 127.0.0.1"},
	}
	destinationOutage = trouble{
		name:     "the destination has an outage, and nobody retries",
		begin:    billingResponds(502, "no upstream"),
		within:   failureNamedWithin,
		kind:     "destination-down",
		severity: apitype.Warning,
		says:     []string{"orders/billing", "502"},
	}
	revokedToken = trouble{
		name:     "the producer's token is revoked",
		begin:    func(p *pilot) { p.writeTokens("") },
		fix:      restoreTokens,
		within:   failureNamedWithin,
		kind:     "channel-rejecting",
		severity: apitype.Critical,
		says:     []string{"orders", "revoked", "the token shop"},
	}
)

var troubles = []trouble{
	slowDestination, deadWorker, fullLog, destinationOutage, revokedToken,
	{
		name:     "a node is killed",
		nodes:    3,
		begin:    func(p *pilot) { p.killNode(2) },
		fix:      func(p *pilot) { p.nodes[2].stop(); p.startNode(2) },
		within:   failureNamedWithin,
		kind:     "node-silent",
		severity: apitype.Critical,
		says:     []string{"n3", "one more failure"},
	},
	{
		name:     "a node is stopped and forgotten",
		nodes:    3,
		begin:    func(p *pilot) { p.nodes[1].stop() },
		fix:      func(p *pilot) { p.startNode(1) },
		within:   failureNamedWithin,
		kind:     "node-silent",
		severity: apitype.Critical,
		says:     []string{"n2"},
	},
	{
		name: "a recovered cluster is not resumed",
		begin: func(p *pilot) {
			p.nodes[0].stop()
			_, err := storage.Recover(p.nodes[0].cfg, storage.RecoverOptions{Do: true})
			require.NoError(p.t, err)
			p.startNode(0)
			p.awaitReady(0)
		},
		fix:      func(p *pilot) { p.must("POST /v1/cluster/resume", "") },
		within:   failureNamedWithin,
		kind:     "cluster-held",
		severity: apitype.Critical,
		says:     []string{"penstock cluster resume", "After a restore"},
	},
	{
		name: "a producer goes on after a recovery",
		begin: func(p *pilot) {
			p.nodes[0].stop()
			_, err := storage.Recover(p.nodes[0].cfg, storage.RecoverOptions{Do: true, NoPause: true})
			require.NoError(p.t, err)
			p.startNode(0)
			p.awaitReady(0)
			p.must("POST /v1/channels/orders/events?source=till&offset=900:9", `{"cents":1}`)
		},
		fix:      func(p *pilot) { p.must("POST /v1/channels/orders/offsets/release", `{"source":"till"}`) },
		within:   failureNamedWithin,
		kind:     "offsets-held",
		severity: apitype.Warning,
		says:     []string{"till", "900:9"},
	},
	{
		name:  "a node keeps the pin of an upgrade",
		nodes: 3,
		tune: func(c *config.Config) {
			if c.Node.ID == "n2" {
				c.Cluster.MaxFeatureLevel = 1
			}
		},
		begin: func(*pilot) {},
		fix: func(p *pilot) {
			p.nodes[1].stop()
			p.nodes[1].cfg.Cluster.MaxFeatureLevel = 0
			p.startNode(1)
		},
		within:   failureNamedWithin,
		kind:     "feature-level-held",
		severity: apitype.Warning,
		says:     []string{"feature level 1", "cluster.max_feature_level pins the level on n2."},
	},
	{
		name:     "the destination rejects our signature",
		begin:    billingResponds(401, "bad signature"),
		fix:      retryBilling,
		within:   failureNamedWithin,
		kind:     "credentials-rejected",
		severity: apitype.Warning,
		says:     []string{"orders/billing", "401", "bad signature"},
	},
	{
		name: "the token server rejects our client secret",
		begin: func(p *pilot) {
			billingResponds(401, `{"error":"invalid_client"}`)(p) // it is the token server too
			secret := filepath.Join(p.dir, "secrets/client")
			require.NoError(p.t, os.WriteFile(secret, []byte("an old secret"), 0o600))
			p.declareOrdersWith(`data.cents > 1000`, "",
				fmt.Sprintf(`,"oauth2":{"token_url":"https://billing.example:8443/token","client_id":"shop","client_secret":"${file:%s}"}`, secret))
		},
		fix:      func(p *pilot) { restoreOrders(p); retryBilling(p) },
		within:   failureNamedWithin,
		kind:     "credentials-rejected",
		severity: apitype.Warning,
		says:     []string{"orders/billing", "the token server responded with 401", "secrets/client"},
	},
	{
		name: "the destination redirects to a login page",
		begin: inWorld(func(w *world) {
			w.billing = func(w http.ResponseWriter, r *http.Request) { http.Redirect(w, r, "/login", http.StatusFound) }
		}),
		within:   failureNamedWithin,
		kind:     "destination-down",
		severity: apitype.Warning,
		says:     []string{"orders/billing", "302", "redirects are not followed", "webhook.classify"},
	},
	{
		name:     "the destination allows too few requests a minute",
		begin:    inWorld(func(w *world) { w.billing = perMinuteLimit(40) }),
		within:   otherNamedWithin,
		kind:     "emitter-behind",
		severity: apitype.Critical,
		says:     []string{"orders/billing", "429"},
	},
	{
		name:     "one event of an ordered channel always fails",
		begin:    blockOneKey,
		fix:      func(p *pilot) { p.must("POST /v1/emitters/ledger/books/retry", "") },
		within:   otherNamedWithin,
		kind:     "emitter-behind",
		severity: apitype.Critical,
		says:     []string{"ledger/books", "Event “entry-0”", "order key “account-0”", "dlq discard"},
	},
	{
		name:     "a bit flips in the checkpoint",
		begin:    damageCheckpoint,
		fix:      (*pilot).restartInTurn,
		within:   failureNamedWithin,
		kind:     "checkpoint-damaged",
		severity: apitype.Warning,
		says:     []string{"n1", "disk"},
	},
	{
		name:     "the state of a node differs",
		nodes:    3,
		begin:    alterState,
		fix:      replaceThirdNode,
		within:   time.Minute,
		kind:     "state-differs",
		severity: apitype.Critical,
		says:     []string{"n3 differs", "on n3", "stop it"},
	},
	{
		name:     "the token file is damaged",
		begin:    func(p *pilot) { p.writeTokens("[") },
		fix:      restoreTokens,
		within:   failureNamedWithin,
		kind:     "token-file-invalid",
		severity: apitype.Warning,
		says:     []string{"n1", "revoked"},
	},
	{
		name:     "the destination's name is gone",
		begin:    inWorld(func(w *world) { w.billingHasNoName = true }),
		fix:      retryBilling,
		within:   failureNamedWithin,
		kind:     "destination-down",
		severity: apitype.Warning,
		says:     []string{"orders/billing", "no such host"},
	},
	{
		name: "the destination's certificate has expired",
		fix:  retryBilling,
		begin: func(p *pilot) {
			expiring := p.certificate(time.Now().Add(time.Second))
			p.change(func(w *world) { w.billingCertificate = expiring })
		},
		within:   failureNamedWithin,
		kind:     "destination-down",
		severity: apitype.Warning,
		says:     []string{"orders/billing", "expired"},
	},
	{
		name:     "the destination rejects the events",
		begin:    billingResponds(422, "currency is required"),
		fix:      replayBilling,
		within:   failureNamedWithin,
		kind:     "dead-letters",
		severity: apitype.Critical,
		says:     []string{"orders/billing", "currency is required"},
	},
	{
		name:     "an emitter is paused and forgotten",
		begin:    func(p *pilot) { p.must("POST /v1/emitters/orders/billing/pause", `{"reason":"a test"}`) },
		fix:      func(p *pilot) { p.must("POST /v1/emitters/orders/billing/resume", `{"reason":"a test"}`) },
		within:   otherNamedWithin,
		kind:     "emitter-paused",
		severity: apitype.Warning,
		says:     []string{"orders/billing"},
	},
	{
		name: "a move task is paused and forgotten",
		begin: func(p *pilot) {
			for range 10 {
				p.must("POST /v1/channels/exports/events", `{}`)
			}
			p.must("POST /v1/emitters/exports/exports/move", `{"to":"fulfil","rate":"1/s","reason":"a test"}`)
			p.controlMove("pause")
		},
		fix:      func(p *pilot) { p.controlMove("resume") },
		within:   failureNamedWithin,
		kind:     "job-stuck",
		severity: apitype.Warning,
		says:     []string{"exports/exports", "The task is paused"},
	},
	{
		name:     "a filter has a typo",
		begin:    func(p *pilot) { p.declareOrders(`data.cent > 1000`, "") },
		fix:      restoreOrders,
		within:   otherNamedWithin,
		kind:     "filter-mismatch",
		severity: apitype.Critical,
		says:     []string{"orders/large", "cent"},
	},
	{
		name:     "a filter has a wrong value",
		begin:    func(p *pilot) { p.declareOrders(`data.cents > 100000`, "") },
		fix:      restoreOrders,
		within:   otherNamedWithin,
		kind:     "filter-mismatch",
		severity: apitype.Critical,
		says:     []string{"orders/large", "matches none"},
	},
	{
		name:     "the producer renames a field",
		begin:    inWorld(func(w *world) { w.shopSends = func(int64) string { return `{"amount":5000}` } }),
		within:   otherNamedWithin,
		kind:     "filter-mismatch",
		severity: apitype.Critical,
		says:     []string{"orders/large", "cents"},
	},
	{
		name: "the producer's token expires",
		fix:  restoreTokens,
		begin: func(p *pilot) {
			p.writeTokens(shopsRights + ", expires: " + time.Now().Add(10*time.Second).UTC().Format(time.RFC3339))
		},
		within:   failureNamedWithin,
		kind:     "channel-rejecting",
		severity: apitype.Critical,
		says:     []string{"orders", "expired", "the token shop"},
	},
	{
		name:     "the producer loses its role",
		begin:    func(p *pilot) { p.writeTokens(`allow: [viewer]`) },
		fix:      restoreTokens,
		within:   failureNamedWithin,
		kind:     "channel-rejecting",
		severity: apitype.Critical,
		says:     []string{"orders", "permission", "shop at"},
	},
	{
		name:     "the producer sends no token",
		begin:    inWorld(func(w *world) { w.shopHasNoToken = true }),
		within:   failureNamedWithin,
		kind:     "channel-rejecting",
		severity: apitype.Critical,
		says:     []string{"orders", "without a token", "127.0.0.1"},
	},
	{
		name:     "the file with GitHub's secret is emptied",
		begin:    func(p *pilot) { p.write("secrets/github", "") },
		fix:      func(p *pilot) { p.write("secrets/github", githubSecret) },
		within:   failureNamedWithin,
		kind:     "secret-unusable",
		severity: apitype.Critical,
		says:     []string{"github", "secrets/github"},
	},
	{
		name:     "GitHub signs with another secret",
		nodes:    3,
		begin:    inWorld(func(w *world) { w.githubSecret = "a-new-secret" }),
		within:   failureNamedWithin,
		kind:     "channel-rejecting",
		severity: apitype.Critical,
		says:     []string{"github", "wrong signature"},
	},
	{
		name: "a new schema rejects every event",
		fix:  restoreOrders,
		begin: func(p *pilot) {
			p.declareOrders(`data.cents > 1000`, `"on_invalid":"reject","schema":{"required":["currency"]},`)
		},
		within:   failureNamedWithin,
		kind:     "channel-rejecting",
		severity: apitype.Critical,
		says:     []string{"orders", "invalid event", "shop at"},
	},
	{
		name:     "the producer names a wrong channel",
		begin:    inWorld(func(w *world) { w.shopPath = "/v1/channels/ordres/events" }),
		within:   failureNamedWithin,
		kind:     "channel-unknown",
		severity: apitype.Critical,
		says:     []string{"ordres", "shop at"},
	},
	{
		name:     "the producer gives all events the same id",
		begin:    inWorld(func(w *world) { w.shopReusesID = true }),
		fix:      replayOrdersWithForce,
		within:   failureNamedWithin,
		kind:     "channel-rejecting",
		severity: apitype.Critical,
		says:     []string{"orders", "id of an earlier event", "shop at"},
	},
	{
		name: "the producer does not trust the certificate",
		begin: func(p *pilot) {
			p.acceptTLS()
			time.Sleep(time.Minute)
			p.change(func(w *world) { w.shopDistrustsTLS, w.githubIsDown = true, true })
		},
		within:   failureNamedWithin,
		kind:     "channel-rejecting",
		severity: apitype.Critical,
		says:     []string{"TLS handshake", "127.0.0.1"},
	},
	{
		name: "a new schema makes every event poison",
		begin: func(p *pilot) {
			p.declareOrders(`data.cents > 1000`, `"on_invalid":"poison","schema":{"required":["currency"]},`)
		},
		fix: func(p *pilot) {
			restoreOrders(p)
			replayOrdersWithForce(p)
		},
		within:   failureNamedWithin,
		kind:     "poison",
		severity: apitype.Critical,
		says:     []string{"orders/billing", "invalid"},
	},
	{
		name:     "the workers no longer get through",
		begin:    inWorld(func(w *world) { w.workerIsDown = true }),
		within:   otherNamedWithin,
		kind:     "emitter-behind",
		severity: apitype.Critical,
		says:     []string{"orders/fulfil", "No worker", "access key"},
	},
	{
		name: "the producer has died",
		begin: func(p *pilot) {
			p.declareOrders(`data.cents > 1000`, `"silent_after":"2m",`)
			p.change(func(w *world) { w.shopIsDown = true })
		},
		within:   otherNamedWithin,
		kind:     "channel-silent",
		severity: apitype.Critical,
		says:     []string{"orders has had no event for 2 minutes"},
	},
	{
		name:     "the bucket for backups is away",
		tune:     func(c *config.Config) { c.Backup.S3.Bucket = "backups" },
		begin:    func(p *pilot) { p.backupBucket.inject(hanging) },
		fix:      func(p *pilot) { p.backupBucket.inject(nil) },
		within:   failureNamedWithin,
		kind:     "backup-behind",
		severity: apitype.Warning,
		says:     []string{"bucket", "behind"},
	},
}

// replayOrdersWithForce sends the poison of the channel orders, including its kept conflicts.
func replayOrdersWithForce(p *pilot) {
	time.Sleep(10 * time.Second) // until the last requests have become poison at each emitter
	for _, emitter := range []string{"billing", "large", "fulfil"} {
		p.must("POST /v1/jobs", `{"channel":"orders","emitter":"`+emitter+`","kind":"dead_letters","force":true,"reason":"it is fixed"}`)
	}
}

func describeFindings(all []apitype.Finding) (text string) {
	for _, f := range all {
		text += fmt.Sprintf("%s %s: %s. %s %s %s\n", f.Severity, f.Kind, f.Title, f.Cause, f.Consequence, f.Remedy)
	}
	return text
}

func (tr trouble) isNamedBy(f apitype.Finding) bool {
	text := describeFindings([]apitype.Finding{f})
	lacks := func(part string) bool { return !strings.Contains(text, part) }
	return f.Kind == tr.kind && f.Severity == tr.severity && !slices.ContainsFunc(tr.says, lacks)
}

// awaitStatus asks for the status every ten seconds until it is as wanted.
func (p *pilot) awaitStatus(within time.Duration, what string, wanted func(apitype.Status) bool) apitype.Status {
	p.t.Helper()
	for began := time.Now(); ; time.Sleep(10 * time.Second) {
		s := p.status()
		if wanted(s) {
			p.t.Logf("%s after %s\n%s", what, time.Since(began).Round(time.Second), describeFindings(s.Findings))
			return s
		}
		require.Less(p.t, time.Since(began), within-9*time.Second, "not %s:\n%s", what, describeFindings(s.Findings))
	}
}

// suffer begins the troubles at once, requires their findings, fixes them, and requires a clear status.
func (p *pilot) suffer(within time.Duration, all ...trouble) {
	for _, tr := range all {
		tr.begin(p)
	}
	s := p.awaitStatus(within, "named", func(s apitype.Status) bool {
		return !slices.ContainsFunc(all, func(tr trouble) bool { return !slices.ContainsFunc(s.Findings, tr.isNamedBy) })
	})
	metrics := p.must("GET /metrics", "")
	for _, tr := range all {
		require.Regexp(p.t, `(?m)^penstock_finding\{.*kind="`+tr.kind+`".*severity="`+tr.severity+`".*\} 1$`, metrics)
		if tr.severity == apitype.Critical {
			require.NotRegexp(p.t, "ready|balances|well", s.Headline+s.Summary)
		}
	}
	for _, f := range s.Findings {
		if i := slices.IndexFunc(s.Emitters, func(e apitype.Emitter) bool { return e.Channel == f.Channel && e.Name == f.Emitter }); i >= 0 && f.Severity == apitype.Critical {
			require.NotEqual(p.t, apitype.EmitterOK, s.Emitters[i].State, f.Title)
		}
	}

	p.change(func(w *world) { *w = world{} })
	for _, tr := range all {
		if tr.fix != nil {
			tr.fix(p)
		}
	}
	p.awaitStatus(clearWithin, "clear", func(s apitype.Status) bool { return len(s.Findings) == 0 })
}

func TestStatusNamesEachIncidentAndIsClearSoonAfterIt(t *testing.T) {
	systems.Only(t)
	if systems.Race() { // it would take five minutes; its short form looks for races
		systems.RunsWith(t, "test-systems")
	}
	sufferEach(t, troubles...)
}

// This is the short form of the test above, with one incident at an emitter and one at a channel.
func TestStatusNamesAnOutageAndARevokedToken(t *testing.T) {
	sufferEach(t, destinationOutage, revokedToken)
}

// sufferEach plays each of the troubles in a pilot of its own.
func sufferEach(t *testing.T, all ...trouble) {
	t.Parallel()
	for _, tr := range all {
		t.Run(tr.name, func(t *testing.T) {
			t.Parallel()
			withPilot(t, max(tr.nodes, 1), tr.tune, func(_ *testing.T, p *pilot) { p.suffer(tr.within, tr) })
		})
	}
}

func TestStatusNamesThreeIncidentsAtOnce(t *testing.T) {
	systems.Only(t)
	t.Parallel()
	withPilot(t, 1, fullLog.tune, func(_ *testing.T, p *pilot) { p.suffer(otherNamedWithin, fullLog, deadWorker, slowDestination) })
}

func TestStatusHasNoFindingForEventsThatAreNotDue(t *testing.T) {
	systems.Only(t)
	t.Parallel()
	withPilot(t, 1, nil, func(t *testing.T, p *pilot) {
		p.change(func(w *world) { w.shopIsDown, w.githubIsDown = true, true })
		p.must("PUT /v1/channels/later", `{"semantics":"at-least-once","order":"none","emitters":[
			{"name":"fixed","kind":"webhook","delay":"24h","webhook":{"url":"http://127.0.0.1:8080/"}},
			{"name":"timed","kind":"webhook","deliver_at":"data.at","webhook":{"url":"http://127.0.0.1:8080/"}},
			{"name":"tomorrow","kind":"queue","delay":"24h"}]}`)

		for end := time.Now().Add(otherNamedWithin); time.Now().Before(end); time.Sleep(10 * time.Second) {
			p.must("POST /v1/channels/later/events", dueIn(24*time.Hour))
			require.Empty(t, describeFindings(p.status().Findings))
		}

		for _, e := range p.status().Emitters {
			if e.Channel == "later" {
				require.Equal(t, e.Ledger.Accepted, e.Delayed, e.Name)
			}
		}
	})
}

// The long form takes six virtual hours. The short one has the same bursts, outages and restarts in 90 minutes.
func TestStatusRaisesNoFalseAlarmInOrdinaryHours(t *testing.T) {
	systems.Only(t)
	systems.OnlyInAll(t)
	t.Parallel()
	hour := 15 * time.Minute
	if systems.Full() {
		hour = time.Hour
	}
	withPilot(t, 3, nil, func(t *testing.T, p *pilot) {
		var requests atomic.Int64
		p.change(func(w *world) {
			w.billing = func(w http.ResponseWriter, _ *http.Request) {
				if requests.Add(1)%50 == 0 {
					http.Error(w, "try again", http.StatusServiceUnavailable)
				}
			}
			w.shopSends = func(order int64) string { return fmt.Sprintf(`{"cents":%d}`, order%1000) }
		})
		p.declareOrders(`data.cents == 7`, "")

		ctx, cancel := context.WithCancel(t.Context())
		var actors sync.WaitGroup
		defer actors.Wait()
		defer cancel()
		actors.Go(func() { p.runBursts(ctx, hour*5/6) })
		actors.Go(func() { p.runForger(ctx, hour) })
		actors.Go(func() {
			loop.Sleep(ctx, 2*hour)
			p.change(func(w *world) { w.shopIsDown, w.githubIsDown = true, true })
			loop.Sleep(ctx, hour)
			p.change(func(w *world) { w.shopIsDown, w.githubIsDown = false, false })
			if loop.Sleep(ctx, hour) {
				p.restartInTurn()
			}
		})

		warnedSince := map[string]time.Time{}
		for end := time.Now().Add(6 * hour); time.Now().Before(end); time.Sleep(5 * time.Second) {
			stillWarned := map[string]time.Time{}
			for _, f := range p.status().Findings {
				text := describeFindings([]apitype.Finding{f})
				require.Equal(t, apitype.Warning, f.Severity, text)
				subject := f.Kind + f.Channel + f.Emitter + f.Node
				since, ok := warnedSince[subject]
				if !ok {
					since = time.Now()
					t.Logf("%s before the end: %s", time.Until(end).Round(time.Second), text)
				}
				stillWarned[subject] = since
				require.LessOrEqual(t, time.Since(since), 5*time.Minute, text)
			}
			warnedSince = stillWarned
		}
	})
}

// runBursts sends 5,000 orders at once, at each interval.
func (p *pilot) runBursts(ctx context.Context, interval time.Duration) {
	for range loop.Ticks(ctx, interval) {
		if !p.now().shopIsDown {
			p.sendOrders(ctx, 5000)
		}
	}
}

// runForger sends wrong tokens and signatures: without a pause across the start of the quiet hour, and again from within it.
func (p *pilot) runForger(ctx context.Context, hour time.Duration) {
	for _, span := range []struct{ pause, lasts time.Duration }{{hour * 5 / 3, hour / 2}, {hour / 3, hour}} {
		loop.Sleep(ctx, span.pause)
		for end := time.Now().Add(span.lasts); time.Now().Before(end) && loop.Sleep(ctx, 2*time.Second); {
			p.sendWebhook(ctx, "a-guess")
			p.call(ctx, "POST /v1/channels/orders/events", "a-guess-that-is-long-enough-for-a-token", "{}")
		}
	}
}

// restartInTurn takes half a minute for each node.
func (p *pilot) restartInTurn() {
	for i, n := range p.nodes {
		n.stop()
		time.Sleep(30 * time.Second)
		p.startNode(i)
		p.awaitReady(i)
		time.Sleep(10 * time.Second)
	}
}
