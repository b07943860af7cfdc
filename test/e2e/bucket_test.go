package e2e

import (
	"errors"
	"fmt"
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"penstock/client"
	"penstock/client/apitype"
	"penstock/internal/testkit/destination"
	"penstock/internal/testkit/launch"
	"penstock/internal/testkit/systems"
	"penstock/internal/testkit/testbucket"
	"penstock/internal/testkit/testcluster"
	"penstock/internal/testkit/wait"
	"penstock/internal/tool/load"
)

func startVersity(t *testing.T) *testbucket.Server {
	return testbucket.Versity(t, "../../bin/versitygw", launch.FreeAddr(t))
}

// onBucket returns the options for one node with its log in the server's bucket.
func onBucket(s *testbucket.Server, env ...string) options {
	return options{
		Size:   1,
		Single: true,
		Env: slices.Concat(testbucket.Env, []string{
			"PENSTOCK_WAL_STORAGE=s3", "PENSTOCK_WAL_S3_BUCKET=" + testbucket.Name, "PENSTOCK_WAL_S3_ENDPOINT=" + s.URL, "PENSTOCK_WAL_S3_FLUSH=10ms",
		}, env),
	}
}

func (p *process) startAsStandby() *process {
	p.Start()
	wait.For(p.g.t, p.ID+" is a standby", func() error {
		if err := p.Client().Ready(p.g.t.Context()); err == nil || !strings.Contains(err.Error(), "the active node is") {
			return fmt.Errorf("readiness: %v", err)
		}
		return nil
	})
	return p
}

func (p *process) loseDisks() {
	require.NoError(p.g.t, errors.Join(os.RemoveAll(p.DataDir), os.RemoveAll(p.DeadLetterDir)))
}

// collectBucket takes a snapshot, and waits until the active node has replaced log objects with it.
func (p *process) collectBucket() {
	collections := func() int { return strings.Count(testcluster.Tail(p.Log, 1<<30), "bucket collected") }
	before := collections()
	status, response := p.post("/v1/cluster/snapshot", "", nil)
	require.Equal(p.g.t, 200, status, response)
	require.Eventually(p.g.t, func() bool { return collections() > before }, time.Minute, 50*time.Millisecond)
}

// holdsAll checks the events of "orders" on this node alone.
func (p *process) holdsAll(acked map[string]bool) {
	checkStored(p.g.t, &group{t: p.g.t, cluster: p.g.cluster, nodes: []*process{p}}, "orders", acked)
}

func (p *process) putOrders(emitters ...string) {
	_, err := p.Client().PutChannel(p.g.t.Context(), "orders", channelSpec("orders", `"retention":{"keep":"1h"}`, emitters...), client.PutOptions{})
	require.NoError(p.g.t, err)
}

func TestBucketPassesToTheStandbyAfterACleanStop(t *testing.T) {
	t.Parallel()
	g := startGroup(t, onBucket(testbucket.InMemory(t)))
	a, b := g.nodes[0], g.add("n2").startAsStandby()
	for _, dir := range []string{"out", filepath.Join(a.DataDir, "out")} {
		_, err := a.Client().PutChannel(t.Context(), "files", channelSpec("files", "", fileEmitter("files", dir, "")), client.PutOptions{})
		require.ErrorContains(t, err, "only a cache")
	}
	a.putOrders(fileEmitter("files", t.TempDir(), ""))
	status, response := b.post("/v1/channels/orders/events", batchType, batch("x", 0, 1))
	require.Equal(t, 503, status)
	require.Contains(t, response, `"committed":"no"`)
	_, err := newClient(t, b.HTTP, a.HTTP).Send(t.Context(), "orders", batch("x", 0, 1), batchType, client.SendOptions{})
	require.NoError(t, err, "the client goes on to the active node")
	g.awaitOutput(`\nn1 +active +ready.*\nn2 +standby +ready`, "status")

	w := startWriters(t, "orders", g.addresses(), 4, 10)
	defer w.halt()
	for range 2 { // the second time on a used directory
		w.waitAcks(200)
		began := time.Now()
		require.Zero(t, a.Terminate())
		b.WaitReady()
		t.Logf("hand-over in %s", time.Since(began))
		require.NotContains(t, testcluster.Tail(a.Log, 1<<20), "not released")
		a, b = b, a.startAsStandby()
	}
	a.holdsAll(w.halt())
	require.NotContains(t, testcluster.Tail(a.Log, 1<<20), "unusable")
	require.Zero(t, b.Terminate(), "a standby stops cleanly")
}

func TestBucketKeepsTheWholeJobWhenAllDisksAreLost(t *testing.T) {
	systems.Only(t)
	t.Parallel()
	t.Run("versitygw", func(t *testing.T) { loseAllDisks(t, startVersity(t)) })
	t.Run("SeaweedFS", func(t *testing.T) {
		systems.OnlyInAll(t)
		loseAllDisks(t, testbucket.SeaweedFS(t, "../../bin/servers/seaweedfs/bin/weed"))
	})
}

func loseAllDisks(t *testing.T, store *testbucket.Server) {
	b := buryIn(t, onBucket(store), 5)
	p := b.nodes[0]
	records := recordsOf(t, p)
	b.receiver.Script("it", destination.Step{Status: 200})
	sendByID(t, b.c, "orders", batch("e", 0, 100))
	p.collectBucket()
	sendByID(t, b.c, "orders", batch("e", 100, 100))
	p.Kill()
	p.loseDisks()

	p = b.add("other")
	p.Start()
	p.WaitReady()
	again, err := p.Client().Send(t.Context(), "orders", batch("e", 0, 210), batchType, client.SendOptions{})
	require.NoError(t, err)
	require.EqualValues(t, 200, again.Duplicates)
	wait.For(t, "rebuilt dead-letter files and archived audit records", func() error {
		if len(recordsOf(t, p)) < 5 || p.metric(`penstock_bucket_requests_total{kind="audit",method="put"}`) == 0 {
			return errors.New("not yet")
		}
		return nil
	})
	require.Equal(t, records, recordsOf(t, p))
	runPenstock(t, 0, "", "--addr", p.HTTP, "dlq", "replay", "--reason", "test", "--id", strings.Join(b.ids, ","))
	ledger := waitDelivered(t, p.Client(), "orders")
	require.EqualValues(t, 215, ledger.Accepted)
	require.EqualValues(t, 215, ledger.Emitters[0].Delivered)
	arrived := map[string]bool{}
	for _, r := range b.receiver.Received("it") {
		arrived[r.ID] = true
	}
	require.Len(t, arrived, 215)
	status, response := p.post("/v1/cluster/members", "application/json", []byte(`{"id":"n9"}`))
	require.Equal(t, 409, status, response)
}

func TestBucketFencesAPausedActiveNodeWhichReturnsAsStandby(t *testing.T) {
	systems.Only(t)
	t.Parallel()
	g := startGroup(t, onBucket(startVersity(t)))
	a, b := g.nodes[0], g.add("n2").startAsStandby()
	a.putOrders(fileEmitter("files", t.TempDir(), ""))
	w := startWriters(t, "orders", g.addresses(), 8, 10)
	defer w.halt()
	w.waitAcks(500)
	waitOwned(t, a.Client(), "orders")
	a.Signal(syscall.SIGSTOP)
	began := time.Now()
	b.WaitReady()
	t.Logf("take-over in %s", time.Since(began))
	sendByID(t, b.Client(), "orders", batch("b", 0, 10))
	late := make(chan error)
	go func() {
		_, err := a.Client().Send(t.Context(), "orders", batch("late", 0, 1), batchType, client.SendOptions{})
		late <- err
	}()
	b.collectBucket()
	a.Signal(syscall.SIGCONT)
	require.Equal(t, 16, a.WaitExit())
	require.Error(t, <-late)

	a.startAsStandby()
	w.waitAcks(500)
	b.Kill()
	a.WaitReady()
	a.holdsAll(w.halt())
	ledger := waitDelivered(t, a.Client(), "orders")
	require.EqualValues(t, 3, ledger.Emitters[0].Epoch, "each active node delivers in an epoch of its own")
}

func bucketAway(w http.ResponseWriter, _ *http.Request, _ http.Handler) { w.WriteHeader(503) }

func TestBucketOutageIsNotTreatedAsADiskFailure(t *testing.T) {
	systems.Only(t)
	t.Parallel()
	server, r := testbucket.InMemory(t), startReceiver(t)
	p := startGroup(t, onBucket(server)).nodes[0]
	p.putOrders(webhookEmitter("hook", r.url(), ""))
	send := func(first int) int {
		status, _ := p.post("/v1/channels/orders/events?timeout=3s", batchType, batch("w", first, 1))
		return status
	}
	waitOwned(t, p.Client(), "orders")

	server.Inject(bucketAway)
	status, _ := p.do("GET", "/v1/channels/orders/offsets", "", nil)
	require.Equal(t, 503, status, "a read needs the bucket even if nothing waits for it")
	wait.For(t, "an idle active node loses its lease", func() error {
		if _, response := p.do("GET", "/v1/cluster", "", nil); !strings.Contains(response, `"lease":false`) {
			return errors.New(response)
		}
		return nil
	})
	require.ErrorContains(t, p.Client().Ready(t.Context()), "bucket")
	server.Inject(nil)
	p.WaitReady()

	server.Inject(bucketAway)
	require.Equal(t, 504, send(0))
	require.Equal(t, 503, send(1))
	time.Sleep(9 * time.Second) // in all, longer than a disk may hang
	require.Zero(t, r.count(), "nothing is delivered before it is in the bucket")
	server.Inject(nil)
	p.WaitReady()
	require.Equal(t, 200, send(2))
	require.EqualValues(t, 2, waitDelivered(t, p.Client(), "orders").Accepted)

	// An entry that reached only the local log must not come back.
	server.Inject(bucketAway)
	require.Equal(t, 504, send(3))
	p.Signal(syscall.SIGINT)
	require.Equal(t, 14, p.Terminate())
	server.Inject(nil)
	p.Start()
	p.WaitReady()
	require.EqualValues(t, 2, waitDelivered(t, p.Client(), "orders").Accepted)
}

func TestBucketReplacesADamagedCacheButNeverAnOnlyCopy(t *testing.T) {
	systems.Only(t)
	t.Parallel()
	server := testbucket.InMemory(t)
	g := startGroup(t, onBucket(server))
	p := g.nodes[0]
	p.putOrders()
	sendByID(t, p.Client(), "orders", batch("w", 0, 10))

	// The bucket holds the log, so the node can replace any damaged local file.
	for _, pattern := range []string{"wal/wal-*", "wal/mark", "fsm.db", "stable.db", "identity"} {
		require.Zero(t, p.Terminate())
		files, _ := filepath.Glob(filepath.Join(p.DataDir, pattern))
		require.NotEmpty(t, files, pattern)
		require.NoError(t, os.WriteFile(files[0], []byte(strings.Repeat("damage", 2000)), 0o600))
		p.Start()
		p.WaitReady()
		require.Len(t, tailAll(t, p, "orders"), 10, pattern)
	}

	// With these settings the local log may be the only copy, so the node refuses to start.
	require.Zero(t, p.Terminate())
	for want, opts := range map[string]options{
		"not under this prefix": onBucket(server, "PENSTOCK_WAL_S3_PREFIX=typo"),
		"belongs to cluster":    onBucket(server, "PENSTOCK_CLUSTER_NAME=other"),
		"needs wal.storage: s3": {},
	} {
		g.cluster.Env = opts.Env
		p.Start()
		require.Equal(t, exitForeign, p.WaitExit())
		require.Contains(t, testcluster.Tail(p.Log, 500), want)
	}
}

func TestBucketIsFilledFromABackupAndBackedUpAgain(t *testing.T) {
	systems.Only(t)
	t.Parallel()
	g := startGroup(t, options{Size: 1, Single: true})
	p := g.nodes[0]
	p.putOrders()
	sendByID(t, p.Client(), "orders", batch("w", 0, 10))

	server := testbucket.InMemory(t)
	for i, opts := range []options{onBucket(server), onBucket(server, "PENSTOCK_WAL_S3_PREFIX=second"), {}} {
		backup, _ := runPenstock(t, 0, "", "backup", "--to", "-", "--addr", p.HTTP)
		require.Zero(t, p.Terminate())

		g.cluster.Env = opts.Env
		p.Start()
		require.Equal(t, exitForeign, p.WaitExit(), "the directory belongs to another log")

		restore := func() string {
			p.loseDisks()
			cmd := command("restore", "--no-pause", "--from", "-", "--config", p.Config)
			cmd.Stdin, cmd.Env = strings.NewReader(backup), opts.Env
			out, _ := cmd.CombinedOutput()
			return string(out)
		}
		require.Contains(t, restore(), "restored as")
		if i == 0 {
			require.Contains(t, restore(), "already has a log")
			p.loseDisks()
		}

		p.Start()
		p.WaitReady()
		sendByID(t, p.Client(), "orders", batch("w", 0, 11+i))
		require.Len(t, tailAll(t, p, "orders"), 11+i)
	}
}

func TestBucketHoldsABacklogAndShrinksAfterItsDelivery(t *testing.T) {
	systems.Only(t)
	t.Parallel()
	g := startGroup(t, onBucket(testbucket.InMemory(t), "PENSTOCK_WAL_SCRUB=1s"))
	p := g.nodes[0]
	spec := channelSpec("orders", `"retention":{"keep":"1s"}`, fileEmitter("files", t.TempDir(), ""))
	_, err := p.Client().PutChannel(t.Context(), "orders", spec, client.PutOptions{})
	require.NoError(t, err)
	g.run(0, "", "emitter", "pause", "orders/files", "--reason", "backlog")
	loadOrders(t, p, load.Config{Events: 300, Size: 100_000, Duration: time.Minute, Batch: 5, Connections: 2})
	p.collectBucket()
	require.Greater(t, p.metric("penstock_bucket_stored_bytes"), 20e6)

	// Damage under the running active node costs a restart, and no event.
	segments, _ := filepath.Glob(filepath.Join(p.DataDir, "wal", "wal-*"))
	f, err := os.OpenFile(segments[1], os.O_WRONLY, 0)
	require.NoError(t, err)
	_, err = f.WriteAt([]byte("damage"), 200_000)
	require.NoError(t, errors.Join(err, f.Close()))
	require.Equal(t, 1, p.WaitExit())
	p.Start()
	p.WaitReady()

	g.run(0, "", "emitter", "resume", "orders/files", "--reason", "backlog")
	require.EqualValues(t, 300, waitDelivered(t, p.Client(), "orders").Emitters[0].Delivered)
	sent := 0
	wait.For(t, "a small bucket", func() error {
		sent++
		sendByID(t, p.Client(), "orders", batch("w", sent, 1))
		p.collectBucket()
		if stored := p.metric("penstock_bucket_stored_bytes"); stored > 1e6 {
			return fmt.Errorf("%.0f bytes", stored)
		}
		return nil
	})
	require.Zero(t, p.Terminate())
	p.loseDisks()
	p.Start()
	p.WaitReady()
	require.EqualValues(t, 300+sent, waitDelivered(t, p.Client(), "orders").Accepted)
}

func TestBucketStandbyShowsActiveNodeAndMetricsOnlyToViewers(t *testing.T) {
	systems.Only(t)
	t.Parallel()
	g, keys := startGuarded(t, onBucket(testbucket.InMemory(t)), oneOfEach)
	keys.write("n2")
	p := g.add("n2").startAsStandby()
	require.EqualValues(t, 1, p.metric("penstock_bucket_epoch"))
	g.cluster.Token = ""
	for path, want := range map[string]int{"/healthz": 200, "/readyz": 503, "/v1/cluster": 503, "/metrics": 401} {
		status, response := p.do("GET", path, "", nil)
		require.Equal(t, want, status, path)
		require.NotContains(t, response, g.nodes[0].HTTP)
	}
}

func TestBucketPassesPluginsAndOffsetsToTheStandbyOverTLS(t *testing.T) {
	systems.Only(t)
	t.Parallel()
	server, table, pki := startVersity(t), startTable(t, "numbers"), newPKI(t)
	endpoint, ca := server.ServeTLS(t)
	self, err := os.Executable()
	require.NoError(t, err)
	opts := table.with(onBucket(server, "PENSTOCK_WAL_S3_ENDPOINT="+endpoint, "AWS_CA_BUNDLE="+ca))
	opts.Env = append(opts.Env, "PENSTOCK_PLUGINS_EXECUTABLES=counter="+self+",test="+self)
	opts.Settings, opts.TLS = opts.Settings+tlsSection(pki, "require"), trusting(t, pki.Cert("ca"))
	c, journal := counting{startGroup(t, opts), t.TempDir()}, filepath.Join(t.TempDir(), "journal")
	a, b := c.nodes[0], c.add("n2").startAsStandby()
	sink := fmt.Sprintf(`{"name":"out","kind":"plugin","plugin":{"name":"test","config":{"journal":%q}}}`, journal)
	_, err = a.Client().PutChannel(t.Context(), "numbers", channelSpec("numbers", `"retention":{"keep":"1h"},`+counterSource(c.upstream), sink), client.PutOptions{})
	require.NoError(t, err)
	before := c.flowing()
	a.Kill()
	b.WaitReady()
	require.Greater(t, c.flowing().Epoch, before.Epoch)

	c.run(0, "", "source", "pause", "numbers/in", "--ca", pki.Cert("ca"))
	require.Zero(t, c.await("the pause", func(s apitype.Source) bool { return s.State == "paused" }).Duplicates)
	all := tailAll(t, b, "numbers")
	waitDelivered(t, b.Client(), "numbers")
	delivered := strings.Fields(testcluster.Tail(journal, 1<<30))
	for i, e := range all {
		require.Equal(t, strconv.Itoa(101+i), e.id)
		poison := strings.HasSuffix(e.id, "0")
		require.Equal(t, !poison, slices.Contains(delivered, e.id), e.id)
	}
	table.await(100 + len(all))
}

// The test follows "If the head is lost" in docs/reference/bucket.md.
func TestBucketWithoutItsHeadIsReplacedFromTheActiveNodesDirectory(t *testing.T) {
	systems.Only(t)
	t.Parallel()
	server := testbucket.InMemory(t)
	g := startGroup(t, onBucket(server))
	first, p := g.nodes[0], g.add("n2").startAsStandby()
	first.putOrders(fileEmitter("files", t.TempDir(), ""))
	w := startWriters(t, "orders", g.addresses(), 2, 5)
	defer w.halt()
	w.waitAcks(100)
	require.Zero(t, first.Terminate())
	p.WaitReady()
	w.waitAcks(100)

	remove, err := http.NewRequest(http.MethodDelete, server.URL+"/"+testbucket.Name+"/penstock/head", nil)
	require.NoError(t, err)
	status, response := roundTrip(t, remove)
	require.Equal(t, http.StatusNoContent, status, response)
	require.Contains(t, []int{3, 16}, p.WaitExit())
	acked := w.halt()
	p.Start() // as a supervisor would; this must leave the local log alone
	require.Equal(t, exitDamage, p.WaitExit())
	require.Contains(t, testcluster.Tail(p.Log, 500), "keep all data directories")

	require.NoError(t, os.Remove(filepath.Join(p.DataDir, "bucket-cache")))
	g.cluster.Env = []string{"PENSTOCK_NODE_ID=active", "PENSTOCK_DEAD_LETTER_DIRECTORY=" + t.TempDir()}
	p.Start()
	p.WaitReady()
	backup, _ := runPenstock(t, 0, "", "backup", "--to", "-", "--addr", p.HTTP)
	require.Zero(t, p.Terminate())

	p.loseDisks()
	g.cluster.Env = onBucket(server, "PENSTOCK_WAL_S3_PREFIX=second").Env
	restore := command("restore", "--from", "-", "--config", p.Config)
	restore.Stdin, restore.Env = strings.NewReader(backup), g.cluster.Env
	out, err := restore.CombinedOutput()
	require.NoError(t, err, string(out))
	p.loseDisks()
	p.Start()
	p.WaitReady()
	p.holdsAll(acked)
}
