package dlq

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"log/slog"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"penstock/internal/chaos"
	"penstock/internal/formats"
	"penstock/internal/vfs"
	"penstock/internal/waitlock"
)

// Errors of a volume.
var (
	// ErrFull means that the volume is at its limit or the channel at its quota, and nothing was written. To free space,
	// replay or discard records.
	ErrFull = errors.New("dead-letter volume is full")

	// ErrForeign means that the directory is the volume of another node.
	ErrForeign = errors.New("dead-letter volume belongs to another node")

	// ErrClosed means that the volume was closed.
	ErrClosed = errors.New("dead-letter volume is closed")
)

// errIdentity reports an unreadable VOLUME file. It disables the volume but does not stop the node.
var errIdentity = errors.New("is damaged")

// Config configures a Volume. NodeID is required.
type Config struct {
	NodeID string
	FS     vfs.FS // nil: the real one

	// MaxFiles limits the number of sealed files (default 100), and MaxBytes the total size (default 5 GiB).
	MaxFiles int
	MaxBytes int64

	// SegmentBytes is the size at which the active file is sealed. Default 32 MiB.
	SegmentBytes int64
	// SealAge is the age at which Maintain seals the active file. Default 10 minutes.
	SealAge time.Duration

	// MaxAge is exported as a metric, so that an alert can compare it with the age of the oldest record. It deletes nothing.
	MaxAge time.Duration

	// MaxLineBytes is the maximum length of a record. Default 64 MiB.
	MaxLineBytes int
	Now          func() time.Time // for ages in metrics; nil: time.Now
	Logger       *slog.Logger
	Registerer   prometheus.Registerer
}

// Volume is this node's dead-letter volume. It is safe for concurrent use.
type Volume struct {
	cfg     Config
	fs      vfs.FS
	dir     string
	log     *slog.Logger
	lock    io.Closer
	metrics *metrics

	// mu is held during I/O, so appends are serialized and a slow disk delays every caller.
	mu          waitlock.Mutex
	sealed      []segment     // in order of number
	next        uint64        // the number that the active file will get; never reused by this process
	active      segment       // its size counts only durable bytes
	activeSince time.Time     // of its first record
	file        vfs.File      // of the active segment; nil while there is none open
	place       vfs.PathCheck // of file
	index       index
	losses      uint64 // see Losses

	broken       bool  // the active file may hold more than its durable size
	dirUnsynced  bool  // a name may not be durable yet
	failing      error // the last write error, other than ErrFull
	unopened     bool  // not opened yet; failing has the reason
	pruneFailing bool  // see Stats
	closed       bool
	rejected     map[string]rejection // the last one of each channel, for rejectionTTL

	replays      []Change       // failed replays that are not written yet, oldest first
	replaysSince time.Time      // when the oldest of them was noted
	replaysMu    waitlock.Mutex // is held while they are written, and taken before mu

	hasNoted       bool // the file notedName may exist
	replaysUnsaved bool // replays differs from that file

	// mergeMu keeps a record from being added or handed over while another one of its id is merged. It is taken first.
	mergeMu waitlock.Mutex
}

const (
	lockName       = "LOCK"
	identityName   = "VOLUME"
	activeName     = "active.jsonl"
	quarantineName = "quarantine.jsonl"
	tmpSuffix      = ".tmp"

	fileMode = 0o600 // records hold payloads
	dirMode  = 0o700
)

// Open locks and recovers the volume.
//
// If an existing volume is temporarily unusable (read-only, disk full, I/O error), Open still succeeds, so
// that the node can vote and replicate. The volume is then Failing and empty until Probe opens it.
func Open(dir string, cfg Config) (*Volume, error) {
	v := &Volume{cfg: cfg.withDefaults(), dir: dir, next: 1, index: newIndex(), rejected: map[string]rejection{}}
	v.fs = v.cfg.FS
	v.log = v.cfg.Logger.With("volume", dir)
	v.metrics = newMetrics(v)

	if cfg.NodeID == "" {
		return nil, errors.New("open dead-letter volume: no node id")
	}

	if err := v.open(); err != nil {
		if !v.isTransient(err) {
			return nil, errors.Join(fmt.Errorf("open dead-letter volume %s: %w", dir, err), v.unlock())
		}
		v.log.Error("dead-letter volume cannot be opened; this node owns no emitters until it can", "error", err)
	}

	if reg := v.cfg.Registerer; reg != nil {
		if err := reg.Register(v.metrics); err != nil {
			return nil, errors.Join(fmt.Errorf("open dead-letter volume: %w", err), v.unlock())
		}
	}
	return v, nil
}

// open locks the directory and loads its files. It may be called again after an error, and keeps the lock in between.
func (v *Volume) open() (err error) {
	v.sealed = nil
	v.next = 1
	v.active = segment{}
	v.index = newIndex()

	defer func() {
		v.failing = err
		v.unopened = err != nil
		if v.unopened {
			v.sealed, v.index = nil, newIndex() // do not expose a partial index
		}
	}()

	if err := v.fs.MkdirAll(v.dir, dirMode); err != nil {
		return err
	}
	if v.lock == nil {
		if v.lock, err = v.fs.Lock(v.path(lockName)); err != nil {
			v.lock = nil
			return err
		}
	}

	if err := v.checkIdentity(); err != nil {
		return err
	}
	if err := v.recover(); err != nil {
		return err
	}
	return v.restoreReplays()
}

// checkDirectory opens the volume again, with a new lock, if its directory was moved, removed or emptied.
func (v *Volume) checkDirectory() error {
	if _, err := v.fs.Stat(v.path(identityName)); !errors.Is(err, fs.ErrNotExist) {
		return nil // the caller's next operation reports any other error
	}

	v.log.Warn("dead-letter directory was moved or removed externally; creating it again")
	if err := errors.Join(v.closeFile(), v.unlock()); err != nil {
		v.log.Debug("close the files of the previous dead-letter directory", "error", err)
	}
	v.lock = nil
	v.broken = false
	v.losses++

	next := v.next + 1
	err := v.open()
	v.next = max(v.next, next)
	return err
}

// isTransient reports whether err is a disk fault on an existing volume, not a configuration error.
func (v *Volume) isTransient(err error) bool {
	for _, permanent := range []error{vfs.ErrLocked, ErrForeign, formats.ErrOtherVersion, fs.ErrPermission} {
		if errors.Is(err, permanent) {
			return false
		}
	}

	_, err = v.fs.Stat(v.path(identityName))
	return !errors.Is(err, fs.ErrNotExist)
}

func (v *Volume) unlock() error {
	if v.lock == nil {
		return nil
	}
	return v.lock.Close()
}

func (c Config) withDefaults() Config {
	if c.FS == nil {
		c.FS = vfs.OS
	}
	if c.MaxFiles == 0 {
		c.MaxFiles = 100
	}
	if c.MaxBytes == 0 {
		c.MaxBytes = 5 << 30
	}
	if c.SegmentBytes == 0 {
		c.SegmentBytes = 32 << 20
	}
	if c.SealAge == 0 {
		c.SealAge = 10 * time.Minute
	}
	if c.MaxLineBytes == 0 {
		c.MaxLineBytes = 64 << 20
	}
	if c.Now == nil {
		c.Now = time.Now
	}
	if c.Logger == nil {
		c.Logger = slog.New(slog.DiscardHandler)
	}
	return c
}

func (v *Volume) path(name string) string { return filepath.Join(v.dir, name) }

// identity is the content of the file VOLUME.
type identity struct {
	Format uint32 `json:"format"`
	Node   string `json:"node"`
}

func (id identity) checkVersion(dir string) error {
	return formats.Check("the dead-letter directory "+dir, id.Format, formats.Version)
}

// CheckVersion returns formats.ErrOtherVersion if another version wrote the volume in dir. It only reads, and
// needs no lock. All other faults are left to Open.
func CheckVersion(fsys vfs.FS, dir string) error {
	var id identity
	b, err := vfs.ReadFile(fsys, filepath.Join(dir, identityName))
	if err != nil || json.Unmarshal(b, &id) != nil {
		return nil
	}
	return id.checkVersion(dir)
}

// ErrUnidentified means that a directory has records, but no readable identity that says which build and node wrote them.
var ErrUnidentified = errors.New("has records but no readable " + identityName)

// CheckIdentified returns ErrUnidentified if that is true of dir. A new node must call it before Open, which would adopt
// the records, and the node would then prune them as unknown. It only reads. All other faults are left to Open.
func CheckIdentified(fsys vfs.FS, dir string) error {
	if b, err := vfs.ReadFile(fsys, filepath.Join(dir, identityName)); err == nil && json.Unmarshal(b, new(identity)) == nil {
		return nil
	}

	entries, _ := fsys.ReadDir(dir)
	for _, entry := range entries {
		if info, err := entry.Info(); err == nil && info.Size() > 0 && strings.HasSuffix(entry.Name(), sealedSuffix) {
			return fmt.Errorf("the dead-letter directory %s %w, and was left unchanged: move its files elsewhere", dir, ErrUnidentified)
		}
	}
	return nil
}

// checkIdentity rejects another node's volume, and creates the identity of a new one.
func (v *Volume) checkIdentity() error {
	b, err := vfs.ReadFile(v.fs, v.path(identityName))
	if errors.Is(err, fs.ErrNotExist) {
		b, err = json.Marshal(identity{Format: formats.Version, Node: v.cfg.NodeID})
		if err != nil {
			return err
		}
		return vfs.WriteFileAtomic(v.fs, v.path(identityName), append(b, '\n'), fileMode)
	}
	if err != nil {
		return err
	}

	var id identity
	if err := json.Unmarshal(b, &id); err != nil {
		return fmt.Errorf("%s %w (%w); if the volume belongs to node %s, remove that file", identityName, errIdentity, err, v.cfg.NodeID)
	}
	if err := id.checkVersion(v.dir); err != nil {
		return err
	}
	if id.Node != v.cfg.NodeID {
		return fmt.Errorf("%w: its owner is %q, but this node is %q", ErrForeign, id.Node, v.cfg.NodeID)
	}
	return nil
}

// Append writes records to the volume, and returns nil once they and their file's name are durable. All records must be of
// one channel. It returns ErrFull if they exceed that channel's quota.
//
// After an error, any of the records may have been written. Retrying is safe, because the latest record of an id wins.
func (v *Volume) Append(ctx context.Context, records []Record) error {
	return v.appendRecords(ctx, records, overdraft{})
}

// appendRecords is Append with an overdraft.
func (v *Volume) appendRecords(ctx context.Context, records []Record, extra overdraft) error {
	if len(records) == 0 {
		return nil
	}

	var lines []byte
	var err error
	for i := range records {
		if lines, err = records[i].AppendLine(lines); err != nil {
			return err
		}
	}

	if extra == (overdraft{}) && !slices.ContainsFunc(records, func(r Record) bool { return r.State != Parked }) {
		extra = v.marginOfParked()
	}

	err = v.appendLines(ctx, lines, records, extra)
	if errors.Is(err, ErrFull) {
		v.noteRejection(records[0].Channel, int64(len(lines)))
	}
	return err
}

func (v *Volume) appendLines(ctx context.Context, lines []byte, records []Record, extra overdraft) error {
	v.mu.Lock()
	defer v.mu.Unlock()

	if err := ctx.Err(); err != nil {
		return err
	}
	if v.closed {
		return ErrClosed
	}
	if v.unopened {
		return fmt.Errorf("append to dead-letter volume: not open: %w", v.failing)
	}

	if err := v.append(records[0].Channel, lines, extra); err != nil {
		v.metrics.writeFailures.Inc()
		if !errors.Is(err, ErrFull) {
			v.failing = err
		}
		return fmt.Errorf("append to dead-letter volume: %w", err)
	}

	v.markHealthy()
	offset := v.active.size - int64(len(lines))
	for i, line := range slices.Collect(bytes.Lines(lines)) {
		v.count(&v.active, v.next, offset, &records[i])
		offset += int64(len(line))
	}

	if v.active.size >= v.cfg.SegmentBytes {
		if err := v.seal(); err != nil {
			// The records are durable. The next append repairs the file first.
			v.broken = true
			v.log.Warn("dead-letter file cannot be sealed", "error", err)
		}
	}
	return nil
}

// count adds the record at an offset to the index and to the statistics of segment s, which has the given number.
func (v *Volume) count(s *segment, number uint64, offset int64, r *Record) {
	s.note(r.EmitterRef, r.State, r.At)

	// When an older file is read again, the records of later files still supersede its own.
	hash := hashID([]byte(r.ID))
	if latest, held := v.index.at[hash]; held && latest.number() > number {
		s.replaced++
		return
	}

	before, duplicate := v.index.put(hash, newIndexEntry(number, offset, r.State))
	switch {
	case !duplicate:
	case before == number:
		s.replaced++
	default:
		for i := range v.sealed {
			if v.sealed[i].number == before {
				v.sealed[i].replaced++
			}
		}
	}
}

// append writes lines at the durable end of the active file.
func (v *Volume) append(channel string, lines []byte, extra overdraft) error {
	if err := v.checkDirectory(); err != nil {
		return err
	}
	if err := v.checkActive(); err != nil {
		return err
	}
	if v.broken {
		if err := v.repairActive(); err != nil {
			return err
		}
	}
	if err := v.checkSpace(channel, int64(len(lines)), extra); err != nil {
		return err
	}

	fresh := v.file == nil
	if fresh {
		f, err := v.fs.OpenFile(v.path(activeName), os.O_RDWR|os.O_CREATE|os.O_TRUNC, fileMode)
		if err != nil {
			return err
		}
		v.file = f
		v.active = segment{}
		v.activeSince = v.cfg.Now()
		v.place = vfs.PathCheck{}

		// The first check records the identity of the file, which later checks compare against.
		v.activeReplaced()
	}

	_, err := v.file.WriteAt(lines, v.active.size)
	if err == nil {
		err = v.file.Sync()
	}
	if err == nil && fresh {
		err = v.fs.SyncDir(v.dir)
	}
	if err != nil {
		// Trust only the durable part of this file, and never write through this handle again. The torn line goes at once, because
		// a start on a full disk could not quarantine it, and would then prune nothing.
		v.broken = true
		return errors.Join(err, v.file.Truncate(v.active.size), v.closeFile())
	}

	// The lines are durable, so they now count towards the file's size.
	v.active.size += int64(len(lines))
	v.active.modified = v.modTime(activeName)
	v.active.charge(channel, int64(len(lines)))
	chaos.Point("dlq.after_fsync")
	return nil
}

// repairActive truncates the active file to its durable size and seals it, after a failed write or fsync.
func (v *Volume) repairActive() error {
	if err := v.closeFile(); err != nil {
		v.log.Debug("close active dead-letter file", "error", err)
	}

	f, err := v.fs.OpenFile(v.path(activeName), os.O_RDWR, fileMode)
	if errors.Is(err, fs.ErrNotExist) && v.active.size == 0 {
		v.broken = false
		return nil
	}
	if err != nil {
		return err
	}

	err = f.Truncate(v.active.size)
	if err == nil {
		err = f.Sync()
	}
	if err = errors.Join(err, f.Close()); err != nil {
		return err
	}

	if v.active.size > 0 {
		if err := v.seal(); err != nil {
			return err
		}
	}
	v.broken = false
	return nil
}

// seal renames the active file to its sealed name.
func (v *Volume) seal() error {
	if err := v.closeFile(); err != nil {
		return err
	}
	if err := v.moveAside(sealedName(v.next)); err != nil {
		return err
	}
	if err := v.fs.Rename(v.path(activeName), v.path(sealedName(v.next))); err != nil {
		return err
	}
	chaos.Point("dlq.in_rotation")

	v.addSealed(v.active, v.next)
	v.active = segment{}
	return v.fs.SyncDir(v.dir)
}

func (v *Volume) addSealed(s segment, number uint64) {
	s.number = number
	s.modified = v.modTime(sealedName(number))
	v.sealed = append(v.sealed, s)
	v.next = number + 1
}

func (v *Volume) closeFile() error {
	if v.file == nil {
		return nil
	}
	f := v.file
	v.file = nil
	return f.Close()
}

// Close writes the noted replays and unlocks the volume. The next Open seals the active file.
func (v *Volume) Close() error {
	if err := v.writeReplays(context.Background()); err != nil {
		v.log.Warn("cannot write failed replays to the dead-letter volume", "error", err)
	}

	v.mu.Lock()
	defer v.mu.Unlock()

	if v.closed {
		return nil
	}

	v.closed = true
	if v.cfg.Registerer != nil {
		v.cfg.Registerer.Unregister(v.metrics)
	}
	return errors.Join(v.closeFile(), v.unlock())
}
