package node

import (
	"bytes"
	"context"
	"crypto/rand"
	"fmt"
	"io"
	"log/slog"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/hashicorp/raft"
	"github.com/stretchr/testify/require"

	"penstock/event"
	"penstock/fsm"
	"penstock/fsm/checkpoint"
	"penstock/fsm/command"
	"penstock/internal/certs"
	"penstock/internal/delivery"
	"penstock/internal/testkit/bubble"
	"penstock/internal/testkit/frozen"
	"penstock/node/config"
	"penstock/node/storage"
	"penstock/node/storage/backup"
	"penstock/node/storage/backup/archive"
	"penstock/wal"
)

// exposed is a running node with its parts open to the test.
type exposed struct {
	*running
	node *Node
}

func startExposed(t *testing.T, cfg config.Config) exposed {
	ctx, cancel := context.WithCancel(context.Background())
	r := &running{t: t, cfg: cfg, stop: cancel, done: make(chan error, 1)}
	opts := quiet(t)
	opts.Stdout = &r.stdout
	n, err := open(t.Context(), cfg, opts.withDefaults(cfg))
	require.NoError(t, err)
	go func() {
		r.done <- n.serve(ctx, nil)
		close(r.done)
	}()
	e := exposed{r, n}
	t.Cleanup(e.end)
	e.until(func() bool { return n.ready() == nil })
	return e
}

func (e exposed) end() {
	e.stop()
	require.NoError(e.t, e.wait())
}

func (e exposed) until(holds func() bool) {
	e.t.Helper()
	require.Eventually(e.t, holds, time.Minute, 10*time.Millisecond)
}

func (e exposed) post(path, body string) string {
	e.t.Helper()
	code, response := e.request("POST", path, "application/x-ndjson", strings.NewReader(body))
	require.Equal(e.t, 200, code, response)
	return response
}

// churn writes about two segments of events, and then does everything that lets the log delete them.
func (e exposed) churn() {
	for range 8 {
		noise := make([]byte, 256<<10)
		rand.Read(noise)
		e.post("/v1/channels/orders/events", fmt.Sprintf("\"%x\"\n", noise))
	}
	e.until(func() bool { return e.node.machine.Overview().Pending == 0 })
	e.releaseLog()
}

func (e exposed) releaseLog() {
	for range 2 {
		for range e.cfg.Cluster.TrailingEntries {
			_, err := e.node.cluster.Propose(e.t.Context(), command.Encode(command.Yield{Index: e.node.machine.Floor()}))
			require.NoError(e.t, err)
		}
		require.NoError(e.t, e.node.cluster.TakeSnapshot())
	}
}

// hashAt computes the state hash at index from the log alone.
func (e exposed) hashAt(index uint64) string {
	store, err := checkpoint.Open(filepath.Join(e.t.TempDir(), "fsm.db"), checkpoint.Config{})
	require.NoError(e.t, err)
	defer store.Close()
	m, err := fsm.Open(store, fsm.Config{})
	require.NoError(e.t, err)
	for i := uint64(1); i <= index; i++ {
		var entry raft.Log
		require.NoError(e.t, e.node.wal.GetLog(i, &entry))
		if entry.Type == raft.LogCommand {
			_, err := m.Apply(i, entry.Term, entry.Data)
			require.NoError(e.t, err)
		}
	}
	return m.Overview().Hash
}

func restoreFrom(cfg config.Config, data string, opts backup.RestoreOptions) (storage.RestoreReport, error) {
	return storage.Restore(cfg, storage.Host{}, strings.NewReader(data), opts, slog.New(slog.DiscardHandler), ExitProcess(slog.Default(), nil))
}

const backupFixturePath = "storage/backup/testdata/format/orders.backup"

// backupFixture has the channel "orders" with the running emitter "out". Three events wait for a fourth, or for the end
// of their batch's linger time.
func backupFixture(t *testing.T) string {
	b, err := os.ReadFile(backupFixturePath)
	require.NoError(t, err)
	return string(b)
}

func TestBackupFixtureHasThreePendingEvents(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		if frozen.Missing(t, backupFixturePath) {
			e := startExposed(t, single(t))
			code, body := e.request("PUT", "/v1/channels/orders", "application/json", strings.NewReader(`{"semantics":"at-least-once",
				"order":"none","emitters":[{"name":"out","kind":"stdout","batch":{"events":4,"linger":"1m"}}]}`))
			require.Equal(t, http.StatusCreated, code, body)
			e.post("/v1/channels/orders/events", "\"one\"\n\"two\"\n\"three\"\n")
			require.NoError(t, os.WriteFile(backupFixturePath, []byte(e.post("/v1/cluster/backup", "")), 0o644))
		}

		summary, err := backup.Verify(strings.NewReader(backupFixture(t)))
		require.NoError(t, err)
		require.Equal(t, &backup.Contents{Channels: 1, Emitters: 1, Pending: 3}, summary.Contents)
	})
}

func TestRestoredStateEqualsTheLogAtTheIndexOfTheBackup(t *testing.T) {
	t.Parallel()
	bubble.Test(t, func(t *testing.T) {
		old := startExposed(t, single(t))
		old.putChannel("orders")
		load, stop := context.WithCancel(t.Context())
		stopped := make(chan struct{})
		go func() {
			defer close(stopped)
			for load.Err() == nil {
				old.post("/v1/channels/orders/events", "1\n2\n3\n")
			}
		}()
		old.until(func() bool { return old.node.cluster.Applied() > 30 })
		acknowledged, _ := old.node.machine.Applied()
		data := old.post("/v1/cluster/backup", "")
		stop()
		<-stopped

		cfg := single(t)
		cfg.Node.ID, cfg.Cluster.Name = "other", "rehearsal"
		report, err := restoreFrom(cfg, data, backup.RestoreOptions{})
		require.NoError(t, err)
		require.GreaterOrEqual(t, report.Index, acknowledged)
		require.Equal(t, old.hashAt(report.Index), report.StateHash)

		fresh := startExposed(t, cfg)
		require.Equal(t, report.NewClusterID, fresh.node.cluster.Status().ClusterID)
		require.NotEqual(t, old.node.cluster.Status().ClusterID, report.NewClusterID)
		batchID := func(e exposed, index uint64) string {
			return e.node.machine.BatchID(delivery.EmitterRef{}, event.Position{Index: index}, event.Position{Index: index})
		}
		require.Equal(t, batchID(old, report.Index), batchID(fresh, report.Index))
		require.NotEqual(t, batchID(old, report.Index+9), batchID(fresh, report.Index+9))
	})
}

func TestRestoreHoldsTheClusterBeforeTheNodeStarts(t *testing.T) {
	t.Parallel()
	bubble.Test(t, func(t *testing.T) {
		for _, noPause := range []bool{false, true} {
			cfg := single(t)
			_, err := restoreFrom(cfg, backupFixture(t), backup.RestoreOptions{NoPause: noPause, Actor: "ada"})
			require.NoError(t, err)
			s, err := storage.OpenOffline(cfg, nil)
			require.NoError(t, err)
			require.Equal(t, !noPause, s.Machine.Held())
			require.EqualValues(t, 3, s.Machine.Overview().Pending)
			require.Equal(t, "ada", s.Machine.Audit(fsm.AuditQuery{Action: "cluster.restore", Limit: 1})[0].Actor)
			require.NoError(t, s.CloseOffline())

			fresh := startExposed(t, cfg)
			if !noPause {
				fresh.post("/v1/cluster/resume", "")
			}
			fresh.post("/v1/channels/orders/events", `"four"`+"\n")
			fresh.until(func() bool { return fresh.node.machine.Overview().Pending <= 1 }) // "four" may start a batch
			fresh.end()
			for _, payload := range []string{`"one"`, `"two"`, `"three"`} {
				require.Contains(t, fresh.stdout.String(), payload)
			}
		}
	})
}

// A node that joins the restored cluster would act on the old cluster's configurations.
func TestRestoredLogHoldsOnlyTheNewConfiguration(t *testing.T) {
	t.Parallel()
	bubble.Test(t, func(t *testing.T) {
		first, second := single(t), single(t)
		second.Node.ID = "second"
		second.TLS.Raft, second.TLS.Gossip, second.WAL.Storage = certs.Require, certs.Require, config.StorageClustered
		_, err := restoreFrom(first, backupFixture(t), backup.RestoreOptions{}) // puts a configuration above the floor
		require.NoError(t, err)
		_, err = restoreFrom(second, startExposed(t, first).post("/v1/cluster/backup", ""), backup.RestoreOptions{})
		require.NoError(t, err)

		s, err := storage.OpenOffline(second, nil)
		require.NoError(t, err)
		defer s.CloseOffline()
		var members []raft.Server
		for i := s.WAL.Stats().First; i <= s.WAL.Stats().Last; i++ {
			var e raft.Log
			require.NoError(t, s.WAL.GetLog(i, &e))
			if e.Type == raft.LogConfiguration {
				members = append(members, raft.DecodeConfiguration(e.Data).Servers...)
			}
		}
		require.Len(t, members, 1)
		require.Contains(t, members[0].ID, "second@", "with required TLS, the voter id is random")
	})
}

func TestFailedRestoreBlocksTheNodeUntilItIsRetried(t *testing.T) {
	t.Parallel()
	bubble.Test(t, func(t *testing.T) {
		cfg, data := single(t), backupFixture(t)
		_, err := restoreFrom(cfg, data[:len(data)-1], backup.RestoreOptions{})
		require.ErrorIs(t, err, archive.ErrDamaged)
		_, err = open(t.Context(), cfg, quiet(t).withDefaults(cfg))
		require.ErrorContains(t, err, "did not finish")
		_, err = storage.Recover(cfg, storage.RecoverOptions{Do: true})
		require.ErrorContains(t, err, "did not finish")

		_, err = restoreFrom(cfg, data, backup.RestoreOptions{})
		require.NoError(t, err)
		_, err = restoreFrom(cfg, data, backup.RestoreOptions{})
		require.ErrorContains(t, err, "is not empty")
		require.EqualValues(t, 3, startExposed(t, cfg).node.machine.Overview().Pending)
	})
}

func TestSlowBackupHoldsTheLogOnlyWhileItRuns(t *testing.T) {
	t.Parallel()
	bubble.Test(t, func(t *testing.T) {
		e := startExposed(t, single(t))
		e.putChannel("orders")
		e.post("/v1/channels/orders/events", "1\n")
		var out bytes.Buffer
		slow := func(_ context.Context, _ archive.Header, write func(io.Writer) error) error {
			e.churn()
			code, _ := e.request("POST", "/v1/cluster/backup", "", http.NoBody)
			require.Equal(t, 503, code, "one backup at a time")
			return write(&out)
		}
		require.NoError(t, e.node.backups.Take(t.Context(), backup.Requested, slow))
		s, err := backup.Verify(&out)
		require.NoError(t, err)
		e.releaseLog()
		require.Greater(t, e.node.wal.Stats().First, s.Index)

		request, cancel := context.WithCancel(t.Context())
		stalled := func(context.Context, archive.Header, func(io.Writer) error) error {
			cancel()
			return os.ErrDeadlineExceeded
		}
		require.ErrorIs(t, e.node.backups.Take(request, backup.Requested, stalled), os.ErrDeadlineExceeded)

		later, err := restoreFrom(single(t), e.post("/v1/cluster/backup", ""), backup.RestoreOptions{})
		require.NoError(t, err)
		require.Greater(t, later.Base, s.Index, "deleted events are left out")
	})
}

func TestHungBackupIsAbortedAndReleasesTheLog(t *testing.T) {
	t.Parallel()
	bubble.Test(t, func(t *testing.T) {
		for reason, limit := range map[string]func(*backup.Source){
			"backup.timeout": func(s *backup.Source) { s.Timeout = 2 * time.Second },
			"almost full": func(s *backup.Source) {
				s.LogStats = func() wal.Stats { return wal.Stats{MaxBytes: 800, RetainedBytes: 700} }
			},
		} {
			e := startExposed(t, single(t))
			e.putChannel("orders")
			limit(e.node.backups)

			hung := func(ctx context.Context, h archive.Header, write func(io.Writer) error) error {
				e.churn()
				e.until(func() bool { return ctx.Err() != nil })
				e.until(func() bool {
					e.releaseLog()
					return e.node.wal.Stats().First > h.Index
				})
				return write(io.Discard)
			}

			require.ErrorContains(t, e.node.backups.Take(t.Context(), backup.Requested, hung), reason)
		}
	})
}

func TestStopAbortsADownload(t *testing.T) {
	t.Parallel()
	bubble.Test(t, func(t *testing.T) {
		cfg := single(t)
		cfg.Backup.BytesPerSecond = 1
		e := startExposed(t, cfg)
		e.putChannel("orders")
		noise := make([]byte, 400<<10)
		rand.Read(noise)
		e.post("/v1/channels/orders/events", fmt.Sprintf("\"%x\"\n", noise))

		resp, err := bubble.Client(t).Post("http://"+cfg.Node.HTTP+"/v1/cluster/backup", "", http.NoBody)
		require.NoError(t, err)
		defer resp.Body.Close()

		e.end()
		_, err = io.Copy(io.Discard, resp.Body)
		require.Error(t, err)
	})
}
