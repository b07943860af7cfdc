package dlq

import (
	"errors"
	"fmt"
	"io/fs"
	"time"
)

// moveAside renames any foreign file or directory that has a name the volume needs. A directory would block the
// volume permanently, and a file would be overwritten.
func (v *Volume) moveAside(name string) error {
	_, err := v.fs.Stat(v.path(name))
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	if err != nil {
		return err
	}
	aside := fmt.Sprintf("%s.aside-%d", name, time.Now().UnixNano())
	if err := v.fs.Rename(v.path(name), v.path(aside)); err != nil {
		return fmt.Errorf("put aside what is in the place of %s: %w", name, err)
	}
	v.log.Warn("something that is not of this volume was in the place of its next file, and is put aside", "file", name, "aside", aside)
	return v.fs.SyncDir(v.dir)
}

// isOurs reports whether the name is reserved for the volume's files.
func isOurs(name string) bool {
	_, sealed := sealedNumber(name)
	return sealed || isLeftover(name) || name == activeName || name == quarantineName
}
