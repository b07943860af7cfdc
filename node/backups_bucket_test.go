package node

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"log/slog"
	"math"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"penstock/client/apitype"
	"penstock/cluster/datadir"
	"penstock/fsm"
	"penstock/internal/spec"
	"penstock/internal/testkit/agekey"
	"penstock/internal/testkit/bubble"
	"penstock/internal/testkit/systems"
	"penstock/internal/vfs"
	"penstock/internal/vfs/errfs"
	"penstock/node/config"
	"penstock/node/storage"
	"penstock/node/storage/backup"
	"penstock/node/storage/backup/archive"
	"penstock/node/storage/backup/chain"
	"penstock/node/storage/backup/encryption"
	"penstock/wal/bucket"
)

func encrypting(t *testing.T, cfg config.Config) (config.Config, encryption.Identities) {
	key := agekey.New(t)
	identities, err := encryption.LoadIdentities(key.File)
	require.NoError(t, err)
	cfg.Backup.EncryptTo = []string{key.Public}
	return cfg, identities
}

func TestBucketBackupGivesTheStateOfEveryMoment(t *testing.T) {
	t.Parallel()
	bubble.Test(t, func(t *testing.T) {
		store := newMemoryBucket()
		e := startBackedUp(t, single(t), store)
		e.sendSaved(3, "one")
		code, body := e.request("DELETE", "/v1/channels/orders?reason=mistake", "", strings.NewReader(""))
		require.Less(t, code, 300, body)
		e.untilSaved()

		span := store.summary(t).Spans[0]
		for index := span.From.Index; index <= span.To.Index; index++ {
			got, _, err := store.fetch(t.Context(), chain.Request{BeforeIndex: index + 1})
			require.NoError(t, err)
			require.Equal(t, e.hashAt(index), got.StateHash, "at %d", index)
		}
		newest, _, err := store.fetch(t.Context(), chain.Request{})
		require.NoError(t, err)
		require.Zero(t, newest.Contents.Channels)

		deletion := e.node.machine.Audit(fsm.AuditQuery{Action: "channel.delete", Limit: 1})[0]
		before, _, err := store.fetch(t.Context(), chain.Request{Before: time.Unix(0, deletion.At)})
		require.NoError(t, err)
		require.Equal(t, 1, before.Contents.Channels, "the time of an audit record gives the state before the action")

		_, _, err = store.fetch(t.Context(), chain.Request{Before: span.From.Time.Add(-time.Hour)})
		require.ErrorContains(t, err, fmt.Sprintf("from %s to %s", span.From, span.To))
	})
}

func TestBucketBackupIsEncryptedAndIdleClustersUploadNothing(t *testing.T) {
	t.Parallel()
	bubble.Test(t, func(t *testing.T) {
		for _, encrypted := range []bool{false, true} {
			store, cfg := newMemoryBucket(), single(t)
			cfg.Backup.Every = spec.Duration(20 * time.Second)
			cfg.Backup.Keep = 2
			cfg.Backup.Warn = true
			if encrypted {
				cfg, _ = encrypting(t, cfg)
			}
			e := startBackedUp(t, cfg, store)
			e.sendSaved(1, "MARKED")
			require.Equal(t, !encrypted, store.contains("MARKED"))
			time.Sleep(2 * time.Minute)
			for key, data := range store.clone().objects {
				if strings.Contains(key, "/name/") {
					require.Empty(t, data)
					continue
				}
				require.Equal(t, encrypted, bytes.HasPrefix(data, []byte("age-encryption.org/v1\n")))
			}
			if _, _, err := store.fetch(t.Context(), chain.Request{}); encrypted {
				require.ErrorIs(t, err, encryption.ErrNoIdentity)
			}

			puts := store.clone().puts
			time.Sleep(2 * time.Minute)
			require.Equal(t, puts, store.clone().puts)
			require.Zero(t, e.unsavedSeconds())
			require.Empty(t, ask[apitype.Status](e.running, "GET /v1/status", "").Findings, "old full backups of an idle cluster are fine")
			_, page := e.request("GET", "/console/cluster", "", strings.NewReader(""))
			require.Contains(t, page, "Losing all disks now would lose nothing.")
			e.end()
		}
	})
}

func TestBucketRestoreAfterDamageFailsClearlyOrHasTheRightHash(t *testing.T) {
	systems.Only(t)
	t.Parallel()
	for _, encrypted := range []bool{false, true} {
		bubble.Run(t, fmt.Sprint("encrypted=", encrypted), func(t *testing.T) {
			whole, foreign, cfg := newUncutBucket(), newUncutBucket(), single(t)
			cfg.Backup.Every = spec.Duration(30 * time.Second)
			var identities encryption.Identities
			if encrypted {
				cfg, identities = encrypting(t, cfg)
			}
			e := startBackedUp(t, cfg, whole)
			e.sendSaved(2, "early")
			e.until(func() bool { return len(whole.keys("/full/")) == 2 })
			e.sendSaved(3, "late")
			whole = whole.clone()
			other := single(t)
			other.Backup.EncryptTo = cfg.Backup.EncryptTo
			startBackedUp(t, other, foreign).sendSaved(1, "foreign")

			keys := slices.Concat(whole.keys("/full/"), whole.keys("/log/"))
			damages := map[string]func(objects map[string][]byte, key, next string){
				"delete":   func(o map[string][]byte, key, _ string) { delete(o, key) },
				"truncate": func(o map[string][]byte, key, _ string) { o[key] = o[key][:len(o[key])-1] },
				"swap":     func(o map[string][]byte, key, next string) { o[key], o[next] = o[next], o[key] },
				"foreign": func(o map[string][]byte, key, _ string) {
					o[key] = foreign.clone().objects[foreign.keys("/log/")[0]]
				},
			}
			for _, percent := range []int{0, 10, 50, 99} {
				damages[fmt.Sprint("flip at ", percent, "%")] = func(o map[string][]byte, key, _ string) {
					o[key] = slices.Clone(o[key])
					o[key][len(o[key])*percent/100] ^= 4
				}
			}
			newest, hashes := whole.summary(t).Spans[0].To.Index, map[uint64]string{}
			requireRight := func(h archive.Header) {
				if hashes[h.Index] == "" {
					hashes[h.Index] = e.hashAt(h.Index)
				}
				require.Equal(t, hashes[h.Index], h.StateHash)
			}
			restored, failed := 0, 0
			for name, damage := range damages {
				for i, key := range keys {
					store := whole.clone()
					damage(store.objects, key, keys[(i+1)%len(keys)])
					got, _, err := store.fetch(t.Context(), chain.Request{Identities: identities})
					var broken *chain.BrokenError
					switch {
					case err == nil:
						restored++
						requireRight(got.Header)
						if name != "delete" || i < len(keys)-1 { // nothing shows that the newest object ever existed
							require.Equal(t, newest, got.Index, "%s %s", name, key)
						}
					case errors.As(err, &broken):
						failed++
						require.ErrorContains(t, err, "the last good moment is")
						got, _, err = store.fetch(t.Context(), chain.Request{Identities: identities, BeforeIndex: broken.LastGood.Index + 1})
						require.NoError(t, err, "%s %s", name, key)
						requireRight(got.Header)
					default:
						failed++
						require.True(t, name == "swap" && i == 0, "only the swap of both full backups leaves no moment: %s %s: %v", name, key, err)
						require.ErrorContains(t, err, "no good moment is left")
					}
				}
			}
			t.Logf("%d objects: %d restores had the right hash, and %d failed", len(keys), restored, failed)
			require.NotZero(t, restored)
			require.NotZero(t, failed)
		})
	}
}

func TestBucketOutageNeitherDelaysIngestNorFillsTheLog(t *testing.T) {
	systems.Only(t)
	t.Parallel()
	bubble.Test(t, func(t *testing.T) {
		store, cfg := newMemoryBucket(), single(t)
		cfg.WAL.MaxBytes = 32 << 20
		e := startBackedUp(t, cfg, store)
		saved := e.node.continuousBackup().Saved
		store.inject(hanging)
		began := time.Now()
		e.post("/v1/channels/orders/events", "1\n")
		require.Less(t, time.Since(began), time.Second)

		e.churn()
		require.LessOrEqual(t, e.node.wal.Stats().First, saved.Index+1, "the node holds the log while it has space")
		for range 16 { // about as much as the log has space for; each request must succeed
			e.churn()
			time.Sleep(time.Second)
		}
		require.Greater(t, e.node.wal.Stats().First, saved.Index+1)
		require.Contains(t, e.log.String(), "no longer keeps entries for the backup")
		time.Sleep(2 * time.Minute)
		require.InDelta(t, time.Since(began).Seconds(), e.unsavedSeconds(), 2)
		require.NotEmpty(t, e.backupFinding("backup-behind"))

		store.inject(nil)
		e.untilSaved()
		e.sendSaved(1, "after")
		spans := store.summary(t).Spans
		require.Len(t, spans, 2)
		require.Equal(t, saved.Index, spans[0].To.Index)
		got, _, err := store.fetch(t.Context(), chain.Request{})
		require.NoError(t, err)
		require.Equal(t, e.node.machine.Overview().Hash, got.StateHash)
		_, _, err = store.fetch(t.Context(), chain.Request{Before: saved.Time.Add(time.Minute)})
		require.ErrorContains(t, err, fmt.Sprintf("--before-index %d", saved.Index+1))
		require.Empty(t, e.backupFinding("backup-behind"))
		require.NotEmpty(t, e.backupFinding("backup-gap"))
	})
}

func TestBucketOutageHoldsEntriesOnlyForALimitedTime(t *testing.T) {
	systems.Only(t)
	t.Parallel()
	bubble.Test(t, func(t *testing.T) {
		store := newMemoryBucket()
		e := startBackedUp(t, single(t), store)
		saved := e.node.continuousBackup().Saved

		store.inject(hanging)
		e.churn()
		require.LessOrEqual(t, e.node.wal.Stats().First, saved.Index+1)

		time.Sleep(holdForBackup + 5*time.Second)
		e.until(func() bool { return e.node.wal.Stats().First > saved.Index+1 })
		require.Contains(t, e.backupFinding("backup-behind").Consequence, "no longer keep")

		store.inject(nil)
		e.untilSaved()
	})
}

// stoppedWithoutBackup returns a node that has formed its cluster. An empty one would wait for an unreachable bucket.
func stoppedWithoutBackup(t *testing.T) config.Config {
	e := restartOn(t, single(t), newMemoryBucket())
	e.end()
	return e.cfg
}

func TestBucketThatIsAwayAtTheStartCountsAsNoBackup(t *testing.T) {
	t.Parallel()
	bubble.Test(t, func(t *testing.T) {
		store := newMemoryBucket()
		store.inject(func(context.Context, string) error { return bucket.ErrRejected })
		e := runOnBuckets(t, withBackupBucket(stoppedWithoutBackup(t)), store, nil)
		e.until(func() bool { return e.node.ready() == nil })
		time.Sleep(2 * time.Minute)
		require.True(t, math.IsInf(e.unsavedSeconds(), 1))
		require.Contains(t, e.backupFinding("backup-behind").Cause, "rejected")
		store.inject(nil)
		e.untilSaved()
	})
}

func TestBucketCheckFindsAMissingObjectAndStartsANewChain(t *testing.T) {
	t.Parallel()
	bubble.Test(t, func(t *testing.T) {
		for _, lost := range []string{"a piece in the middle", "the last piece", "the full backup"} {
			store, cfg := newMemoryBucket(), single(t)
			cfg.Backup.Every = spec.Duration(2 * time.Minute)
			cfg, identities := encrypting(t, cfg)
			e := startBackedUp(t, cfg, store)
			e.sendSaved(3, "one")

			logs := store.keys("/log/")
			key := map[string]string{
				"a piece in the middle": logs[len(logs)-2], "the last piece": logs[len(logs)-1], "the full backup": store.keys("/full/")[0],
			}[lost]
			require.NoError(t, store.Delete(t.Context(), key))

			time.Sleep(2*time.Minute + 10*time.Second)
			require.NotEmpty(t, e.backupFinding("backup-gap"), lost)

			got, _, err := store.fetch(t.Context(), chain.Request{Identities: identities})
			require.NoError(t, err, lost)
			require.Equal(t, e.node.machine.Overview().Hash, got.StateHash, lost)
			require.Zero(t, e.unsavedSeconds())
			e.end()
		}
	})
}

func TestBucketPruningKeepsThePromisedHistoryAndOtherClusters(t *testing.T) {
	t.Parallel()
	bubble.Test(t, func(t *testing.T) {
		store := newUncutBucket()
		other := single(t)
		other.Cluster.Name = "other"
		earlier := startBackedUp(t, other, store)
		earlierID := earlier.node.cluster.Status().ClusterID
		earlier.end()
		earlierKeys := store.keys(earlierID)

		cfg := single(t)
		cfg.Backup.Every = spec.Duration(10 * time.Second)
		cfg.Backup.Keep = 2
		e := startBackedUp(t, cfg, store)
		id := e.node.cluster.Status().ClusterID
		e.sendSaved(2, "old")
		request := chain.Request{ClusterID: id[:8]}
		slow, err := chain.Fetch(t.Context(), store, chain.Request{ClusterID: id, BeforeIndex: e.node.cluster.Applied() - 1})
		require.NoError(t, err)
		oldest := store.keys(id + "/log/")[0]
		for end := time.Now().Add(time.Minute); time.Now().Before(end); {
			e.sendSaved(1, "new")
		}
		require.Len(t, store.keys(id+"/full/"), 3, "one more than backup.keep")
		require.Empty(t, store.keys(oldest))
		require.Equal(t, earlierKeys, store.keys(earlierID))
		request.Before = e.node.cluster.Now().Add(-20 * time.Second)
		_, _, err = store.fetch(t.Context(), request)
		require.NoError(t, err)

		_, _, err = store.fetch(t.Context(), chain.Request{})
		require.ErrorContains(t, err, "--cluster-id")
		require.ErrorContains(t, err, earlierID)

		stream := slow.Open(t.Context())
		_, err = new(bytes.Buffer).ReadFrom(stream)
		require.ErrorContains(t, err, "deleted after the listing", "a restore that pruning overtakes fails")
		require.NoError(t, stream.Close())

		store.inject(func(_ context.Context, method string) error {
			if method == "DELETE" {
				return bucket.ErrRejected
			}
			return nil
		})
		for end := time.Now().Add(2 * time.Minute); time.Now().Before(end); time.Sleep(5 * time.Second) {
			e.sendSaved(1, "kept")
		}
		require.Contains(t, e.backupFinding("backup-failed").Cause, "Delete an old backup")
	})
}

func TestBucketChainGoesOnWithoutAGapUnderANewLeader(t *testing.T) {
	t.Parallel()
	bubble.Test(t, func(t *testing.T) {
		store := newMemoryBucket()
		nodes := startThreeBackedUp(t, store, func(int, *config.Config) {})

		store.inject(hanging)
		nodes[0].churn()
		nodes[1].releaseLog() // would delete what only the leader has failed to upload
		time.Sleep(30 * time.Second)
		for _, e := range nodes {
			require.Greater(t, e.unsavedSeconds(), 29.0)
		}

		nodes[1].lead()
		nodes[0].end()
		store.inject(nil)
		nodes[1].sendSaved(1, "after")
		nodes[2].untilSaved()

		summary := store.summary(t)
		require.Len(t, summary.Spans, 1)
		got, _, err := store.fetch(t.Context(), chain.Request{})
		require.NoError(t, err)
		require.Equal(t, summary.Spans[0].To.Index, got.Index)
		require.Empty(t, nodes[2].backupFinding("backup-gap"))
	})
}

func TestBucketLossIsReportedWhenNobodyUploads(t *testing.T) {
	systems.Only(t)
	t.Parallel()
	bubble.Test(t, func(t *testing.T) {
		nodes := startThreeBackedUp(t, newMemoryBucket(), func(i int, cfg *config.Config) {
			if i == 2 {
				cfg.Backup.S3.Bucket = ""
			}
		})
		nodes[1].untilSaved()

		nodes[2].lead()
		nodes[2].post("/v1/channels/orders/events", "1\n")
		time.Sleep(90 * time.Second)

		for _, e := range nodes[:2] {
			require.InDelta(t, 90, e.unsavedSeconds(), 10)
		}
		for _, e := range nodes {
			require.Contains(t, e.backupFinding("backup-behind").Cause, "n3 has no backup.s3")
		}
	})
}

// The old cluster and the new one both have their log in a bucket. The moment is older than the default of wal.max_age.
func TestBucketRestoreOfAnOldMomentOntoALogInABucketDeliversPendingEvents(t *testing.T) {
	t.Parallel()
	bubble.Test(t, func(t *testing.T) {
		onBuckets := func() config.Config {
			cfg := withBackupBucket(single(t))
			cfg.WAL.Storage = config.StorageS3
			cfg.WAL.S3.Bucket = "log"
			return cfg
		}
		time.Sleep(time.Until(time.Date(2030, 1, 1, 0, 0, 0, 0, time.UTC))) // a cluster ignores a clock as early as a bubble's
		backups := newMemoryBucket()
		old := runOnBuckets(t, onBuckets(), backups, newMemoryBucket())
		old.until(func() bool { return old.node.ready() == nil })
		old.putChannel("orders")
		old.untilSaved()
		old.post("/v1/emitters/orders/out/pause", "")
		old.post("/v1/channels/orders/events", `"pending"`+"\n")
		accepted, _ := old.node.machine.Applied()
		old.post("/v1/emitters/orders/out/resume", "")
		old.untilSaved()
		old.end()
		time.Sleep(40 * 24 * time.Hour)

		_, data, err := backups.fetch(t.Context(), chain.Request{BeforeIndex: accepted + 1})
		require.NoError(t, err)
		cfg, log := onBuckets(), newMemoryBucket()
		restoreOnto(t, cfg, log, data)
		fresh := runOnBuckets(t, cfg, backups, log)
		fresh.until(func() bool { return fresh.node.ready() == nil })
		time.Sleep(3 * time.Minute)
		require.WithinDuration(t, time.Now(), fresh.node.cluster.Now(), time.Hour)
		fresh.post("/v1/cluster/resume", "")
		fresh.post("/v1/emitters/orders/out/resume", "")
		fresh.untilSaved()
		require.Contains(t, fresh.stdout.String(), `"pending"`)
		got, _, err := backups.fetch(t.Context(), chain.Request{ClusterID: fresh.node.cluster.Status().ClusterID})
		require.NoError(t, err, "the restored cluster has a chain of its own")
		require.Equal(t, 1, got.Contents.Channels)
	})
}

func TestBucketLacksOnlyTheEventsOfTheLastIntervalAndUpload(t *testing.T) {
	t.Parallel()
	bubble.Test(t, func(t *testing.T) {
		store, cfg := newUncutBucket(), single(t)
		e := startBackedUp(t, cfg, store)
		store.inject(func(context.Context, string) error {
			time.Sleep(500 * time.Millisecond)
			return nil
		})

		const maxLag = 17    // in events: the interval of one second, one upload, and one pause of the uploader
		var indexes []uint64 // after each event
		for i := range 50 {
			e.post("/v1/channels/orders/events", "1\n")
			indexes = append(indexes, e.node.cluster.Applied())
			time.Sleep(100 * time.Millisecond)
			if i >= maxLag {
				require.GreaterOrEqual(t, store.summary(t).Spans[0].To.Index, indexes[i-maxLag])
			}
		}

		require.LessOrEqual(t, len(store.keys("/log/")), 10, "an upload has the entries of a whole interval")
	})
}

func TestBucketGetsNoExtraUploadsWhileAFullBackupWaitsForADownload(t *testing.T) {
	t.Parallel()
	bubble.Test(t, func(t *testing.T) {
		store, cfg := newUncutBucket(), single(t)
		cfg.Backup.Every = spec.Duration(2 * time.Second)
		e := startBackedUp(t, cfg, store)

		download := func(context.Context, archive.Header, func(io.Writer) error) error {
			before := store.clone().puts
			for range 100 {
				e.post("/v1/channels/orders/events", "1\n")
				time.Sleep(100 * time.Millisecond)
			}
			require.LessOrEqual(t, store.clone().puts-before, 25)
			return nil
		}

		for e.node.backups.Take(t.Context(), backup.Requested, download) != nil {
			time.Sleep(100 * time.Millisecond)
		}
	})
}

func TestBucketOutageDoesNotDelayErasure(t *testing.T) {
	t.Parallel()
	bubble.Test(t, func(t *testing.T) {
		store, cfg := newMemoryBucket(), single(t)
		cfg.WAL.MaxAge = spec.Duration(shortMaxAge)
		e := startBackedUp(t, cfg, store)
		onDisk := func() (found bool) {
			require.NoError(t, filepath.WalkDir(cfg.Node.DataDir, func(path string, _ fs.DirEntry, _ error) error {
				data, _ := os.ReadFile(path) // it may be a directory, or gone
				found = found || bytes.Contains(data, []byte("MARKED"))
				return nil
			}))
			return found
		}
		store.inject(hanging)
		e.post("/v1/channels/orders/events", `"MARKED"`+"\n")
		require.True(t, onDisk())
		time.Sleep(shortMaxAge)
		require.False(t, onDisk())

		store.inject(nil)
		e.untilSaved()
		time.Sleep(3 * shortMaxAge)
		puts := store.clone().puts
		time.Sleep(3 * shortMaxAge)
		require.Equal(t, puts, store.clone().puts, "erasure comes to rest, and so do the uploads")
	})
}

func TestBucketOfAQuietClusterLosesErasedPayloads(t *testing.T) {
	t.Parallel()
	bubble.Test(t, func(t *testing.T) {
		const every = 30 * time.Second
		store, cfg := newMemoryBucket(), single(t)
		cfg.WAL.MaxAge = spec.Duration(shortMaxAge)
		cfg.Backup.Every = spec.Duration(every)
		e := startBackedUp(t, cfg, store)
		e.sendSaved(1, "MARKED")
		require.True(t, store.contains("MARKED"))
		time.Sleep(shortMaxAge + time.Duration(cfg.Backup.Keep+2)*every) // with one interval until the next check
		require.False(t, store.contains("MARKED"))
		got, _, err := store.fetch(t.Context(), chain.Request{})
		require.NoError(t, err)
		require.Equal(t, e.node.machine.Overview().Hash, got.StateHash)

		time.Sleep(4 * every)
		puts := store.clone().puts
		time.Sleep(4 * every)
		require.Equal(t, puts, store.clone().puts)
		require.Equal(t, cfg.Backup.Keep, store.summary(t).FullBackups)
	})
}

func TestBucketThatACloneHasWrittenToStaysRestorable(t *testing.T) {
	t.Parallel()
	for name, cloneUploads := range map[string]int{"behind": 1, "ahead": 12} {
		bubble.Run(t, "the clone is "+name, func(t *testing.T) {
			store, cfg := newMemoryBucket(), withBackupBucket(single(t))
			cfg.Backup.Every = spec.Duration(time.Minute)
			startBackedUp(t, cfg, store).end()

			cloned := cfg
			cloned.Node.DataDir = filepath.Join(t.TempDir(), "copy")
			require.NoError(t, os.CopyFS(cloned.Node.DataDir, os.DirFS(cfg.Node.DataDir)))
			clone := restartOn(t, cloned, store)
			clone.sendSaved(cloneUploads, "clone")
			clone.end()

			e := restartOn(t, cfg, store)
			e.sendSaved(4, "production")
			finding := e.backupFinding("backup-forked")
			history := e.node.continuousBackup().Saved.Link
			require.Contains(t, finding.Consequence, "--history "+history)

			_, _, err := store.fetch(t.Context(), chain.Request{})
			var fork *chain.ForkError
			require.ErrorAs(t, err, &fork)
			require.Len(t, fork.Histories, 2)

			// The name of the history stays valid while the history grows.
			e.sendSaved(1, "later")
			got, _, err := store.fetch(t.Context(), chain.Request{History: history})
			require.NoError(t, err)
			require.Equal(t, e.node.machine.Overview().Hash, got.StateHash)

			// The other history is pruned in the end.
			e.sendSaved(cloneUploads, "beyond the clone")
			time.Sleep(time.Duration(cfg.Backup.Keep+3) * time.Minute)
			require.Empty(t, e.backupFinding("backup-forked"))
			got, _, err = store.fetch(t.Context(), chain.Request{})
			require.NoError(t, err)
			require.Equal(t, e.node.machine.Overview().Hash, got.StateHash)
		})
	}
}

func TestBucketCountsAsSavedOnlyWhatTheNewKeyRestores(t *testing.T) {
	t.Parallel()
	bubble.Test(t, func(t *testing.T) {
		store := newMemoryBucket()
		cfg, _ := encrypting(t, withBackupBucket(single(t)))
		startBackedUp(t, cfg, store).end()

		cfg, identities := encrypting(t, cfg)
		store.inject(func(_ context.Context, method string) error {
			if method == "PUT" {
				return bucket.ErrRejected
			}
			return nil
		})
		e := restartOn(t, cfg, store)
		time.Sleep(5 * time.Second)
		require.Zero(t, ask[apitype.Status](e.running, "GET /v1/status", "").Backup.Continuous.SavedIndex)

		store.inject(nil)
		e.sendSaved(2, "new")
		got, _, err := store.fetch(t.Context(), chain.Request{Identities: identities})
		require.NoError(t, err)
		require.Equal(t, e.node.machine.Overview().Hash, got.StateHash)
		require.Empty(t, e.backupFinding("backup-gap"))
	})
}

func TestBucketWithEncryptedBackupsGetsNothingFromALeaderWithoutKeys(t *testing.T) {
	t.Parallel()
	bubble.Test(t, func(t *testing.T) {
		store := newMemoryBucket()
		keyed, identities := encrypting(t, single(t))
		nodes := startThreeBackedUp(t, store, func(i int, cfg *config.Config) {
			if i < 2 {
				cfg.Backup.EncryptTo = keyed.Backup.EncryptTo
			}
		})
		require.Contains(t, nodes[0].backupFinding("backup-settings-differ").Cause, "backup.encrypt_to has one value on n1, n2 and another on n3")

		nodes[2].lead()
		nodes[2].post("/v1/channels/orders/events", `"MARKED"`+"\n")
		time.Sleep(10 * time.Second)
		require.False(t, store.contains("MARKED"))
		require.Equal(t, apitype.Critical, nodes[0].backupFinding("backup-unencrypted").Severity)

		nodes[0].lead()
		nodes[0].untilSaved()
		require.Empty(t, nodes[0].backupFinding("backup-unencrypted"))
		_, data, err := store.fetch(t.Context(), chain.Request{Identities: identities})
		require.NoError(t, err)
		require.Contains(t, string(data), "MARKED")
	})
}

func TestBucketGetsOneFullBackupOnRequest(t *testing.T) {
	t.Parallel()
	bubble.Test(t, func(t *testing.T) {
		store := newMemoryBucket()
		e := startBackedUp(t, single(t), store)
		before := store.summary(t).FullBackups

		require.Contains(t, e.post("/v1/cluster/backup/start", "{}"), "s3://backups/backups")
		time.Sleep(10 * time.Second)
		require.Equal(t, before+1, store.summary(t).FullBackups)

		code, _ := startExposed(t, single(t)).request("POST", "/v1/cluster/backup/start", "application/json", strings.NewReader("{}"))
		require.Equal(t, 409, code, "a node without a bucket")
	})
}

func TestBucketGetsTheRestOfTheLogWhenTheLastNodeStops(t *testing.T) {
	t.Parallel()
	rarely := func(_ int, cfg *config.Config) { cfg.Backup.LogEvery = spec.Duration(30 * time.Second) }
	for name, start := range map[string]func(*testing.T, *memoryBucket) []exposed{
		"a single node": func(t *testing.T, store *memoryBucket) []exposed {
			cfg := withBackupBucket(single(t))
			rarely(0, &cfg)
			e := restartOn(t, cfg, store)
			e.putChannel("orders")
			e.untilSaved()
			return []exposed{e}
		},
		"a leader that has lost its quorum": func(t *testing.T, store *memoryBucket) []exposed {
			return startThreeBackedUp(t, store, rarely)
		},
	} {
		bubble.Run(t, name, func(t *testing.T) {
			store := newMemoryBucket()
			nodes := start(t, store)
			nodes[0].sendSaved(1, "begins an interval")
			nodes[0].post("/v1/channels/orders/events", `"MARKED"`+"\n")

			time.Sleep(time.Second) // The delivery's outcome needs the quorum.
			for _, follower := range nodes[1:] {
				follower.end()
			}
			time.Sleep(5 * time.Second)
			require.False(t, store.contains("MARKED"))
			nodes[0].end()

			got, _, err := store.fetch(t.Context(), chain.Request{})
			require.NoError(t, err)
			require.Equal(t, nodes[0].node.machine.Overview().Hash, got.StateHash)
		})
	}
}

func TestBucketThatIsAwayWhenTheLastNodeStopsIsReported(t *testing.T) {
	t.Parallel()
	bubble.Test(t, func(t *testing.T) {
		store := newMemoryBucket()
		e := startBackedUp(t, single(t), store)
		store.inject(hanging)
		e.post("/v1/channels/orders/events", "1\n")

		e.stop()
		err := e.wait()
		require.Equal(t, datadir.ExitDrainFailed, ExitCode(err))
		require.ErrorContains(t, err, backupIncomplete)

		// The advice in the error works.
		store.inject(nil)
		again := restartOn(t, e.cfg, store)
		require.True(t, again.node.storage.CleanStart, "nothing is wrong with the disk")
		again.end()
		got, _, err := store.fetch(t.Context(), chain.Request{})
		require.NoError(t, err)
		require.Equal(t, again.node.machine.Overview().Hash, got.StateHash)
	})
}

func TestBucketThatIsAwayDoesNotHoldUpALeaderThatHasASuccessor(t *testing.T) {
	t.Parallel()
	bubble.Test(t, func(t *testing.T) {
		store := newMemoryBucket()
		leader := startThreeBackedUp(t, store, func(int, *config.Config) {})[0]
		store.inject(hanging)
		leader.post("/v1/channels/orders/events", "1\n")

		leader.stop()
		time.Sleep(time.Second)
		require.False(t, leader.node.cluster.IsLeader())

		require.NoError(t, leader.wait())
		store.inject(nil)
	})
}

func TestBucketGetsTheRestOfTheLogWhenAllNodesStopAtOnce(t *testing.T) {
	t.Parallel()
	bubble.Test(t, func(t *testing.T) {
		store := newMemoryBucket()
		nodes := startThreeBackedUp(t, store, func(_ int, cfg *config.Config) { cfg.Backup.LogEvery = spec.Duration(30 * time.Second) })
		nodes[0].sendSaved(1, "begins an interval")
		nodes[0].post("/v1/channels/orders/events", `"MARKED"`+"\n")
		require.False(t, store.contains("MARKED"))

		for _, e := range nodes {
			e.stop()
		}
		for _, e := range nodes {
			_ = e.wait() // Without a quorum, a node may be left with outcomes that it cannot commit.
		}
		require.True(t, store.contains("MARKED"))
	})
}

func TestBucketThatRejectsTheConditionOfAnUploadHasNotSavedIt(t *testing.T) {
	t.Parallel()
	bubble.Test(t, func(t *testing.T) {
		store := newMemoryBucket()
		e := startBackedUp(t, single(t), store)
		store.inject(func(_ context.Context, method string) error {
			if method == "PUT" {
				return bucket.ErrCondition
			}
			return nil
		})
		e.post("/v1/channels/orders/events", `"unsaved"`+"\n")
		time.Sleep(30 * time.Second)
		require.Positive(t, e.unsavedSeconds())

		store.inject(nil)
		e.untilSaved()
	})
}

func TestBackupFailureFromBeforeTheFirstLeaderIsNotDatedBack(t *testing.T) {
	t.Parallel()
	bubble.Test(t, func(t *testing.T) {
		store := newMemoryBucket()
		store.inject(func(context.Context, string) error { return bucket.ErrRejected })
		e := runOnBuckets(t, withBackupBucket(stoppedWithoutBackup(t)), store, nil)
		e.until(func() bool { return e.node.ready() == nil })
		e.putChannel("orders")
		time.Sleep(10 * time.Second)
		require.WithinDuration(t, e.node.cluster.Now(), e.node.uploader.Load().State().Failure.Since, time.Minute)

		store.inject(nil)
		e.untilSaved()
	})
}

func TestARestoreThatIsInterruptedAfterTheBucketsHeadSaysHowToGoOn(t *testing.T) {
	t.Parallel()
	bubble.Test(t, func(t *testing.T) {
		backups := newMemoryBucket()
		old := startBackedUp(t, single(t), backups)
		old.putChannel("orders")
		old.untilSaved()
		old.end()
		_, data, err := backups.fetch(t.Context(), chain.Request{})
		require.NoError(t, err)

		cfg := withBackupBucket(single(t))
		cfg.WAL.Storage = config.StorageS3
		cfg.WAL.S3.Bucket = "log"
		restore := func(fsys vfs.FS, log *memoryBucket) error {
			host := quiet(t).Host
			host.FS = fsys
			host.Bucket = log
			_, err := storage.Restore(cfg, host, bytes.NewReader(data), backup.RestoreOptions{}, slog.New(slog.DiscardHandler), quiet(t).Fatal)
			return err
		}

		// The restore fails at its first step after the head, where it marks the directory as a cache.
		log := newMemoryBucket()
		require.ErrorIs(t, restore(errfs.Wrap(vfs.OS, errfs.OnNth(errfs.Rename, "bucket-cache", 1, syscall.EIO, nil)), log), syscall.EIO)
		require.ErrorContains(t, restore(vfs.OS, log), "empty "+cfg.Node.DataDir+" and start the node")

		// The log of another restore must not be taken for this one's.
		otherCfg, otherLog := cfg, newMemoryBucket()
		otherCfg.Node.DataDir = t.TempDir()
		restoreOnto(t, otherCfg, otherLog, data)
		require.ErrorContains(t, restore(vfs.OS, otherLog), "restore into an unused prefix")

		// The advice works.
		require.NoError(t, os.RemoveAll(cfg.Node.DataDir))
		restored := runOnBuckets(t, cfg, backups, log)
		restored.until(func() bool { return restored.node.ready() == nil })
		ask[apitype.Channel](restored.running, "GET /v1/channels/orders", "")
		restored.untilSaved()
	})
}
