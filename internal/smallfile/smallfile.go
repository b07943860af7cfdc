// Package smallfile reads files of settings, certificates and secrets, whatever has been put in their place.
//
// It follows symbolic links, never reads more than the caller's limit, and decodes the content with package usertext. Every
// error is an *fs.PathError without any of the file's content. It can't help with a file system that hangs.
package smallfile

import (
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"syscall"

	"penstock/internal/usertext"
)

// ErrNotRegular means that a path leads to a pipe, a device or a directory.
var ErrNotRegular = errors.New("not a regular file")

// Read returns the content of a regular file of at most limit bytes. It rejects pipes and devices without waiting for
// them, so a running node can use it.
func Read(path string, limit int64) ([]byte, error) {
	content, _, err := ReadWith(os.OpenFile, path, limit)
	return content, err
}

// ReadWith is like Read, but opens the file with open, and also describes the file that it has read.
func ReadWith(open func(string, int, fs.FileMode) (*os.File, error), path string, limit int64) ([]byte, fs.FileInfo, error) {
	// Without these flags, opening a named pipe would wait for a writer, and a terminal could become that of the process.
	f, err := open(path, os.O_RDONLY|syscall.O_NONBLOCK|syscall.O_NOCTTY, 0)
	if err != nil {
		return nil, nil, err
	}
	defer f.Close()

	// Check the open file, because the path may lead to another one by now.
	info, err := f.Stat()
	if err != nil {
		return nil, nil, err
	}
	if !info.Mode().IsRegular() {
		return nil, nil, &fs.PathError{Op: "read", Path: path, Err: ErrNotRegular}
	}

	content, err := readAll(f, limit)
	return content, info, err
}

// ReadOnce is like Read, but also accepts a pipe, such as a shell's <(command), and waits for its end. Use it only while
// a process starts.
func ReadOnce(path string, limit int64) ([]byte, error) {
	f, err := os.Open(path)
	if err != nil {
		return nil, err
	}
	defer f.Close()

	return readAll(f, limit)
}

// readAll enforces the limit while it reads, because a file may grow, and a pipe has no size.
func readAll(f *os.File, limit int64) ([]byte, error) {
	content, err := io.ReadAll(io.LimitReader(f, limit+1))
	if err != nil {
		return nil, err
	}
	if int64(len(content)) > limit {
		return nil, &fs.PathError{Op: "read", Path: f.Name(), Err: fmt.Errorf("larger than %d bytes", limit)}
	}
	return usertext.Decode(content), nil
}
