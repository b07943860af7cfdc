package vfs

import (
	"os"

	"golang.org/x/sys/unix"
)

// These functions use SyscallConn rather than Fd. Fd would take the file out of non-blocking mode, and a concurrent Close
// could hand the descriptor's number to another file in the middle of the call.

func datasync(f *os.File) error {
	return control(f, unix.Fdatasync)
}

func dropCache(f *os.File) error {
	return control(f, func(fd int) error {
		return unix.Fadvise(fd, 0, 0, unix.FADV_DONTNEED)
	})
}

// writeOut sends a range of the file to the disk. If sync_file_range is unavailable it does nothing, and leaves the work
// to Sync.
func writeOut(f *os.File, off, n int64) error {
	const all = unix.SYNC_FILE_RANGE_WAIT_BEFORE | unix.SYNC_FILE_RANGE_WRITE | unix.SYNC_FILE_RANGE_WAIT_AFTER
	err := control(f, func(fd int) error { return unix.SyncFileRange(fd, off, n, all) })
	if err == unix.ENOSYS || err == unix.EPERM {
		return nil
	}
	return err
}

func setDirect(f *os.File, on bool) error {
	return control(f, func(fd int) error {
		flags, err := unix.FcntlInt(uintptr(fd), unix.F_GETFL, 0)
		if err != nil {
			return err
		}

		flags &^= unix.O_DIRECT
		if on {
			flags |= unix.O_DIRECT
		}
		_, err = unix.FcntlInt(uintptr(fd), unix.F_SETFL, flags)
		return err
	})
}

// control calls fn with the file's descriptor, and retries after EINTR.
func control(f *os.File, fn func(fd int) error) error {
	conn, err := f.SyscallConn()
	if err != nil {
		return err
	}

	var ferr error
	if err := conn.Control(func(fd uintptr) {
		for {
			if ferr = fn(int(fd)); ferr != unix.EINTR {
				return
			}
		}
	}); err != nil {
		return err
	}
	return ferr
}
