package wal

import (
	"errors"
	"fmt"
	"io"
	"path/filepath"

	"penstock/internal/formats"
	"penstock/internal/vfs"
)

// CheckVersion returns formats.ErrOtherVersion if another version wrote the log in dir. It only reads, and needs
// no lock. The first file with an intact preamble decides. All other faults are left to Open.
func CheckVersion(fsys vfs.FS, dir string) error {
	entries, _ := fsys.ReadDir(dir)
	for _, entry := range entries {
		magic := segmentMagic
		if entry.Name() == markName {
			magic = markMagic
		} else if _, isSegment := parseName(entry.Name(), segmentPrefix); !isSegment {
			continue
		}

		path := filepath.Join(dir, entry.Name())
		err := checkPreambleOf(fsys, path, magic)
		if err == nil {
			return nil
		}
		if errors.Is(err, formats.ErrOtherVersion) {
			return fmt.Errorf("%s: %w", path, err)
		}
	}
	return nil
}

func checkPreambleOf(fsys vfs.FS, path, magic string) error {
	f, err := fsys.Open(path)
	if err != nil {
		return err
	}
	defer f.Close()

	preamble := make([]byte, preambleBytes)
	if _, err := io.ReadFull(f, preamble); err != nil {
		return err
	}
	return checkPreamble(preamble, magic)
}
