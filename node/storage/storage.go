package storage

import (
	"cmp"
	"errors"
	"io/fs"
	"log/slog"
	"sync/atomic"

	"github.com/prometheus/client_golang/prometheus"

	"penstock/cluster/clock"
	"penstock/cluster/datadir"
	"penstock/cluster/replica"
	"penstock/dlq"
	"penstock/fsm"
	"penstock/fsm/checkpoint"
	"penstock/internal/vfs"
	"penstock/node/config"
	"penstock/node/storage/backup"
	"penstock/wal"
	"penstock/wal/bucket"
)

// Names in the data directory.
const (
	logDir         = "wal"
	checkpointName = "fsm.db"
	// A drained node leaves this file behind. If it is missing at startup, the last stop was unclean. That is only reported
	// to the operator: recovery does not depend on it, because each part checks its own files at every start.
	cleanStopName = "clean-stop"
)

// Host is the machine under a node's storage. The zero value is the real one.
type Host struct {
	FS    vfs.FS
	Clock clock.Source
	// Bucket takes the place of the store that wal.s3 names.
	Bucket bucket.Store
	// BackupBucket takes the place of the store that backup.s3 names.
	BackupBucket bucket.Store
	// MemoryBytes is the memory that the node may use, or 0 if unknown. The node never looks it up by itself, so that tests
	// and the simulator behave the same on every machine.
	MemoryBytes int64
}

// Storage is the log and the state in a locked data directory. A running node builds on it. Offline
// recovery uses it alone. The exported fields are read-only, and do not change once log and state are open.
type Storage struct {
	Dir    datadir.Dir
	Memory MemoryLimits

	// Set by Claim.
	Lock       *datadir.DirLock
	Fresh      bool // the directory held no state
	CleanStart bool // the last process drained

	// Set by Home.Open.
	WAL     *wal.Log
	Machine *fsm.Machine

	cfg      config.Config // as it was at startup
	host     Host
	log      *slog.Logger
	fatal    func(exitCode int, err error)
	store    *checkpoint.Store
	rewriter rewriter
	closing  atomic.Bool // the log no longer grows
}

// New returns a Storage without touching any file. fatal must end the process.
func New(cfg config.Config, host Host, log *slog.Logger, fatal func(int, error)) *Storage {
	if host.Clock.Wall == nil {
		host.Clock = clock.System()
	}
	return &Storage{
		Dir:    datadir.On(host.FS, cfg.Node.DataDir),
		Memory: memoryLimits(cfg, host.MemoryBytes),
		cfg:    cfg,
		host:   host,
		log:    log,
		fatal:  fatal,
	}
}

// CheckVersion returns an error with the code datadir.ExitVersion if another version wrote the data directory, the log or
// the dead-letter directory. It checks all three, because each may be a separate volume. It only reads.
func CheckVersion(cfg config.Config, host Host) error {
	dir := datadir.On(host.FS, cfg.Node.DataDir)
	err := cmp.Or(
		replica.CheckVersion(dir),
		cacheMarkerFile(dir).CheckVersion(),
		wal.CheckVersion(dir.FS, dir.Join(logDir)),
		dlq.CheckVersion(dir.FS, cfg.DeadLetterDirectory()),
	)
	if err == nil && isFresh(dir) { // nothing else says which version wrote the dead letters
		err = dlq.CheckIdentified(dir.FS, cfg.DeadLetterDirectory())
	}
	if err != nil {
		return OpenError("data directory "+dir.Path, err)
	}
	return nil
}

// lock locks the data directory. It checks the version first, because even the lock is a file.
func (s *Storage) lock() (err error) {
	if err := CheckVersion(s.cfg, s.host); err != nil {
		return err
	}
	if s.Lock, err = s.Dir.Lock(); err != nil {
		return OpenError("data directory", err)
	}
	return nil
}

// Claim locks the data directory, and finds out how the last process left it. Call Unlock even after an error.
func (s *Storage) Claim() (err error) {
	if err = s.lock(); err != nil {
		return err
	}
	if err = backup.CheckFinished(s.Dir); err != nil {
		return err
	}

	// A start has to write a few small files, so on a nearly full disk it first deletes the reserves kept for that purpose.
	if err = freeAtStart(s.Dir); err != nil {
		return datadir.ExitDuring(datadir.ExitDisk, "start on a full disk", err)
	}

	// isFresh looks at the clean-stop marker, so it must run before the marker is removed.
	s.Fresh = isFresh(s.Dir)
	if s.CleanStart, err = takeCleanStop(s.Dir); err != nil {
		return datadir.ExitDuring(datadir.ExitDisk, "start", err)
	}
	return nil
}

// fatalDisk ends the process after a disk fault. A checkpoint may also be the first to report an entry
// from a newer version.
func (s *Storage) fatalDisk(err error) {
	code := datadir.ExitDisk
	if IsOtherVersion(err) {
		code = datadir.ExitVersion
	}
	s.fatal(code, err)
}

func (s *Storage) walConfig() wal.Config {
	return wal.Config{
		FS:           s.host.FS,
		SegmentBytes: int64(s.cfg.WAL.SegmentBytes),
		MaxBytes:     logLimit(s.cfg),
		CacheBytes:   s.Memory.walCache,
		SegmentSpan:  s.Deadline().SegmentSpan(),
		TimeOf:       s.timeOfEntry,
		EraseEvery:   s.Deadline().Interval(),
		Logger:       s.log,
		Fatal:        s.fatalDisk,
	}
}

// logUse says who opens the log.
type logUse int

const (
	forCommand logUse = iota // an offline command: every entry is verified
	forNode                  // a running node: old segments are taken from their indexes, and space is reserved
)

// openWAL opens the log even if it is damaged, because the other nodes may have the lost entries. Before Raft starts, the
// cluster repairs the damage, gives the entries up, or fails the start.
func (s *Storage) openWAL(use logUse, markLost func(error) error, metrics prometheus.Registerer) (err error) {
	if err := finishLogSwap(s.Dir, s.log); err != nil {
		return err
	}

	cfg := s.walConfig()
	cfg.AllowDamage = true
	cfg.MarkLost = markLost
	if use == forNode {
		cfg.Indexes = true
		cfg.ReserveBytes = cfg.SegmentBytes
	}
	cfg.Registerer = metrics

	s.WAL, err = wal.Open(s.Dir.Join(logDir), cfg)
	return err
}

// markLost is called if the log's mark, which records how far the log was durable, is missing or unreadable. Acknowledged
// entries could then be gone from the end without a trace, so the node is put in doubt and must catch up from a leader
// before it votes again. A cluster of one has no leader to catch up from, so its start fails.
func (s *Storage) markLost(error) error {
	if s.cfg.Single() {
		return datadir.OnlyCopy("the log's mark is lost")
	}
	return s.noteLostMark(nil)
}

func (s *Storage) noteLostMark(error) error {
	return replica.NoteDoubt(s.Dir, "the log's mark is lost: the log's former length is unknown")
}

// CloseFiles writes a last checkpoint and closes the open files. Nothing may be applied concurrently.
func (s *Storage) CloseFiles() (err error) {
	// The log no longer grows, so the last checkpoint may use the disk space that was kept free for the log.
	s.closing.Store(true)
	if s.Machine != nil {
		err = s.checkpoint()
	}
	if errors.Is(err, fsm.ErrDamaged) {
		err = nil // the next start sets the file aside, and rebuilds the state from a snapshot and the log
	}

	if s.store != nil {
		err = errors.Join(err, s.store.Close())
	}
	if s.WAL != nil {
		err = errors.Join(err, s.WAL.Close())
	}
	return err
}

// Unlock releases the data directory, if it is locked.
func (s *Storage) Unlock() error {
	if s.Lock == nil {
		return nil
	}
	return s.Lock.Unlock()
}

// MarkCleanStop writes the marker that the next start looks for. Call it after CloseFiles and before Unlock.
func (s *Storage) MarkCleanStop() error { return s.Dir.Write(cleanStopName, nil) }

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
