// Package volume probes and fills a mounted volume. It is part of the program because the image has no other tools.
package volume

import (
	"bytes"
	"crypto/rand"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"time"

	"penstock/internal/vfs"
)

const (
	blockBytes = 4096
	probeSyncs = 200
)

// Latency summarizes the times for writing and syncing one block.
type Latency struct {
	Median time.Duration `json:"median_ns"`
	P99    time.Duration `json:"p99_ns"`
	Max    time.Duration `json:"max_ns"`
}

// ProbeFsync appends 200 blocks to a new file in dir and syncs each. It then reads the file back and removes it.
// Success does not prove that the data would survive a power cut.
func ProbeFsync(fsys vfs.FS, dir string) (_ Latency, err error) {
	name := filepath.Join(dir, "penstock-probe-"+rand.Text())
	f, err := fsys.OpenFile(name, os.O_RDWR|os.O_CREATE|os.O_EXCL, 0o600)
	if err != nil {
		return Latency{}, err
	}
	defer func() { err = errors.Join(err, f.Close(), fsys.Remove(name)) }()
	if err := fsys.SyncDir(dir); err != nil {
		return Latency{}, err
	}

	data := make([]byte, probeSyncs*blockBytes)
	rand.Read(data)
	var times []time.Duration
	for block := range slices.Chunk(data, blockBytes) {
		start := time.Now()
		if _, err := f.Write(block); err != nil {
			return Latency{}, err
		}
		if err := f.Sync(); err != nil {
			return Latency{}, err
		}
		times = append(times, time.Since(start))
	}

	slices.Sort(times)
	return Latency{Median: times[probeSyncs/2], P99: times[probeSyncs*99/100-1], Max: times[probeSyncs-1]}, compare(f, data)
}

// compare reads the file back, bypassing the page cache if possible, and checks that it holds want.
func compare(f vfs.File, want []byte) error {
	if cached, ok := f.(vfs.CacheDropper); ok {
		if err := cached.DropCache(); err != nil {
			return err
		}
	}

	got := make([]byte, len(want))
	if _, err := f.ReadAt(got, 0); err != nil {
		return fmt.Errorf("read %s back: %w", f.Name(), err)
	}
	if !bytes.Equal(got, want) {
		return fmt.Errorf("read %s back: the content has changed", f.Name())
	}
	return nil
}
