package datadir

import (
	"cmp"
	"errors"
	"fmt"
	"io/fs"
	"path/filepath"
	"sync"

	"penstock/internal/vfs"
)

// Dir is a data directory on a file system. Tests pass a file system that fails or loses power.
type Dir struct {
	FS   vfs.FS
	Path string
}

// On returns the directory at path. A nil file system means vfs.OS. When the process is out of file descriptors, its
// operations wait up to 5 s for one.
func On(fsys vfs.FS, path string) Dir {
	return Dir{FS: vfs.AwaitDescriptors(cmp.Or(fsys, vfs.OS)), Path: path}
}

// Join returns the path of a file in the directory.
func (d Dir) Join(name string) string { return filepath.Join(d.Path, name) }

// Has reports whether a file is known to exist.
func (d Dir) Has(name string) bool {
	_, err := d.FS.Stat(d.Join(name))
	return err == nil
}

// Write replaces a file atomically and durably. Only one caller may write a name at a time.
func (d Dir) Write(name string, content []byte) error {
	return vfs.WriteFileAtomic(d.FS, d.Join(name), content, 0o600)
}

// Rename renames a file or subdirectory durably.
func (d Dir) Rename(from, to string) error {
	if err := d.FS.Rename(d.Join(from), d.Join(to)); err != nil {
		return err
	}
	return d.Sync()
}

// Remove removes a file durably. A missing file is not an error. The directory is synced even then,
// because an earlier attempt may have stopped between the removal and the sync.
func (d Dir) Remove(name string) error {
	if err := d.FS.Remove(d.Join(name)); err != nil && !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	return d.Sync()
}

// Sync makes the names in the directory durable.
func (d Dir) Sync() error {
	if err := d.FS.SyncDir(d.Path); err != nil {
		return fmt.Errorf("sync directory %s: %w", d.Path, err)
	}
	return nil
}

// LockName is the name of the lock file in the data directory.
const LockName = "lock"

// DirLock is an exclusive lock on a data directory. The kernel releases it when the process ends, so a
// leftover lock file is harmless.
type DirLock struct{ unlock func() error }

// Lock creates the directory if necessary and locks it. It returns ErrInUse if another process has it.
func (d Dir) Lock() (*DirLock, error) {
	if err := d.FS.MkdirAll(d.Path, 0o700); err != nil {
		return nil, fmt.Errorf("make data directory: %w", err)
	}

	held, err := d.FS.Lock(d.Join(LockName))
	if errors.Is(err, vfs.ErrLocked) {
		return nil, Exit(ExitInUse, ErrInUse, "%s", d.Path)
	}
	if err != nil {
		return nil, fmt.Errorf("lock data directory %s: %w", d.Path, err)
	}
	return &DirLock{unlock: sync.OnceValue(held.Close)}, nil
}

// Unlock releases the directory. It is idempotent.
func (l *DirLock) Unlock() error { return l.unlock() }
