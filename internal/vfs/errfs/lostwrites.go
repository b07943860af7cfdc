package errfs

import (
	"io/fs"

	"penstock/internal/vfs"
)

// LostWrites is a file system after a failed fsync of the file at Path. Reads show the file's latest content until its
// cached pages are dropped, and OnDisk from then on.
type LostWrites struct {
	vfs.FS
	Path   string
	OnDisk []byte
}

// OpenFile implements vfs.FS.
func (l LostWrites) OpenFile(name string, flag int, perm fs.FileMode) (vfs.File, error) {
	f, err := l.FS.OpenFile(name, flag, perm)
	if err != nil || name != l.Path {
		return f, err
	}
	return cachedFile{File: f, onDisk: l.OnDisk}, nil
}

type cachedFile struct {
	vfs.File
	onDisk []byte
}

// DropCache implements vfs.CacheDropper.
func (f cachedFile) DropCache() error {
	if _, err := f.WriteAt(f.onDisk, 0); err != nil {
		return err
	}
	return f.Truncate(int64(len(f.onDisk)))
}
