package vfs

import (
	"fmt"

	"golang.org/x/sys/unix"
)

// freeBytes returns the space available to unprivileged users.
func freeBytes(dir string) (int64, error) {
	st, err := statfs(dir)
	return int64(st.Bavail) * int64(st.Bsize), err
}

// TotalBytes returns the size of the operating system's file system that holds dir.
func TotalBytes(dir string) (int64, error) {
	st, err := statfs(dir)
	return int64(st.Blocks) * int64(st.Bsize), err
}

func statfs(dir string) (st unix.Statfs_t, err error) {
	for {
		if err = unix.Statfs(dir, &st); err == nil {
			return st, nil
		}
		if err != unix.EINTR {
			return st, fmt.Errorf("free space of %s: %w", dir, err)
		}
	}
}
