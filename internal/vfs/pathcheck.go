package vfs

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"syscall"
)

// ErrMisplaced means that an open file was deleted, renamed or replaced, or its volume was unmounted. Writes
// to it still succeed, but will be lost.
var ErrMisplaced = errors.New("removed, renamed or replaced while it is in use")

// PathCheck detects that an open file has left its path. The zero value is ready to use. It is not safe for
// concurrent use.
type PathCheck struct{ known bool }

// CheckFile returns ErrMisplaced if path no longer exists or now names a different file than open. A different
// file counts only if an earlier call saw a match, because file identity is unreliable on some file systems.
// CheckFile returns disk faults unchanged, and ignores other errors such as missing permissions.
func (p *PathCheck) CheckFile(stat func(string) (fs.FileInfo, error), path string, open interface{ Stat() (fs.FileInfo, error) }) error {
	pathInfo, err := stat(path)
	switch {
	case errors.Is(err, fs.ErrNotExist), errors.Is(err, syscall.ENOTDIR), errors.Is(err, syscall.ESTALE):
		return fmt.Errorf("%s: %w", path, ErrMisplaced)
	case DiskFault(err):
		return err
	case err != nil:
		return nil
	}

	openInfo, err := open.Stat()
	if err != nil {
		return nil
	}

	same := os.SameFile(pathInfo, openInfo)
	if p.known && !same {
		return fmt.Errorf("%s: %w", path, ErrMisplaced)
	}
	p.known = same
	return nil
}
