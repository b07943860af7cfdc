package backup

import (
	"errors"
	"fmt"
	"io/fs"
	"slices"
	"strings"

	"penstock/cluster/datadir"
	"penstock/internal/vfs"
)

// markerName exists from before the first write of a restore until after its last.
const markerName = "restore-unfinished"

// restoredNames are the names that a restore creates, up to the first dot.
var restoredNames = []string{"wal", "snapshots", "fsm", "stable", "identity", "peers", "bucket-cache"}

// CheckFinished returns an error if a restore into dir has failed or was interrupted.
func CheckFinished(dir datadir.Dir) error {
	if dir.Has(markerName) {
		return fmt.Errorf("a restore into %s did not finish: run `penstock restore` again, or empty the directory", dir.Path)
	}
	return nil
}

// Into calls fill on a locked data directory, which must be empty or hold an unfinished restore. The dead-letter
// directory must be empty too. fill must make its files durable. After a crash at any point, the data directory is
// empty, complete, or rejected by CheckFinished.
func Into(dir datadir.Dir, deadLetterDir string, fill func() error) error {
	leftovers, err := leftoversOf(dir)
	if err != nil {
		return err
	}
	if err := checkVolume(dir.FS, deadLetterDir); err != nil {
		return err
	}

	if err := dir.Write(markerName, nil); err != nil {
		return err
	}
	for _, name := range leftovers {
		if err := vfs.RemoveAll(dir.FS, dir.Join(name)); err != nil {
			return fmt.Errorf("remove the files of an earlier attempt: %w", err)
		}
	}

	if err := fill(); err != nil {
		return err
	}
	if err := dir.Sync(); err != nil {
		return err
	}
	return dir.Remove(markerName)
}

// CheckEmpty returns the error that Into would give for the content of the directories. They need not exist.
func CheckEmpty(dir datadir.Dir, deadLetterDir string) error {
	if _, err := leftoversOf(dir); err != nil && !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	return checkVolume(dir.FS, deadLetterDir)
}

// leftoversOf returns the files of an unfinished restore. It fails if the directory holds any other data.
func leftoversOf(dir datadir.Dir) (names []string, err error) {
	entries, err := dir.FS.ReadDir(dir.Path)
	if err != nil {
		return nil, err
	}

	for _, e := range entries {
		switch stem, _, _ := strings.Cut(e.Name(), "."); {
		case stem == markerName, e.Name() == "lock", e.Name() == lostAndFound:
		case e.IsDir() && isEmpty(dir.FS, dir.Join(e.Name())): // a mount point
		case dir.Has(markerName) && slices.Contains(restoredNames, stem):
			names = append(names, e.Name())
		default:
			return nil, fmt.Errorf("node.data_dir %s is not empty: it holds %q", dir.Path, e.Name())
		}
	}
	return names, nil
}

// checkVolume rejects a dead-letter volume that was in use. It may hold the only copies of dead letters that are
// newer than the backup, and the restored node would delete them or take them for its own.
func checkVolume(fsys vfs.FS, path string) error {
	if _, err := fsys.Stat(path); err == nil && !isEmpty(fsys, path) {
		return fmt.Errorf("the dead-letter directory %s is not empty: move its files elsewhere", path)
	}
	return nil
}

const lostAndFound = "lost+found"

func isEmpty(fsys vfs.FS, path string) bool {
	entries, err := fsys.ReadDir(path)
	return err == nil && (len(entries) == 0 || (len(entries) == 1 && entries[0].Name() == lostAndFound))
}
