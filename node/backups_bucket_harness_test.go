package node

import (
	"bytes"
	"context"
	"errors"
	"io"
	"log/slog"
	"maps"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"penstock/client/apitype"
	"penstock/internal/spec"
	"penstock/node/config"
	"penstock/node/storage"
	"penstock/node/storage/backup"
	"penstock/node/storage/backup/chain"
	"penstock/wal/bucket"
)

// memoryBucket is a bucket.Store in memory, whose requests take no time.
type memoryBucket struct {
	mu      sync.Mutex
	objects map[string][]byte
	puts    int
	// fault, if set, is called before each request, which fails with its error.
	fault func(ctx context.Context, method string) error
	// sizes is for the nodes that back up to this bucket.
	sizes chain.Sizes
}

// newMemoryBucket gets even the backup of an empty cluster in several parts, and a burst of events in several uploads.
func newMemoryBucket() *memoryBucket {
	return &memoryBucket{
		objects: map[string][]byte{},
		sizes:   chain.Sizes{PartBytes: 1 << 10, LogBytes: 16 << 10},
	}
}

// newUncutBucket gets each upload as one object, for the tests that count uploads by their objects or requests.
func newUncutBucket() *memoryBucket { return &memoryBucket{objects: map[string][]byte{}} }

func hanging(ctx context.Context, _ string) error {
	<-ctx.Done()
	return ctx.Err()
}

func (b *memoryBucket) inject(fault func(context.Context, string) error) {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.fault = fault
}

func (b *memoryBucket) request(ctx context.Context, method string, effect func() error) error {
	b.mu.Lock()
	fault := b.fault
	b.mu.Unlock()
	if fault != nil {
		if err := fault(ctx, method); err != nil {
			return err
		}
	}
	b.mu.Lock()
	defer b.mu.Unlock()
	return effect()
}

func (b *memoryBucket) Put(ctx context.Context, key string, data []byte, ifVersion string) (string, error) {
	return string(data), b.request(ctx, "PUT", func() error {
		if ifVersion != bucket.Any && string(b.objects[key]) != ifVersion { // the content serves as the version
			return bucket.ErrCondition
		}
		b.objects[key] = slices.Clone(data)
		b.puts++
		return nil
	})
}

func (b *memoryBucket) Get(ctx context.Context, key string, _ func()) (data []byte, version string, err error) {
	err = b.request(ctx, "GET", func() error {
		if data = slices.Clone(b.objects[key]); data == nil {
			return bucket.ErrNotFound
		}
		return nil
	})
	return data, string(data), err
}

func (b *memoryBucket) Delete(ctx context.Context, key string) error {
	return b.request(ctx, "DELETE", func() error {
		delete(b.objects, key)
		return nil
	})
}

func (b *memoryBucket) List(ctx context.Context, prefix, _ string) (listed []bucket.Listed, next string, err error) {
	err = b.request(ctx, "LIST", func() error {
		for key, data := range b.objects {
			if strings.HasPrefix(key, prefix) {
				listed = append(listed, bucket.Listed{Key: key, Bytes: int64(len(data))})
			}
		}
		return nil
	})
	return listed, "", err
}

// clone shares the bytes of the objects.
func (b *memoryBucket) clone() *memoryBucket {
	b.mu.Lock()
	defer b.mu.Unlock()
	return &memoryBucket{objects: maps.Clone(b.objects), puts: b.puts}
}

// keys returns the keys that contain part, sorted.
func (b *memoryBucket) keys(part string) []string {
	return slices.DeleteFunc(slices.Sorted(maps.Keys(b.clone().objects)), func(key string) bool { return !strings.Contains(key, part) })
}

// contains reports whether any object has the text.
func (b *memoryBucket) contains(text string) bool {
	return slices.ContainsFunc(slices.Collect(maps.Values(b.clone().objects)), func(data []byte) bool { return bytes.Contains(data, []byte(text)) })
}

// summary is that of the only cluster in the bucket.
func (b *memoryBucket) summary(t *testing.T) chain.Summary {
	catalogs, err := chain.List(t.Context(), b.clone(), "")
	require.NoError(t, err)
	require.Len(t, catalogs, 1)
	return catalogs[0].Summary()
}

// fetch returns the backup of a moment, after it has passed all the checks of a restore.
func (b *memoryBucket) fetch(ctx context.Context, request chain.Request) (backup.Summary, []byte, error) {
	fetched, err := chain.Fetch(ctx, b, request)
	if err != nil {
		return backup.Summary{}, nil, err
	}
	stream := fetched.Open(ctx)
	data, err := io.ReadAll(stream)
	if err = errors.Join(err, stream.Close()); err != nil {
		return backup.Summary{}, nil, err
	}
	summary, err := backup.Verify(bytes.NewReader(data))
	return summary, data, err
}

func withBackupBucket(cfg config.Config) config.Config {
	cfg.Backup.S3.Bucket = "backups"
	cfg.Backup.LogEvery = spec.Duration(time.Second)
	return cfg
}

// runOnBuckets starts a node, and does not wait for it. log is nil unless the node has its log in a bucket.
func runOnBuckets(t *testing.T, cfg config.Config, backups *memoryBucket, log bucket.Store) exposed {
	ctx, cancel := context.WithCancel(context.Background())
	r := &running{t: t, cfg: cfg, stop: cancel, done: make(chan error, 1)}
	opts := quiet(t)
	opts.Stdout = &r.stdout
	opts.Logger = slog.New(slog.NewTextHandler(&r.log, nil))
	opts.Host.BackupBucket = backups
	opts.Host.Bucket = log
	opts.Sizes.Backup = backups.sizes
	opts.GossipKeys = [][]byte{make([]byte, 32)}
	n, err := open(t.Context(), cfg, opts.withDefaults(cfg))
	require.NoError(t, err)
	go func() {
		r.done <- n.serve(ctx, nil)
		close(r.done)
	}()
	e := exposed{r, n}
	t.Cleanup(e.end)
	return e
}

// restartOn starts a node with the settings as they are, and waits until it is ready.
func restartOn(t *testing.T, cfg config.Config, backups *memoryBucket) exposed {
	e := runOnBuckets(t, cfg, backups, nil)
	e.until(func() bool { return e.node.ready() == nil })
	return e
}

// startBackedUp starts a node with the channel "orders", and waits for its first backup.
func startBackedUp(t *testing.T, cfg config.Config, backups *memoryBucket) exposed {
	e := runOnBuckets(t, withBackupBucket(cfg), backups, nil)
	e.until(func() bool { return e.node.ready() == nil })
	e.putChannel("orders")
	e.untilSaved()
	return e
}

// runThreeOnBucket starts three empty nodes, and does not wait for them. change adjusts the settings of the node with a number.
func runThreeOnBucket(t *testing.T, backups *memoryBucket, change func(int, *config.Config)) (nodes []exposed) {
	configs := []config.Config{single(t), single(t), single(t)}
	for i, cfg := range configs {
		cfg = withBackupBucket(cfg)
		cfg.Node.ID = "n" + string(rune('1'+i))
		cfg.WAL.Storage = config.StorageClustered
		cfg.Cluster.Seeds = []string{configs[0].Node.Gossip, configs[1].Node.Gossip, configs[2].Node.Gossip}
		change(i, &cfg)
		nodes = append(nodes, runOnBuckets(t, cfg, backups, nil))
	}
	return nodes
}

// startThreeBackedUp is runThreeOnBucket, and then waits for a backup with the channel "orders".
func startThreeBackedUp(t *testing.T, backups *memoryBucket, change func(int, *config.Config)) []exposed {
	nodes := runThreeOnBucket(t, backups, change)
	for _, e := range nodes {
		e.until(func() bool { return e.node.ready() == nil })
	}
	nodes[0].putChannel("orders")
	nodes[0].lead()
	nodes[0].untilSaved()
	return nodes
}

func (e exposed) lead() {
	e.until(func() bool {
		if !e.node.cluster.IsLeader() {
			e.request("POST", "/v1/cluster/transfer", "application/json", strings.NewReader(`{"to":"`+e.cfg.Node.ID+`"}`))
		}
		return e.node.cluster.IsLeader()
	})
}

// untilSaved waits until all events are delivered, and the node says that the bucket has everything.
func (e exposed) untilSaved() {
	e.t.Helper()
	require.Eventually(e.t, func() bool {
		state, overview := e.node.continuousBackup(), e.node.machine.Overview()
		return overview.Pending == 0 && state.Saved.Index >= overview.Index && state.UnsavedSince.IsZero()
	}, 5*time.Minute, 100*time.Millisecond)
}

// sendSaved sends events in so many uploads.
func (e exposed) sendSaved(uploads int, payload string) {
	for range uploads {
		e.post("/v1/channels/orders/events", `"`+payload+`"`+"\n")
		e.untilSaved()
	}
}

func (e exposed) unsavedSeconds() float64 {
	families, err := e.node.registry.Gather()
	require.NoError(e.t, err)
	for _, family := range families {
		if family.GetName() == "penstock_backup_unsaved_seconds" {
			return family.GetMetric()[0].GetGauge().GetValue()
		}
	}
	require.FailNow(e.t, "no such metric")
	return 0
}

// backupFinding returns the zero value if there is no finding of the kind.
func (e exposed) backupFinding(kind string) apitype.Finding {
	for _, f := range ask[apitype.Status](e.running, "GET /v1/status", "").Findings {
		if f.Kind == kind {
			return f
		}
	}
	return apitype.Finding{}
}

func restoreOnto(t *testing.T, cfg config.Config, log bucket.Store, data []byte) {
	host := quiet(t).Host
	host.Bucket = log
	_, err := storage.Restore(cfg, host, bytes.NewReader(data), backup.RestoreOptions{}, slog.New(slog.DiscardHandler), quiet(t).Fatal)
	require.NoError(t, err)
}
