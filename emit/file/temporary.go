package file

import (
	"errors"
	"fmt"
	"io/fs"
	"path/filepath"
	"strings"
	"sync"

	"github.com/google/uuid"
)

const tmpSuffix = ".ndjson.tmp"

// run distinguishes the temporary files of this process from those of earlier ones.
var run = strings.ReplaceAll(uuid.NewString(), "-", "")[:12]

// inUse holds the names of the temporary files that this process is writing or removing. All sinks share it, because an
// attempt that hangs on the disk is abandoned, and can outlive its sink. It leaves out the directories, because two sinks
// may reach the same one by different paths.
var inUse sync.Map

// claim reserves a temporary file until release, and reports whether it was free.
func claim(path string) bool {
	_, taken := inUse.LoadOrStore(filepath.Base(path), struct{}{})
	return !taken
}

func release(path string) { inUse.Delete(filepath.Base(path)) }

// claimTemporary returns the path of a temporary file that no other attempt is using. It takes the lowest free number, so
// that a retry overwrites a file that its predecessor could not remove, instead of adding another.
func (s *Sink) claimTemporary(batchID string) string {
	for number := 0; ; number++ {
		path := filepath.Join(s.dir, fmt.Sprintf(".%s.%d~%s~%s%s", batchID, number, s.node, run, tmpSuffix))
		if claim(path) {
			return path
		}
	}
}

// removeLeftovers removes this node's temporary files, except those of running attempts.
func (s *Sink) removeLeftovers() error {
	entries, err := s.fs.ReadDir(s.dir)
	if err != nil {
		return err
	}

	for _, e := range entries {
		name := e.Name()
		path := filepath.Join(s.dir, name)
		ours := strings.HasPrefix(name, ".") && strings.HasSuffix(name, tmpSuffix) && strings.Contains(name, "~"+s.node+"~")
		if !ours || !claim(path) {
			continue
		}

		err := s.fs.Remove(path)
		release(path)
		if err != nil && !errors.Is(err, fs.ErrNotExist) {
			return err
		}
	}
	return nil
}
