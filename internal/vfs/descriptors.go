package vfs

import (
	"errors"
	"io/fs"
	"os"
	"sync"
	"syscall"
	"time"
)

// NoDescriptor reports whether err means that the process or the system has run out of file descriptors.
func NoDescriptor(err error) bool {
	return errors.Is(err, syscall.EMFILE) || errors.Is(err, syscall.ENFILE)
}

const (
	descriptorRetryInterval = 20 * time.Millisecond
	// descriptorTimeout is shorter than the limit for a stalled disk.
	descriptorTimeout = 5 * time.Second

	// descriptorsKept is the size of the reserve. It is enough for the next few files of a log, each of which stays open,
	// and for their directory.
	descriptorsKept = 8
)

// AwaitDescriptor retries open for up to 5 s while descriptors are exhausted. open must be safe to retry.
func AwaitDescriptor(open func() error) error {
	for began := time.Now(); ; time.Sleep(descriptorRetryInterval) {
		if err := open(); !NoDescriptor(err) || time.Since(began) > descriptorTimeout {
			return err
		}
	}
}

// KeepingFS keeps a few file descriptors in reserve, so that it can open files when the process has run out.
// It refills the reserve when possible. If the reserve is empty, it waits like AwaitDescriptor.
type KeepingFS struct {
	FS
	mu     sync.Mutex
	kept   []*os.File
	closed bool // the reserve is no longer refilled
}

// KeepDescriptors wraps fsys in a KeepingFS. The caller must close it.
func KeepDescriptors(fsys FS) *KeepingFS {
	k := &KeepingFS{FS: fsys}
	k.refill()
	return k
}

// AwaitDescriptors returns a file system that waits like AwaitDescriptor and keeps no descriptors in reserve.
func AwaitDescriptors(fsys FS) FS { return &KeepingFS{FS: fsys, closed: true} }

func (k *KeepingFS) refill() {
	k.mu.Lock()
	defer k.mu.Unlock()

	for !k.closed && len(k.kept) < descriptorsKept {
		f, err := os.Open(os.DevNull)
		if err != nil {
			return
		}
		k.kept = append(k.kept, f)
	}
}

// releaseOne closes one descriptor of the reserve. It returns false if the reserve is empty.
func (k *KeepingFS) releaseOne() bool {
	k.mu.Lock()
	defer k.mu.Unlock()

	if len(k.kept) == 0 {
		return false
	}

	_ = k.kept[len(k.kept)-1].Close()
	k.kept = k.kept[:len(k.kept)-1]
	return true
}

// do calls open. While descriptors are exhausted, it retries, giving up reserved ones first.
func (k *KeepingFS) do(open func() error) error {
	err := open()
	if !NoDescriptor(err) {
		k.refill()
		return err
	}

	return AwaitDescriptor(func() error {
		for {
			if err := open(); !NoDescriptor(err) || !k.releaseOne() {
				return err
			}
		}
	})
}

func (k *KeepingFS) file(open func() (File, error)) (f File, err error) {
	err = k.do(func() (err error) { f, err = open(); return err })
	return f, err
}

// Open implements FS.
func (k *KeepingFS) Open(name string) (File, error) {
	return k.file(func() (File, error) { return k.FS.Open(name) })
}

// Create implements FS.
func (k *KeepingFS) Create(name string) (File, error) {
	return k.file(func() (File, error) { return k.FS.Create(name) })
}

// OpenFile implements FS.
func (k *KeepingFS) OpenFile(name string, flag int, perm fs.FileMode) (File, error) {
	return k.file(func() (File, error) { return k.FS.OpenFile(name, flag, perm) })
}

// OpenMapped implements FS.
func (k *KeepingFS) OpenMapped(name string, flag int, perm fs.FileMode) (f *os.File, err error) {
	err = k.do(func() (err error) { f, err = k.FS.OpenMapped(name, flag, perm); return err })
	return f, err
}

// SyncDir implements FS.
func (k *KeepingFS) SyncDir(name string) error {
	return k.do(func() error { return k.FS.SyncDir(name) })
}

// ReadDir implements FS.
func (k *KeepingFS) ReadDir(name string) (list []fs.DirEntry, err error) {
	err = k.do(func() (err error) { list, err = k.FS.ReadDir(name); return err })
	return list, err
}

// FreeBytes implements FreeSpacer.
func (k *KeepingFS) FreeBytes(dir string) (int64, error) { return FreeBytes(k.FS, dir) }

// Close releases the reserve. The file system remains usable.
func (k *KeepingFS) Close() error {
	k.mu.Lock()
	k.closed = true
	k.mu.Unlock()

	for k.releaseOne() {
	}
	return nil
}
