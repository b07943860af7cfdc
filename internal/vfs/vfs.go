package vfs

import (
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"strings"
	"syscall"
)

// ErrLocked is returned by [FS.Lock] when another holder has the lock.
var ErrLocked = errors.New("locked by another process")

// DiskFault reports whether err indicates a failing disk: an I/O error or a read-only file system.
//
// It also matches the end of the error's text, because bbolt does not wrap the errors that occur while it grows its file.
func DiskFault(err error) bool {
	is := func(fault error) bool {
		return errors.Is(err, fault) || strings.HasSuffix(err.Error(), ": "+fault.Error())
	}
	return err != nil && (is(syscall.EIO) || is(syscall.EROFS))
}

// File is one open file. ReadAt and WriteAt may be called from several
// goroutines at once; Read, Write and Seek share one position.
type File interface {
	io.Reader
	io.Writer
	io.Seeker
	io.ReaderAt
	io.WriterAt
	io.Closer

	// Sync makes the file's data and size durable, as fdatasync does. The file's name becomes durable only with SyncDir on
	// its directory. After an error, nothing may be assumed about what is on disk, and a later success proves nothing.
	Sync() error

	// Truncate sets the size, and new bytes read as zero. The change is durable after Sync.
	Truncate(size int64) error
	Stat() (fs.FileInfo, error)
	// Name returns the path the file was opened with.
	Name() string
}

// FS is a file system. Its methods may be called from several goroutines.
// Errors satisfy errors.Is with fs.ErrNotExist and fs.ErrExist as those of
// package os do.
type FS interface {
	// Open opens for reading.
	Open(name string) (File, error)
	// Create creates or truncates a file, and opens it for reading and writing.
	Create(name string) (File, error)
	// OpenFile takes the flags of package os.
	OpenFile(name string, flag int, perm fs.FileMode) (File, error)
	// OpenMapped is OpenFile for bbolt, which maps its file into memory.
	OpenMapped(name string, flag int, perm fs.FileMode) (*os.File, error)
	// CommitMapped calls commit, which runs one bbolt transaction on such a file. bbolt syncs the file itself, so this is
	// the only place where a simulated disk can make the transaction slow.
	CommitMapped(name string, commit func() error) error

	// Rename replaces newname if it exists. The change is durable after SyncDir.
	Rename(oldname, newname string) error

	// Remove deletes a file or an empty directory. The change is durable after SyncDir.
	Remove(name string) error

	// ReadDir lists a directory, sorted by name.
	ReadDir(name string) ([]fs.DirEntry, error)
	MkdirAll(name string, perm fs.FileMode) error
	Stat(name string) (fs.FileInfo, error)

	// SyncDir makes the names in a directory durable.
	SyncDir(name string) error

	// Lock takes an exclusive lock on a file, which it creates if necessary. If the lock is held elsewhere, it returns
	// ErrLocked without waiting. The lock is released when it is closed or the process ends.
	Lock(name string) (io.Closer, error)
}

// CacheDropper is implemented by files that can be evicted from the page cache. After DropCache, reads see what is on disk,
// as far as the operating system allows. It does not flush, so call Sync first. See the note on unclean stops in package
// wal.
type CacheDropper interface {
	DropCache() error
}

// SyncAndDropCache makes reads of a file return only what is durable. An earlier process may have ended before its fsync,
// or after a failed one, which can leave pages in the cache that the kernel will never write. A missing file is no error.
func SyncAndDropCache(fsys FS, name string) (err error) {
	f, err := fsys.OpenFile(name, os.O_RDWR, 0)
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, f.Close()) }()

	if err := f.Sync(); err != nil {
		return err
	}
	if cached, ok := f.(CacheDropper); ok {
		return cached.DropCache()
	}
	return nil
}

// Writeback is implemented by files whose content can be sent to the disk before a Sync, so that the Sync
// finds little to do.
type Writeback interface {
	// WriteOut writes a range to the disk and waits for it. Only Sync makes it durable.
	WriteOut(off, n int64) error
}

// FreeSpacer is implemented by file systems that know how much space is left.
type FreeSpacer interface {
	// FreeBytes returns the space available to this process on dir's file system.
	FreeBytes(dir string) (int64, error)
}

// IsNoSpace reports whether err is a temporary shortage rather than a disk fault: a full disk, an exhausted
// quota, or no free file descriptor.
func IsNoSpace(err error) bool {
	return errors.Is(err, syscall.ENOSPC) || errors.Is(err, syscall.EDQUOT) || NoDescriptor(err)
}

// FreeBytes returns the free space in dir, or errors.ErrUnsupported if fsys is not a FreeSpacer.
func FreeBytes(fsys FS, dir string) (int64, error) {
	if f, ok := fsys.(FreeSpacer); ok {
		return f.FreeBytes(dir)
	}
	return 0, fmt.Errorf("free space of %s: %w", dir, errors.ErrUnsupported)
}

// ReadFile reads a whole file.
func ReadFile(fsys FS, name string) (b []byte, err error) {
	f, err := fsys.Open(name)
	if err != nil {
		return nil, err
	}
	defer func() { err = errors.Join(err, f.Close()) }()
	return io.ReadAll(f)
}

// RemoveAll is os.RemoveAll for any file system. It follows no symbolic link, and a missing path is no error.
func RemoveAll(fsys FS, path string) error {
	err := fsys.Remove(path)
	if err == nil || errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	if !errors.Is(err, fs.ErrExist) { // only a directory that is not empty has this error
		return err
	}

	entries, _ := fsys.ReadDir(path) // Remove reports any problem again
	for _, e := range entries {
		if err := RemoveAll(fsys, filepath.Join(path, e.Name())); err != nil {
			return err
		}
	}
	return fsys.Remove(path)
}

// WriteFileAtomic replaces a whole file: a crash at any point leaves the old
// content or the new one, and on return the new one is durable. It writes a
// temporary file next to it (name + ".tmp"), syncs, renames, and syncs the
// directory. Calls for the same name must not overlap.
func WriteFileAtomic(fsys FS, name string, data []byte, perm fs.FileMode) error {
	tmp := name + ".tmp"
	f, err := fsys.OpenFile(tmp, os.O_RDWR|os.O_CREATE|os.O_TRUNC, perm)
	if err != nil {
		return fmt.Errorf("write %s: %w", name, err)
	}

	// Close the file whatever happens. An error from Close counts too, because the file was written.
	_, err = f.Write(data)
	if err == nil {
		err = f.Sync()
	}
	if closeErr := f.Close(); err == nil {
		err = closeErr
	}
	if err != nil {
		return fmt.Errorf("write %s: %w", name, err)
	}

	if err := fsys.Rename(tmp, name); err != nil {
		return fmt.Errorf("write %s: %w", name, err)
	}
	if err := fsys.SyncDir(filepath.Dir(name)); err != nil {
		return fmt.Errorf("write %s: %w", name, err)
	}
	return nil
}
