package datadir

import (
	"errors"
	"fmt"
	"io/fs"
	"path/filepath"

	"penstock/internal/vfs"
)

// Dir is a data directory on a file system. Tests pass a file system that fails or loses power.
type Dir struct {
	FS   vfs.FS
	Path string
}

// OnDisk returns the directory at path on the operating system's file system. When the process is out of
// file descriptors, its operations wait up to 5 s for one.
func OnDisk(path string) Dir { return Dir{FS: vfs.AwaitDescriptors(vfs.OS), Path: path} }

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
