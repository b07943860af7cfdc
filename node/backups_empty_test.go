package node

import (
	"context"
	"os"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"penstock/client/apitype"
	"penstock/internal/testkit/bubble"
	"penstock/node/config"
	"penstock/node/storage/backup/chain"
	"penstock/wal/bucket"
)

// requireWaiting requires that the node tells producers to retry, and tells the operator why.
func requireWaiting(t *testing.T, r *running, reason string) {
	t.Helper()
	code, body := r.request("POST", "/v1/channels/orders/events", "application/x-ndjson", strings.NewReader("1\n"))
	require.Equal(t, 503, code, body)

	code, body = r.request("GET", "/readyz", "", nil)
	require.Equal(t, 503, code, body)
	require.Contains(t, body, reason)
}

// bucketOfALostCluster has the backup of a cluster with the default name.
func bucketOfALostCluster(t *testing.T) *memoryBucket {
	store := newMemoryBucket()
	startBackedUp(t, single(t), store).end()
	return store
}

func TestEmptyNodeWaitsBesideItsBackupUntilThatIsMovedAway(t *testing.T) {
	t.Parallel()
	for _, storage := range []string{config.StorageDisk, config.StorageS3} {
		bubble.Run(t, storage, func(t *testing.T) {
			store, log := bucketOfALostCluster(t), newMemoryBucket()
			cfg := withBackupBucket(single(t))
			cfg.WAL.Storage = storage
			if storage == config.StorageS3 {
				cfg.WAL.S3.Bucket = "log"
			}

			run := func() *running {
				ctx, stop := context.WithCancel(context.Background())
				t.Cleanup(stop)
				r := &running{t: t, cfg: cfg, stop: stop, done: make(chan error, 1)}
				opts := quiet(t)
				opts.Host.BackupBucket = store
				opts.Host.Bucket = log
				go func() { r.done <- Run(ctx, cfg, opts) }()

				time.Sleep(30 * time.Second)
				requireWaiting(t, r, "penstock restore --from-bucket")
				return r
			}

			// A restart changes nothing.
			r := run()
			r.stop()
			require.NoError(t, r.wait())
			r = run()

			for _, key := range store.keys("") {
				require.NoError(t, store.Delete(t.Context(), key))
			}
			time.Sleep(30 * time.Second)
			code, body := r.request("GET", "/readyz", "", nil)
			require.Equal(t, 200, code, body)

			r.stop()
			require.NoError(t, r.wait())
		})
	}
}

func TestEmptyNodesWaitBesideTheirBackupAndJoinTheRestoredNode(t *testing.T) {
	t.Parallel()
	bubble.Test(t, func(t *testing.T) {
		store := bucketOfALostCluster(t)
		nodes := runThreeOnBucket(t, store, func(int, *config.Config) {})
		time.Sleep(30 * time.Second)
		for _, e := range nodes {
			requireWaiting(t, e.running, "penstock restore --from-bucket")
		}

		_, data, err := store.fetch(t.Context(), chain.Request{})
		require.NoError(t, err, "the bucket still has only one cluster")
		nodes[0].end()
		require.NoError(t, os.RemoveAll(nodes[0].cfg.Node.DataDir))
		restoreOnto(t, nodes[0].cfg, nil, data)
		restored := restartOn(t, nodes[0].cfg, store)
		ask[apitype.Channel](restored.running, "GET /v1/channels/orders", "")

		for _, e := range nodes[1:] {
			e.until(func() bool { return e.node.cluster.Status().ClusterID == restored.node.cluster.Status().ClusterID })
		}
		restored.untilSaved()
	})
}

func TestEmptyNodeWaitsOnlyForABackupThatMayHaveItsClustersName(t *testing.T) {
	t.Parallel()
	bubble.Test(t, func(t *testing.T) {
		store := bucketOfALostCluster(t)
		unnamed := store.clone()
		otherCluster := func() config.Config {
			cfg := withBackupBucket(single(t))
			cfg.Cluster.Name = "other"
			return cfg
		}
		startBackedUp(t, otherCluster(), store)

		// Version 0.3.0 wrote no names.
		for _, key := range unnamed.keys("/name/") {
			require.NoError(t, unnamed.Delete(t.Context(), key))
		}
		e := runOnBuckets(t, otherCluster(), unnamed, nil)
		time.Sleep(30 * time.Second)
		requireWaiting(t, e.running, "another backup.s3.prefix")
	})
}

func TestEmptyNodeWaitsUntilItCanListTheBucket(t *testing.T) {
	t.Parallel()
	for name, fault := range map[string]func(context.Context, string) error{
		"hanging":   hanging,
		"rejecting": func(context.Context, string) error { return bucket.ErrRejected },
	} {
		bubble.Run(t, name, func(t *testing.T) {
			store := newMemoryBucket()
			store.inject(fault)
			e := runOnBuckets(t, withBackupBucket(single(t)), store, nil)
			time.Sleep(30 * time.Second)
			requireWaiting(t, e.running, "backup")

			store.inject(nil)
			time.Sleep(time.Minute) // a request that hangs has to time out
			e.until(func() bool { return e.node.ready() == nil })
			e.putChannel("orders")
			e.untilSaved()
		})
	}
}
