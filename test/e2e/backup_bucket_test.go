package e2e

import (
	"bytes"
	"encoding/json"
	"fmt"
	"maps"
	"math"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"penstock/client/apitype"
	"penstock/internal/testkit/systems"
	"penstock/internal/testkit/testbucket"
	"penstock/internal/testkit/wait"
	"penstock/internal/tool/load"
)

const agePrograms = "../../bin/servers/age/usr/bin/"

// backupTo returns the settings of a continuous backup to the server's bucket.
func backupTo(s *testbucket.Server, more string) string {
	return fmt.Sprintf("backup: {s3: {bucket: %s, endpoint: %q}, %s}\n", testbucket.Name, s.URL, more)
}

// runOnBucket runs a command that needs the credentials of the bucket.
func runOnBucket(t *testing.T, args ...string) string {
	t.Helper()
	var errs bytes.Buffer
	cmd := command(args...)
	cmd.Env = append(os.Environ(), testbucket.Env...)
	cmd.Stderr = &errs
	out, err := cmd.Output()
	require.NoError(t, err, "%v: %s", args, &errs)
	return string(out)
}

// waitSaved waits until the bucket has all that was acknowledged before the call, as the nodes report it.
func waitSaved(t *testing.T, g *group) {
	var index uint64
	wait.For(t, "the bucket has the log", func() error {
		var cluster apitype.Cluster
		var status apitype.Status
		leader := g.leader()
		for path, into := range map[string]any{"/v1/cluster": &cluster, "/v1/status": &status} {
			_, body := leader.do(http.MethodGet, path, "", nil)
			if err := json.Unmarshal([]byte(body), into); err != nil {
				return err
			}
		}
		if index == 0 {
			index = cluster.StateHash.Index
		}
		if c := status.Backup.Continuous; index == 0 || c == nil || c.SavedIndex < index {
			return fmt.Errorf("want index %d, have %+v", index, c)
		}
		return nil
	})
}

func TestBucketBackupSurvivesKillsOfLeaderAndStoreAndTheLossOfAllDisks(t *testing.T) {
	systems.Only(t)
	t.Parallel()
	t.Run("versitygw", func(t *testing.T) { restoreAfterKills(t, startVersity(t)) })
	t.Run("SeaweedFS", func(t *testing.T) {
		systems.OnlyInAll(t)
		restoreAfterKills(t, testbucket.SeaweedFS(t, "../../bin/servers/seaweedfs/bin/weed"))
	})
}

// The test requires the events that status has called saved. It only reports how old the oldest lost event was, because
// that depends on the machine. A test in virtual time requires the interval.
func restoreAfterKills(t *testing.T, store *testbucket.Server) {
	key := filepath.Join(t.TempDir(), "key.txt")
	require.NoError(t, exec.Command(agePrograms+"age-keygen", "-o", key).Run())
	public, err := exec.Command(agePrograms+"age-keygen", "-y", key).Output()
	require.NoError(t, err)
	var objects sync.Map // by path
	store.Inject(func(w http.ResponseWriter, r *http.Request, server http.Handler) {
		if r.Method == http.MethodPut {
			objects.Store(r.URL.Path, testbucket.BodyOf(r))
		}
		server.ServeHTTP(w, r)
	})
	opts := options{SegmentBytes: "1MiB", Env: testbucket.Env, Settings: backupTo(store, fmt.Sprintf("log_every: 1s, encrypt_to: [%s]", bytes.TrimSpace(public)))}
	old := startGroup(t, opts)
	old.leader().putOrders(fileEmitter("files", "out", ""))
	w := startWriters(t, "orders", old.addresses(), 2, 5)
	defer w.halt()
	ackedAt := noteAcks(t, w)

	w.waitAcks(100)
	waitSaved(t, old)
	leader := old.leader()
	leader.Kill()
	w.waitAcks(100)
	leader.Start()
	store.Kill()
	w.waitAcks(100)
	leader.WaitReady()
	leader = old.leader()
	leader.Kill() // while it has entries that the bucket lacks
	w.waitAcks(100)
	leader.Start()
	store.Restart()
	leader.WaitReady()
	waitSaved(t, old)
	w.waitAcks(100)
	w.mu.Lock()
	saved := maps.Clone(w.mu.acked)
	w.mu.Unlock()
	waitSaved(t, old)
	old.awaitOutput(`Backup: losing all disks now would lose .* of changes`, "status")
	end := time.Now()
	for _, p := range old.nodes {
		p.Kill()
	}
	acked := w.halt()
	for _, p := range old.nodes {
		p.loseDisks()
	}

	opts.Size = 1
	opts.Single = true
	fresh := newGroup(t, opts).nodes[0]
	list := runOnBucket(t, "backup", "list", "--config", fresh.Config)
	require.Equal(t, 1, strings.Count(list, "span:"), list)
	verified := runOnBucket(t, "backup", "verify", "--identity", key, "--config", fresh.Config)
	restored := runOnBucket(t, "restore", "--from-bucket", "--identity", key, "--config", fresh.Config)
	stateHash := regexp.MustCompile(`state hash: +(\w+)`)
	require.Equal(t, stateHash.FindStringSubmatch(restored)[1], stateHash.FindStringSubmatch(verified)[1])

	fresh.Start()
	fresh.WaitReady()
	for _, e := range tailAll(t, fresh, "orders") {
		delete(saved, e.id)
		delete(acked, e.id)
	}
	require.Empty(t, saved)
	oldest := time.Duration(0)
	for id := range acked {
		if at, ok := ackedAt.Load(id); ok {
			oldest = max(oldest, end.Sub(at.(time.Time)))
		}
	}
	t.Logf("%d of %d acknowledged events are lost, the oldest from %s before the end; restored after %s",
		len(acked), w.count(), oldest.Round(time.Millisecond), time.Since(end).Round(time.Millisecond))

	uploaded := map[string][]byte{}
	objects.Range(func(path, data any) bool {
		require.NotContains(t, string(data.([]byte)), "orders")
		uploaded[path.(string)] = data.([]byte)
		return true
	})
	backups := decryptFullBackups(t, uploaded, key)
	require.NotEmpty(t, backups)
	for _, backup := range backups {
		runOnBackup(t, backup, "backup", "verify", "-")
	}
}

// partOfFullBackup matches the path of such an object. Its groups are the upload's name, and "part" or "last".
var partOfFullBackup = regexp.MustCompile(`^(.*/full/.*)-\d+-\d+-\w{16}-\w{26}-\w{26}\.(part|last)\.age$`)

// decryptFullBackups returns the finished ones among the objects. It runs age on each part, and joins the results.
func decryptFullBackups(t *testing.T, objects map[string][]byte, key string) (backups []string) {
	joined := map[string]string{}
	for _, path := range slices.Sorted(maps.Keys(objects)) {
		match := partOfFullBackup.FindStringSubmatch(path)
		if match == nil {
			continue
		}
		decrypt := exec.Command(agePrograms+"age", "--decrypt", "--identity", key)
		decrypt.Stdin = bytes.NewReader(objects[path])
		plain, err := decrypt.Output()
		require.NoError(t, err)
		joined[match[1]] += string(plain)
		if match[2] == "last" {
			backups = append(backups, joined[match[1]])
		}
	}
	return backups
}

// noteAcks records the time of each acknowledgement by id, up to 50 ms late.
func noteAcks(t *testing.T, w *writers) *sync.Map {
	var times sync.Map
	go func() {
		for t.Context().Err() == nil {
			w.mu.Lock()
			ids := slices.Collect(maps.Keys(w.mu.acked))
			w.mu.Unlock()
			now := time.Now()
			for _, id := range ids {
				times.LoadOrStore(id, now)
			}
			select {
			case <-time.After(50 * time.Millisecond):
			case <-w.stop:
				return
			}
		}
	}()
	return &times
}

// It prints what a continuous backup costs (make bench-backup). Both clusters run at the same time, so that they meet
// the same noise.
func TestBackupMeasureCost(t *testing.T) {
	systems.OnlyInAll(t)
	var requests, uploaded atomic.Int64
	store := testbucket.InMemory(t)
	store.Inject(func(w http.ResponseWriter, r *http.Request, server http.Handler) {
		requests.Add(1)
		uploaded.Add(max(r.ContentLength, 0))
		server.ServeHTTP(w, r)
	})

	const anyKey = "age1ql3z7hjy54pw3hyww5ayyfg7zqgvc7w3j2elw8zmrj2kg5sfn9aqmcac8p"
	groups := []*group{
		startGroup(t, options{SegmentBytes: "64MiB", SnapshotBytes: "64MiB"}),
		startGroup(t, options{SegmentBytes: "64MiB", SnapshotBytes: "64MiB", Env: testbucket.Env, Settings: backupTo(store, "encrypt_to: ["+anyKey+"]")}),
	}
	for _, g := range groups {
		g.leader().putOrders(fileEmitter("files", "out", ""))
	}
	waitSaved(t, groups[1])

	cpu := func(g *group) (seconds float64) {
		for _, p := range g.nodes {
			seconds += p.metric("process_cpu_seconds_total")
		}
		return seconds
	}

	period := time.Duration(scale(t, 60, 10)) * time.Second
	for _, cfg := range []load.Config{{Rate: 100, Batch: 1}, {Rate: 10_000, Batch: 100}} {
		cfg.Events = math.MaxInt32
		cfg.Duration = period
		cfg.Connections = 16

		requests.Store(0)
		uploaded.Store(0)

		var micros, events [2]float64
		var loads sync.WaitGroup
		for i, g := range groups {
			loads.Go(func() {
				before := cpu(g)
				events[i] = float64(loadOrders(t, g.leader(), cfg).Accepted)
				micros[i] = (cpu(g) - before) * 1e6 / events[i]
			})
		}
		loads.Wait()
		waitSaved(t, groups[1])

		t.Logf("%v events/s of 256 bytes in requests of %d, for %s: CPU of three nodes for each event %.1f µs without and %.1f µs with the backup; "+
			"%.0f events, %d requests, %.0f bytes for each event", cfg.Rate, cfg.Batch, period, micros[0], micros[1],
			events[1], requests.Load(), float64(uploaded.Load())/events[1])
		require.NotZero(t, uploaded.Load())
	}
}
