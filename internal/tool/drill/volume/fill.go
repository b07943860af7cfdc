package volume

import (
	"crypto/rand"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"syscall"
)

const fillerName = "penstock-drill-filler"

// Fill writes a file into dir until the file system is full. It rejects a file system larger than limit bytes,
// because some storage classes hand out a directory on the host's own disk.
func Fill(dir string, limit uint64) error {
	var stat syscall.Statfs_t
	if err := syscall.Statfs(dir, &stat); err != nil {
		return fmt.Errorf("statfs %s: %w", dir, err)
	}
	if size := stat.Blocks * uint64(stat.Bsize); size > limit {
		return fmt.Errorf("will not fill %s: its file system has %d MiB, more than %d MiB, so it may be shared",
			dir, size>>20, limit>>20)
	}

	f, err := os.OpenFile(filepath.Join(dir, fillerName), os.O_WRONLY|os.O_CREATE|os.O_APPEND|os.O_SYNC, 0o600)
	if err != nil {
		return err
	}
	defer func() { _ = f.Close() }()

	// A file system may reject a large write and still have space for small ones.
	chunk := make([]byte, 4<<20)
	for written := uint64(0); len(chunk) > 0; {
		if written > limit {
			return fmt.Errorf("%s is not full after %d MiB", dir, written>>20)
		}

		rand.Read(chunk) // defeats compression
		n, err := f.Write(chunk)
		written += uint64(n)
		if errors.Is(err, syscall.ENOSPC) || errors.Is(err, syscall.EDQUOT) {
			chunk = chunk[:len(chunk)/2]
		} else if err != nil {
			return err
		}
	}
	return nil
}

// Free removes the file that Fill wrote, if there is one.
func Free(dir string) error {
	if err := os.Remove(filepath.Join(dir, fillerName)); !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	return nil
}
