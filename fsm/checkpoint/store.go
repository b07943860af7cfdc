// Package checkpoint implements fsm.Store with one bbolt file, plus a ".new" file during Replace.
//
// Writes are atomic and fsynced, and do not affect open views. A later format yields ErrTooNew. An unreadable
// file yields ErrDamaged instead of a panic. The rows are opaque here; fsm verifies their hash.
//
// Bucket "penstock" holds "format" (u32le) and "head". Each table has a bucket whose name is the table's
// number as one byte. To make commits cheaper, bbolt's freelist is not stored but rebuilt on open.
package checkpoint

import (
	"cmp"
	"encoding/binary"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"syscall"
	"time"

	bolt "go.etcd.io/bbolt"
	bolterrors "go.etcd.io/bbolt/errors"

	"penstock/fsm"
	"penstock/internal/chaos"
	"penstock/internal/vfs"
	"penstock/internal/watchdog"
)

// Config configures a Store. The zero value is valid.
type Config struct {
	// FS is the file system, default vfs.OS.
	FS vfs.FS
	// Stall is how long a write or fsync may take before Fatal is called (I11). Time during which the process
	// is paused does not count. Default 10 s.
	Stall time.Duration
	// Fatal is called when a write stalls; it must end the process. Default: panic.
	Fatal func(error)
	// FreeSpace, if set, returns the bytes by which the file may grow. Write fails early if it might need more.
	FreeSpace func() int64
}

const (
	format       = 1
	defaultStall = 10 * time.Second
	lockTimeout  = time.Second
	replaceBytes = 8 << 20 // of rows in one transaction of Replace
)

var (
	bucketMeta = []byte("penstock")
	keyFormat  = []byte("format")
	keyHead    = []byte("head")
)

// ErrInUse means that another process has the file open.
var ErrInUse = errors.New("checkpoint is in use by another process")

// ErrTooNew means that a later version of Penstock wrote the file.
var ErrTooNew = errors.New("checkpoint was written by a later version of Penstock")

// Store is one bbolt file.
type Store struct {
	path string
	cfg  Config

	mu struct {
		sync.Mutex
		file      *file // nil once closed
		pathCheck vfs.PathCheck
	}
}

var _ fsm.Store = (*Store)(nil)

// Open opens or creates the file.
func Open(path string, cfg Config) (*Store, error) {
	cfg.FS = vfs.AwaitDescriptors(cmp.Or(cfg.FS, vfs.OS))
	if cfg.Stall <= 0 {
		cfg.Stall = defaultStall
	}
	if cfg.Fatal == nil {
		cfg.Fatal = func(err error) { panic(err) }
	}

	// Remove the leftover of an interrupted Replace.
	if err := cfg.FS.Remove(path + ".new"); err != nil && !errors.Is(err, os.ErrNotExist) {
		return nil, fmt.Errorf("open checkpoint: %w", err)
	}

	// The node deletes log that the checkpoint covers, so it must not see a checkpoint that is only in the page cache.
	if err := vfs.SyncAndDropCache(cfg.FS, path); err != nil {
		return nil, fmt.Errorf("open checkpoint: %w", err)
	}

	f, err := openFile(cfg.FS, path)
	if err != nil {
		return nil, fmt.Errorf("open checkpoint: %w", err)
	}
	if err := cfg.FS.SyncDir(filepath.Dir(path)); err != nil {
		return nil, errors.Join(fmt.Errorf("open checkpoint: %w", err), f.release())
	}

	s := &Store{path: path, cfg: cfg}
	s.mu.file = f
	return s, nil
}

// minWriteRate is the pace, in bytes a second, below which a disk counts as stalled.
const minWriteRate = 4 << 20

// watch calls Fatal unless done is called in time. The limit grows with the size of the write.
func (s *Store) watch(what string, bytes int) (done func()) {
	limit := s.cfg.Stall + time.Duration(bytes)*time.Second/minWriteRate
	return watchdog.Start(limit, func() {
		s.cfg.Fatal(fmt.Errorf("checkpoint: %s has taken longer than %s", what, limit))
	}).Stop
}

// Write implements fsm.Store. Running out of space modifies no live page, so it is safe to retry.
func (s *Store) Write(head []byte, rows []fsm.Row) error {
	err := s.write(head, rows)
	if lacksSpace(err) {
		err = fmt.Errorf("%w: %w", fsm.ErrNoSpace, err)
	}
	return err
}

// lacksSpace reports whether err means a full disk. It also checks the text, because bbolt does not wrap the errors from
// growing its file.
func lacksSpace(err error) bool {
	ends := func(cause error) bool { return strings.HasSuffix(err.Error(), ": "+cause.Error()) }
	return err != nil && (vfs.IsNoSpace(err) || ends(syscall.ENOSPC) || ends(syscall.EDQUOT))
}

// write stores the rows and the head in one transaction. It returns fsm.ErrNoSpace without writing if they might not fit.
func (s *Store) write(head []byte, rows []fsm.Row) error {
	size := 0
	for i := range rows {
		size += len(rows[i].Key) + len(rows[i].Value)
	}
	defer s.watch("a write", size)()

	f, err := s.acquire()
	if err != nil {
		return err
	}
	defer func() { _ = f.release() }()

	if s.cfg.FreeSpace != nil {
		if need := f.growth(int64(len(rows)), int64(size)); need > 0 && need > s.cfg.FreeSpace() {
			return fmt.Errorf("%w: it may need %d more bytes, but only %d are free beyond the space reserved for the log", fsm.ErrNoSpace, need, s.cfg.FreeSpace())
		}
	}

	err = f.db.Update(func(tx *bolt.Tx) error {
		for _, r := range rows {
			if err := putRow(tx, r); err != nil {
				return err
			}
		}
		chaos.Point("fsm.before_checkpoint")
		return tx.Bucket(bucketMeta).Put(keyHead, head)
	})
	if err != nil {
		return fmt.Errorf("write checkpoint: %w", err)
	}
	return nil
}

func putRow(tx *bolt.Tx, r fsm.Row) error {
	b, err := tx.CreateBucketIfNotExists([]byte{r.Table})
	if err != nil {
		return err
	}

	if r.Value == nil {
		return b.Delete(r.Key)
	}
	return b.Put(r.Key, r.Value)
}

// Replace implements fsm.Store. It writes and fsyncs a new file, and renames it over the old one.
func (s *Store) Replace(head []byte, rows func(yield func(fsm.Row) bool)) error {
	next := s.path + ".new"
	if err := s.cfg.FS.Remove(next); err != nil && !errors.Is(err, os.ErrNotExist) {
		return fmt.Errorf("replace checkpoint: %w", err)
	}

	f, err := openFile(s.cfg.FS, next)
	if err != nil {
		return fmt.Errorf("replace checkpoint: %w", err)
	}
	if err := s.fill(f, head, rows); err != nil {
		return errors.Join(fmt.Errorf("replace checkpoint: %w", err), f.release())
	}

	s.mu.Lock()
	old := s.mu.file
	if old == nil {
		s.mu.Unlock()
		return errors.Join(errors.New("replace checkpoint: closed"), f.release())
	}
	err = errors.Join(s.cfg.FS.Rename(next, s.path), s.cfg.FS.SyncDir(filepath.Dir(s.path)))
	if err == nil {
		s.mu.file = f
		s.mu.pathCheck = vfs.PathCheck{}
	}
	s.mu.Unlock()
	if err != nil {
		return errors.Join(fmt.Errorf("replace checkpoint: %w", err), f.release())
	}

	return old.release()
}

// fill writes the rows in transactions of a bounded size, each watched, and the head with the last one.
func (s *Store) fill(f *file, head []byte, rows func(yield func(fsm.Row) bool)) error {
	tx, err := f.db.Begin(true)
	if err != nil {
		return err
	}

	size := 0
	rows(func(r fsm.Row) bool {
		// bbolt keeps the value until the commit, and rows reuses it.
		r.Value = append(make([]byte, 0, len(r.Value)), r.Value...)
		if err = putRow(tx, r); err != nil {
			return false
		}

		size += len(r.Key) + len(r.Value)
		if size < replaceBytes {
			return true
		}

		size = 0
		if err = s.commit(tx); err != nil {
			return false
		}
		tx, err = f.db.Begin(true)
		return err == nil
	})
	if err != nil {
		if tx != nil {
			_ = tx.Rollback() // report the first error
		}
		return err
	}

	if err := tx.Bucket(bucketMeta).Put(keyHead, head); err != nil {
		return errors.Join(err, tx.Rollback())
	}
	return s.commit(tx)
}

func (s *Store) commit(tx *bolt.Tx) error {
	defer s.watch("a commit", replaceBytes)()
	return tx.Commit()
}

// Close closes the file. Views that are open keep it until they are closed.
func (s *Store) Close() error {
	s.mu.Lock()
	f := s.mu.file
	s.mu.file = nil
	s.mu.Unlock()

	if f == nil {
		return nil
	}
	return f.release()
}

// CheckFile returns vfs.ErrMisplaced if the file was moved or deleted, so that a restart would not find it.
func (s *Store) CheckFile() error {
	s.mu.Lock()
	defer s.mu.Unlock()

	if s.mu.file == nil {
		return nil
	}
	if err := s.mu.pathCheck.CheckFile(s.cfg.FS.Stat, s.path, s.mu.file.raw); err != nil {
		return fmt.Errorf("checkpoint: %w", err)
	}
	return nil
}

func (s *Store) acquire() (*file, error) {
	s.mu.Lock()
	defer s.mu.Unlock()

	if s.mu.file == nil {
		return nil, errors.New("checkpoint is closed")
	}
	s.mu.file.retain()
	return s.mu.file, nil
}

// file is a reference-counted bbolt file, held by the store and by each open view.
type file struct {
	db  *bolt.DB
	raw *os.File // the one under db
	mu  struct {
		sync.Mutex
		holders int
	}
}

// growth estimates the worst-case growth for a write: each row may copy a page, and pages may be half full.
// Free pages count only if they are plentiful, because large values need contiguous ones.
func (f *file) growth(rows, bytes int64) int64 {
	used, free, page := f.pages()
	need := min(rows, used) + 2*(bytes/page) + overheadPages
	if free >= 4*need {
		return 0
	}
	return need * page
}

// overheadPages is an allowance, in pages, for branch and metadata pages.
const overheadPages = 32

// pages returns the used and free page counts and the page size. Info must run inside a transaction, because
// it reads the memory map and would crash if a concurrent write remapped it.
func (f *file) pages() (used, free, page int64) {
	stats := f.db.Stats()
	free = int64(stats.FreePageN + stats.PendingPageN)
	_ = f.db.View(func(tx *bolt.Tx) error { // cannot fail on an open file
		page = int64(f.db.Info().PageSize)
		used = tx.Size()/page - free
		return nil
	})
	return used, free, page
}

// Size returns the bytes in use, and the possible growth from writing unsaved bytes of rows.
func (s *Store) Size(unsaved int64) (used, growth int64) {
	f, err := s.acquire()
	if err != nil {
		return 0, 0
	}
	defer func() { _ = f.release() }()

	pages, _, page := f.pages()
	return pages * page, f.growth(pages, unsaved)
}

func (f *file) retain() {
	f.mu.Lock()
	f.mu.holders++
	f.mu.Unlock()
}

func (f *file) release() error {
	f.mu.Lock()
	f.mu.holders--
	last := f.mu.holders == 0
	f.mu.Unlock()

	if !last {
		return nil
	}
	return f.db.Close()
}

func openFile(fsys vfs.FS, path string) (_ *file, err error) {
	if err := verify(fsys, path); err != nil {
		return nil, err
	}

	var raw *os.File
	defer func() {
		// After a panic, closing bbolt may block forever. Closing the raw file releases its lock.
		if errors.Is(err, errPanic) && raw != nil {
			_ = raw.Close()
		}
	}()
	defer catch(path, &err)

	db, err := bolt.Open(path, 0o600, &bolt.Options{
		Timeout:        lockTimeout,
		NoFreelistSync: true,
		FreelistType:   bolt.FreelistMapType,
		OpenFile: func(name string, flag int, perm os.FileMode) (f *os.File, err error) {
			raw, err = fsys.OpenMapped(name, flag, perm)
			return raw, err
		},
	})
	if errors.Is(err, bolterrors.ErrTimeout) {
		return nil, fmt.Errorf("%s: %w", path, ErrInUse)
	}
	if err != nil {
		return nil, fmt.Errorf("%s: %w", path, err)
	}

	if err := checkFormat(db); err != nil {
		return nil, errors.Join(fmt.Errorf("%s: %w", path, err), db.Close())
	}

	f := &file{db: db, raw: raw}
	f.mu.holders = 1
	return f, nil
}

// checkFormat writes the format into a new file and rejects any other.
func checkFormat(db *bolt.DB) error {
	var have []byte
	err := db.View(func(tx *bolt.Tx) error {
		if b := tx.Bucket(bucketMeta); b != nil {
			have = append([]byte{}, b.Get(keyFormat)...)
		}
		return nil
	})
	if err != nil {
		return err
	}

	if have == nil {
		return db.Update(func(tx *bolt.Tx) error {
			b, err := tx.CreateBucket(bucketMeta)
			if err != nil {
				return err
			}
			return b.Put(keyFormat, binary.LittleEndian.AppendUint32(nil, format))
		})
	}

	if len(have) != 4 {
		return fmt.Errorf("%w: format of %d bytes", ErrDamaged, len(have))
	}
	if v := binary.LittleEndian.Uint32(have); v != format {
		return fmt.Errorf("format %d, this binary knows %d: %w", v, format, ErrTooNew)
	}
	return nil
}
