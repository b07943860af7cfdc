package node

import (
	"errors"
	"fmt"
	"io/fs"
	"log/slog"
	"runtime/debug"
	"sync/atomic"
	"syscall"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"penstock/cluster/datadir"
	"penstock/cluster/replica"
	"penstock/fsm"
	"penstock/fsm/checkpoint"
	"penstock/node/config"
	"penstock/wal"
)

// Names in the data directory.
const (
	logDir         = "wal"
	checkpointName = "fsm.db"
	// A drained node leaves this file behind. If it is missing at startup, the last stop was unclean.
	cleanStopName = "clean-stop"
)

// storage is the log and the state in a locked data directory. A running node builds on it. Offline
// recovery uses it alone.
type storage struct {
	cfg   config.Config // as it was at startup
	log   *slog.Logger
	dir   datadir.Dir
	fatal func(exitCode int, err error)

	lock    *datadir.DirLock
	wal     *wal.Log
	store   *checkpoint.Store
	machine *fsm.Machine
	closing atomic.Bool // the log no longer grows
}

func newStorage(cfg config.Config, log *slog.Logger, fatal func(int, error)) *storage {
	return &storage{cfg: cfg, log: log, dir: datadir.OnDisk(cfg.Node.DataDir), fatal: fatal}
}

// fatalDisk ends the process after a disk fault. A checkpoint may also be the first to report an entry
// from a newer version.
func (s *storage) fatalDisk(err error) {
	code := datadir.ExitDisk
	if isTooNew(err) {
		code = datadir.ExitTooNew
	}
	s.fatal(code, err)
}

func (s *storage) walConfig() wal.Config {
	return wal.Config{
		SegmentBytes: int64(s.cfg.WAL.SegmentBytes), MaxBytes: logLimit(s.cfg),
		Logger: s.log, Fatal: s.fatalDisk,
	}
}

// openWAL opens the log even if it is damaged. The cluster repairs it before Raft starts, or refuses to start.
func (s *storage) openWAL(reserveBytes int64, markLost func(error) error, metrics prometheus.Registerer) (err error) {
	if err := finishLogSwap(s.dir, s.log); err != nil {
		return err
	}
	cfg := s.walConfig()
	cfg.AllowDamage, cfg.MarkLost, cfg.ReserveBytes, cfg.Registerer = true, markLost, reserveBytes, metrics
	s.wal, err = wal.Open(s.dir.Join(logDir), cfg)
	return err
}

// markLost handles a log of unknown length. The node must catch up from a leader before it votes again,
// which a cluster of one cannot do.
func (s *storage) markLost(error) error {
	if s.cfg.Single() {
		return datadir.OnlyCopy("the log's mark is lost")
	}
	return s.noteLostMark(nil)
}

func (s *storage) noteLostMark(error) error {
	return replica.NoteDoubt(s.dir.Path, "the log's mark is lost: the log's former length is unknown")
}

var errState = errors.New("the checkpoint is damaged")

// openCheckpoint loads the last saved state. It sets a damaged checkpoint aside. That loses nothing,
// because the cluster rebuilds the state from a snapshot and the log.
func (s *storage) openCheckpoint() error {
	if gcOurs() {
		debug.SetGCPercent(loadPercent)
		defer tuneGC()
	}
	path := s.dir.Join(checkpointName)
	err := s.loadState(path)
	if !errors.Is(err, errState) {
		return err
	}
	aside := fmt.Sprintf("%s.damaged-%d", checkpointName, time.Now().UnixNano())
	s.log.Error("the checkpoint is damaged; setting it aside and rebuilding the state from snapshot and log",
		"error", err, "kept_as", s.dir.Join(aside))
	if err := s.dir.Rename(checkpointName, aside); err != nil {
		return fmt.Errorf("set a damaged checkpoint aside: %w", err)
	}
	return s.loadState(path)
}

// loadState opens the checkpoint. It returns errState if the checkpoint is damaged.
func (s *storage) loadState(path string) (err error) {
	s.store, err = checkpoint.Open(path, checkpoint.Config{Fatal: s.fatalDisk, Room: s.spaceForState})
	if errors.Is(err, checkpoint.ErrDamaged) {
		return fmt.Errorf("%w: %w", errState, err)
	}
	if err != nil {
		return err
	}
	s.machine, err = fsm.Open(s.store, fsm.Config{})
	if err == nil {
		return nil
	}
	if !isTooNew(err) && !errors.Is(err, syscall.EIO) {
		// Only this node writes the checkpoint, so any other error means damage.
		err = fmt.Errorf("%w: %w", errState, err)
	}
	err = errors.Join(fmt.Errorf("%s: %w", path, err), s.store.Close())
	s.store = nil
	return err
}

// closeFiles writes a last checkpoint and closes the open files. Nothing may be applied concurrently.
func (s *storage) closeFiles() (err error) {
	s.closing.Store(true)
	if s.machine != nil {
		err = s.machine.Checkpoint()
	}
	if s.store != nil {
		err = errors.Join(err, s.store.Close())
	}
	if s.wal != nil {
		err = errors.Join(err, s.wal.Close())
	}
	return err
}

func (s *storage) unlock() error {
	if s.lock == nil {
		return nil
	}
	return s.lock.Unlock()
}

// missing reports whether a file is known not to exist. An unreadable file is not missing.
func missing(dir datadir.Dir, name string) bool {
	_, err := dir.FS.Stat(dir.Join(name))
	return errors.Is(err, fs.ErrNotExist)
}

// isFresh reports whether no node has run in the directory yet.
func isFresh(dir datadir.Dir) bool {
	return missing(dir, cleanStopName) && missing(dir, logDir) && missing(dir, checkpointName) && missing(dir, "identity")
}

// takeCleanStop reports whether the last stop was clean. It removes the marker durably, so that a later
// crash counts as unclean.
func takeCleanStop(dir datadir.Dir) (clean bool, err error) {
	return !missing(dir, cleanStopName), dir.Remove(cleanStopName)
}

// leaveCleanStop writes the marker. It is the last step of a drain.
func leaveCleanStop(dir datadir.Dir) error { return dir.Write(cleanStopName, nil) }
