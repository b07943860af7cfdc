package storage

import (
	"context"
	"errors"
	"io"
	"log/slog"

	"github.com/google/uuid"

	"penstock/cluster/datadir"
	"penstock/cluster/rescue"
	"penstock/cluster/uid"
	"penstock/internal/certs"
	"penstock/node/config"
	"penstock/node/storage/backup"
	"penstock/node/storage/backup/archive"
	"penstock/wal/bucket"
)

// RestoreReport describes a finished restore.
type RestoreReport struct {
	backup.Summary
	NewClusterID string `json:"new_cluster_id"`
	// Held means that the cluster accepts and sends nothing until an operator resumes it.
	Held bool `json:"held"`
}

// CheckRestore returns the error that Restore would give for its settings, or for directories that are in use. It only reads.
func CheckRestore(cfg config.Config, host Host, opts backup.RestoreOptions) error {
	if err := checkMayHold(cfg, opts); err != nil {
		return err
	}
	return backup.CheckEmpty(datadir.On(host.FS, cfg.Node.DataDir), cfg.DeadLetterDirectory())
}

// checkMayHold goes by the setting alone, because the backup's feature level is known only once it has been written to the disk.
func checkMayHold(cfg config.Config, opts backup.RestoreOptions) error {
	if !opts.NoPause && !pinAllowsSafeguards(cfg) {
		return ErrCannotHold
	}
	return nil
}

// Restore fills an empty data directory from a backup, offline. The node becomes the only voter of a new cluster.
// It is safe to retry after a failure or a crash. fatal must end the process after a disk fault.
func Restore(cfg config.Config, host Host, from io.Reader, opts backup.RestoreOptions, log *slog.Logger,
	fatal func(exitCode int, err error),
) (report RestoreReport, err error) {
	if err := checkMayHold(cfg, opts); err != nil {
		return report, err
	}

	r, err := archive.NewReader(from)
	if err != nil {
		return report, err
	}

	s := New(cfg, host, log, fatal)

	// Check the bucket first, so that a wrong prefix leaves the data directory empty.
	var target *bucket.Bucket
	if cfg.WAL.Storage == config.StorageS3 {
		store, b, err := s.openBucket(context.Background(), nil)
		if store != nil {
			defer store.Close()
		}
		if err != nil {
			return report, OpenError(s.bucketURL(), err)
		}
		if err := s.checkUnused(context.Background(), b); err != nil {
			return report, err
		}
		target = b
	}

	if err := s.lock(); err != nil {
		return report, err
	}
	err = backup.Into(s.Dir, cfg.DeadLetterDirectory(), func() error {
		report, err = s.restore(r, opts, target)
		return errors.Join(err, s.CloseFiles())
	})
	return report, errors.Join(err, s.Unlock())
}

// restore loads a backup into this node's storage under a new cluster id. It also copies the result to target, unless that
// is nil.
func (s *Storage) restore(r *archive.Reader, opts backup.RestoreOptions, target *bucket.Bucket) (report RestoreReport, err error) {
	if err := s.openWAL(forCommand, s.markLost, nil); err != nil {
		return report, OpenError("log", err)
	}
	if err := s.openCheckpoint(); err != nil {
		return report, OpenError("state", err)
	}

	load := func(id uid.ID) (_ []byte, err error) {
		if report.Summary, err = backup.Load(r, s.Machine, s.WAL); err != nil {
			return nil, err
		}
		s.Machine.Fork(id)
		report.NewClusterID = id.String()
		report.Held = !opts.NoPause
		return backup.FirstEntry(s.Machine, s.cfg.MemberID(), r.Header, opts, s.safeguards(report.Held)...), nil
	}

	tls := s.cfg.TLS
	cfg := s.recoverConfig()
	cfg.Certified = !s.cfg.Single() && tls.Mode(tls.Raft) == certs.Require && tls.Mode(tls.Gossip) == certs.Require
	if err := rescue.Adopt(cfg, repairableLog{s.WAL}, s.StateMachine(), load); err != nil {
		return report, &datadir.ExitError{Code: datadir.ExitFailed, Err: err} // the codes in err are those of a server
	}

	if target != nil {
		err = s.exportToBucket(context.Background(), target, uuid.MustParse(report.NewClusterID))
	}
	return report, err
}
