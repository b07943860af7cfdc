package memfs

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"math"
	"os"
	"syscall"
)

// OpenMapped implements vfs.FS. The name stays in this file system, but the content moves into a real file without a
// name. Each write to that file is durable at once, and never fails for lack of capacity.
func (f *FS) OpenMapped(name string, flag int, perm os.FileMode) (*os.File, error) {
	opened, err := f.OpenFile(name, flag, perm)
	if err != nil {
		return nil, err
	}

	f.mu.Lock()
	defer f.mu.Unlock()

	n := opened.(*file).n
	if n.mapped == nil {
		if n.mapped, err = realFile(n.data); err != nil {
			return nil, err
		}
		n.data, n.synced = nil, 0
		clear(n.before)
	}

	fd, err := syscall.Dup(int(n.mapped.Fd()))
	if err != nil {
		return nil, err
	}
	return os.NewFile(uintptr(fd), name), nil
}

// realFile creates an unnamed file with the given content. It prefers a directory in memory, where an fsync costs nothing.
// The garbage collector closes the file.
func realFile(content []byte) (*os.File, error) {
	// Two runs of one seed of the simulator draw the same names, and a collision would make one of them draw again.
	prefix := fmt.Sprintf("memfs-%d-", os.Getpid())

	f, err := os.CreateTemp("/dev/shm", prefix)
	if err != nil {
		f, err = os.CreateTemp("", prefix)
	}
	if err != nil {
		return nil, err
	}

	_, err = f.Write(content)
	return f, errors.Join(err, os.Remove(f.Name()))
}

// size returns the file's size. Like mappedContent, it panics if the real file fails, because a test cannot continue then.
func (n *node) size() int64 {
	if n.mapped == nil {
		return int64(len(n.data))
	}
	return must(n.mapped.Stat()).Size()
}

// mappedContent returns the content at one instant. Writers do not take the file system's lock, so it reads until it
// gets the same bytes twice.
func (n *node) mappedContent() []byte {
	for last := []byte(nil); ; {
		content := must(io.ReadAll(io.NewSectionReader(n.mapped, 0, math.MaxInt64)))
		if last != nil && bytes.Equal(content, last) {
			return content
		}
		last = content
	}
}

func must[T any](v T, err error) T {
	if err != nil {
		panic(err)
	}
	return v
}

// CommitMapped implements vfs.FS.
func (f *FS) CommitMapped(_ string, commit func() error) error { return commit() }
