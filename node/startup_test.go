package node

import (
	"context"
	"crypto/rand"
	"encoding/base64"
	"log/slog"
	"os"
	"path/filepath"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"penstock/cluster/datadir"
	"penstock/internal/testkit/bubble"
	"penstock/internal/testkit/systems"
	"penstock/internal/vfs"
	"penstock/internal/vfs/errfs"
	"penstock/node/config"
)

// withBacklog returns a running node with that many MiB pending for a paused emitter.
func withBacklog(t *testing.T, cfg config.Config, mib int) *running {
	r := start(t, cfg)
	r.putPausedChannel()
	data := make([]byte, 48<<10)
	for range 16 * mib {
		rand.Read(data)
		code, body := r.request("POST", "/v1/channels/orders/events", "text/plain", strings.NewReader(base64.StdEncoding.EncodeToString(data)))
		require.Equal(t, 200, code, body)
		time.Sleep(10 * time.Millisecond)
	}
	return r
}

// runOn is like runNode, and calls before ahead of each operation on a file.
func runOn(t *testing.T, cfg config.Config, before errfs.Injector) *running {
	ctx, cancel := context.WithCancel(context.Background())
	r := &running{t: t, cfg: cfg, stop: cancel, ready: make(chan Info, 1), done: make(chan error, 1)}
	opts := quiet(t)
	opts.Host.FS = errfs.Wrap(vfs.OS, before)
	opts.Logger = slog.New(slog.NewTextHandler(&r.log, nil))
	opts.Ready = func(i Info) { r.ready <- i }
	go func() { r.done <- Run(ctx, cfg, opts) }()
	return r
}

// copyOf copies the directory of an idle node, as kill -9 would leave it.
func copyOf(t *testing.T, cfg config.Config) config.Config {
	time.Sleep(time.Second)
	running := cfg.Node.DataDir
	cfg.Node.DataDir = t.TempDir()
	require.NoError(t, os.CopyFS(cfg.Node.DataDir, os.DirFS(running)))
	return cfg
}

func bytesUntilReady(t *testing.T, killed config.Config) int64 {
	var read atomic.Int64
	r := runOn(t, killed, func(op errfs.Op) error {
		if !op.Kind.Mutates() {
			read.Add(int64(op.Size))
		}
		return nil
	}).awaitReady()
	untilReady := read.Load()
	r.stop()
	require.NoError(t, r.wait())
	require.Contains(t, r.log.String(), "unclean=true")
	t.Logf("read %d bytes", untilReady)
	return untilReady
}

func TestAStartReadsNoMoreOfALongLogThanOfAShortOne(t *testing.T) {
	systems.Only(t)
	bubble.Test(t, func(t *testing.T) {
		readWith := func(mib int) int64 {
			cfg := single(t)
			cfg.WAL.SegmentBytes = 4 << 20
			cfg.Cluster.SnapshotBytes = 2 << 20
			r := withBacklog(t, cfg, mib)
			killed := copyOf(t, cfg)
			r.stop()
			require.NoError(t, r.wait())
			return bytesUntilReady(t, killed)
		}

		require.LessOrEqual(t, readWith(64), 2*readWith(4))
	})
}

func TestAStartingNodeIsAliveButNotReadyAndLogsItsProgress(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		diskResponds := make(chan struct{})
		r := runOn(t, stoppedWithEvents(t), func(op errfs.Op) error {
			if filepath.Base(op.Path) == checkpointName {
				<-diskResponds
			}
			return nil
		})

		time.Sleep(progressInterval + time.Second)
		code, _ := r.request("GET", "/healthz", "", nil)
		require.Equal(t, 200, code)

		code, body := r.request("GET", "/readyz", "", nil)
		require.Equal(t, 503, code)
		require.Contains(t, body, "opening its log and state")

		code, body = r.request("POST", "/v1/channels/orders/events", "application/json", strings.NewReader("1"))
		require.Equal(t, 503, code, body)

		code, page := r.request("GET", "/console/", "", nil)
		close(diskResponds)
		require.Equal(t, 503, code)
		require.Contains(t, page, "<h1>This node is starting</h1>", "it is no standby")

		r.awaitReady()
		r.stop()
		require.NoError(t, r.wait())
		require.Contains(t, r.log.String(), "node still starting")
	})
}

// stoppedWithABadBit returns the configuration of a stopped node whose second segment, which has an index, is damaged.
func stoppedWithABadBit(t *testing.T, cfg config.Config) config.Config {
	r := withBacklog(t, cfg, 6)
	r.stop()
	require.NoError(t, r.wait())
	require.FileExists(t, filepath.Join(cfg.Node.DataDir, logDir, "index-00000000000000000002.idx"))
	overwrite(t, filepath.Join(cfg.Node.DataDir, logDir, "wal-00000000000000000002.seg"), 20_000, []byte("damage"))
	return cfg
}

func TestABurstIsCheckpointedWithoutWaitingForASnapshot(t *testing.T) {
	systems.Only(t)
	bubble.Test(t, func(t *testing.T) {
		cfg := single(t)
		r := withBacklog(t, cfg, 40) // in less than the 30 s between routine checkpoints
		killed := copyOf(t, cfg)
		r.stop()
		require.NoError(t, r.wait())
		require.Less(t, bytesUntilReady(t, killed), int64(24<<20))
	})
}

func TestDamageInAnOldSegmentIsFoundSoonAfterTheStart(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		cfg := single(t)
		cfg.Cluster.SnapshotBytes = 1 << 20
		r := start(t, stoppedWithABadBit(t, cfg))
		require.Zero(t, r.metric("penstock_wal_scrub_damages_total"))
		time.Sleep(2 * time.Minute)
		require.NotZero(t, r.metric("penstock_wal_scrub_damages_total"))
		r.stop()
		require.NoError(t, r.wait())
		err := runNode(t, cfg).wait()
		require.Equal(t, datadir.ExitDamage, ExitCode(err), "the next start knows of it: %v", err)
	})
}
