package node

import (
	"context"
	"encoding/json"
	"fmt"
	"strconv"
	"time"

	"penstock/node/storage"
	"penstock/node/storage/backup"
	"penstock/node/storage/backup/chain"
	"penstock/wal/bucket"
)

func (n *Node) openBackupKeys() (err error) {
	n.backupRecipients, err = n.cfg.Backup.Recipients()
	return err
}

func (n *Node) openBackups() {
	n.backups = &backup.Source{
		Cluster:  n.cluster,
		LogStats: n.wal.Stats,
		Version:  n.opts.Version,
		Timeout:  time.Duration(n.cfg.Backup.Timeout),
		Rate:     int64(n.cfg.Backup.BytesPerSecond),
		Metrics:  backup.NewMetrics(n.registry),
		Logger:   n.log,
	}
}

// holdForBackup is how long a node keeps entries only because they have not reached the backup bucket yet. A short
// wal.max_age shortens it, because those entries may have payloads that must be erased.
const holdForBackup = 15 * time.Minute

const backupIncomplete = "stopping without a complete backup in the bucket: keep this node's disk, or start it again"

// openUploader prepares the continuous backup, if backup.s3 is set. The bucket is opened later, so that a node can start
// while the bucket or its credentials are unavailable.
func (n *Node) openUploader() {
	c := n.cfg.Backup
	if c.S3.Bucket == "" {
		return
	}

	uploader := chain.New(chain.Config{
		FullEvery: c.Every.Duration(),
		LogEvery:  c.LogEvery.Duration(),
		Keep:      c.Keep,
		Timeout:   c.Timeout.Duration(),
		HoldFor:   min(holdForBackup, n.cfg.WAL.MaxAge.Duration()/4),
		EncryptTo: n.backupRecipients,
		Sizes:     n.opts.Sizes.Backup,
	}, chain.Deps{
		Cluster:        n.cluster,
		Machine:        n.machine,
		Log:            n.wal,
		Take:           n.backups.Take,
		Connect:        n.openBackupBucket,
		LeaderProgress: n.leaderBackupProgress,
		Version:        n.opts.Version,
		Logger:         n.log,
	})
	uploader.Register(n.registry)

	n.uploaderStopped = make(chan struct{})
	n.uploader.Store(uploader)
}

func (n *Node) openBackupBucket(ctx context.Context) (store bucket.Store, err error) {
	store, n.closeBackupBucket, err = storage.OpenBackupBucket(ctx, n.cfg, n.opts.Host)
	return store, err
}

func (n *Node) runUploader(ctx context.Context) {
	if uploader := n.uploader.Load(); uploader != nil {
		uploader.Run(ctx)
		close(n.uploaderStopped)
	}
}

// finishBackup uploads the rest of the log during a drain. It fails if the bucket lacks entries that no other node will upload.
func (n *Node) finishBackup(ctx context.Context, wasLeader bool) error {
	uploader := n.uploader.Load()
	if uploader == nil || n.wasRemoved {
		return nil
	}

	err := n.flushBackup(ctx, uploader, wasLeader)
	if err == nil || n.anotherLeaderStays() {
		return nil
	}
	return fmt.Errorf("%s (the bucket is known to reach index %d): %w", backupIncomplete, uploader.State().Saved.Index, err)
}

func (n *Node) flushBackup(ctx context.Context, uploader *chain.Uploader, wasLeader bool) error {
	ctx, cancel := context.WithTimeout(ctx, finalBackupTimeout(n.cfg.Drain.Duration()))
	defer cancel()

	select {
	case <-n.uploaderStopped:
	case <-ctx.Done():
		return ctx.Err()
	}

	defer func() {
		if n.closeBackupBucket != nil { // Flush may be the first to open it
			n.closeBackupBucket()
		}
	}()

	// A leader that has just handed over always tries, because its successor may be stopping too, and reports take up to
	// two seconds to show that.
	if !wasLeader && n.anotherLeaderStays() {
		return nil
	}
	if err := uploader.Flush(ctx); err != nil {
		return err
	}

	if n.behindSinceCrash() && n.cluster.Leader() == "" {
		return uploader.CheckUnapplied(n.cluster.Status().LastIndex)
	}
	return nil
}

// behindSinceCrash reports whether the log may have acknowledged entries that the node hasn't applied. After a crash, it applies
// its latest entries again only once a leader has confirmed them.
func (n *Node) behindSinceCrash() bool { return !n.storage.CleanStart && !n.cluster.CaughtUp() }

// anotherLeaderStays reports whether another node leads, and is not stopping.
func (n *Node) anotherLeaderStays() bool {
	if n.cluster.IsLeader() || !n.cluster.Lease().Valid() {
		return false
	}

	for _, m := range n.cluster.Members() {
		if !m.Leader || m.LastContact < 0 {
			continue
		}

		// A report has no extra part if there is nothing to say.
		var r reported
		return len(m.Extra) == 0 || (json.Unmarshal(m.Extra, &r) == nil && !r.Leaving)
	}

	return false
}

// backupDestination implements api.Deps.BackupDestination.
func (n *Node) backupDestination() string {
	s3 := n.cfg.Backup.S3
	if s3.Bucket == "" {
		return ""
	}
	return "s3://" + s3.Bucket + "/" + s3.Prefix
}

// backupSettings implements diagnose.Deps.BackupSettings.
func (n *Node) backupSettings() map[string]string {
	c := n.cfg.Backup
	settings := map[string]string{
		"backup.s3":         n.backupDestination(),
		"backup.encrypt_to": n.backupRecipients.Fingerprint(),
	}
	if c.S3.Bucket != "" {
		settings["backup.s3.endpoint"] = c.S3.Endpoint
		settings["backup.every"] = c.Every.Duration().String()
		settings["backup.log_every"] = c.LogEvery.Duration().String()
		settings["backup.keep"] = strconv.Itoa(c.Keep)
	}

	return settings
}

// backupProgress returns the progress that this node reports to its peers. It returns nil unless the node is the leader and
// knows the progress.
func (n *Node) backupProgress() *chain.Progress {
	uploader := n.uploader.Load()
	if uploader == nil || !n.cluster.IsLeader() {
		return nil
	}

	if progress, known := uploader.Progress(); known {
		return &progress
	}
	return nil
}

// leaderBackupProgress implements chain.Deps.LeaderProgress.
func (n *Node) leaderBackupProgress() (chain.Progress, bool) {
	for _, m := range n.cluster.Members() {
		if !m.Leader || m.ID == n.cfg.MemberID() {
			continue
		}

		var r reported
		if json.Unmarshal(m.Extra, &r) == nil && r.Backup != nil {
			return *r.Backup, true
		}
	}
	return chain.Progress{}, false
}

// continuousBackup implements diagnose.Deps.ContinuousBackup.
func (n *Node) continuousBackup() *chain.State {
	if uploader := n.uploader.Load(); uploader != nil {
		return new(uploader.State())
	}
	return nil
}
