package node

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
)

// RestoreReport describes a finished restore.
type RestoreReport struct {
	backup.Summary
	NewClusterID string `json:"new_cluster_id"`
	// Paused lists the emitters that the restore paused, as CHANNEL/EMITTER.
	Paused []string `json:"paused"`
}

// Restore fills an empty data directory from a backup, offline. The node becomes the only voter of a new cluster.
// It is safe to repeat after a failure or a crash.
func Restore(cfg config.Config, from io.Reader, opts backup.RestoreOptions, log *slog.Logger) (report RestoreReport, err error) {
	r, err := archive.NewReader(from)
	if err != nil {
		return report, err
	}
	s := newStorage(cfg, log, Options{Logger: log}.withDefaults(cfg).Fatal)
	if s.lock, err = datadir.LockDir(s.dir.Path); err != nil {
		return report, startError("data directory", err)
	}
	err = backup.Into(s.dir, cfg.DeadLetterDirectory(), func() error {
		report, err = s.restore(r, opts)
		return errors.Join(err, s.closeFiles())
	})
	return report, errors.Join(err, s.unlock())
}

func (s *storage) restore(r *archive.Reader, opts backup.RestoreOptions) (report RestoreReport, err error) {
	if err := s.openWAL(0, s.markLost, nil); err != nil {
		return report, startError("log", err)
	}
	if err := s.openCheckpoint(); err != nil {
		return report, startError("state", err)
	}
	load := func(id uid.ID) (first []byte, err error) {
		if report.Summary, err = backup.Load(r, s.machine, s.wal); err != nil {
			return nil, err
		}
		s.machine.Fork(id)
		report.NewClusterID = id.String()
		first, report.Paused = backup.FirstEntry(s.machine, r.Header, opts)
		return first, nil
	}
	cfg, tls := s.recoverConfig(), s.cfg.TLS
	cfg.Certified = !s.cfg.Single() && tls.Mode(tls.Raft) == certs.Require && tls.Mode(tls.Gossip) == certs.Require
	if err := rescue.Adopt(cfg, repairableLog{s.wal}, stateMachine{s.machine}, load); err != nil {
		return report, &datadir.ExitError{Code: datadir.ExitFailed, Err: err} // the codes in err are those of a server
	}
	if s.cfg.WAL.Storage == config.StorageS3 {
		err = s.exportToBucket(context.Background(), uuid.MustParse(report.NewClusterID))
	}
	return report, err
}
