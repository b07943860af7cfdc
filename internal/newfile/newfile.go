// Package newfile writes a file for the user, such as an export or a backup, whole or not at all. It replaces no file.
package newfile

import (
	"bufio"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"

	"penstock/internal/vfs"
)

// Check fails if the file exists. It lets a command refuse before it starts on slow work.
func Check(file string) error {
	if _, err := os.Lstat(file); !errors.Is(err, fs.ErrNotExist) {
		return errors.Join(fmt.Errorf("%s already exists", file), err)
	}
	return nil
}

// Write writes FILE.part and renames it when it is complete. A failure removes the partial file.
func Write(file string, fill func(io.Writer) error) (err error) {
	if err := Check(file); err != nil {
		return err
	}

	// A run that was killed may have left a partial file behind.
	part := file + ".part"
	if err := os.Remove(part); err != nil && !errors.Is(err, fs.ErrNotExist) {
		return err
	}

	to, err := os.OpenFile(part, os.O_WRONLY|os.O_CREATE|os.O_EXCL, 0o600)
	if err != nil {
		return err
	}

	// The file must be closed and removed whichever of these steps fails.
	w := bufio.NewWriter(to)
	if err = fill(w); err == nil {
		err = w.Flush()
	}
	if err == nil {
		err = to.Sync()
	}
	if err = errors.Join(err, to.Close()); err != nil {
		return errors.Join(err, os.Remove(part))
	}

	if err := os.Rename(part, file); err != nil {
		return err
	}
	return vfs.OS.SyncDir(filepath.Dir(file))
}
