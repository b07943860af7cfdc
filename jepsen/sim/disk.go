package main

import (
	"bytes"
	"fmt"
	"math/rand/v2"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync/atomic"
	"syscall"
	"time"

	"penstock/internal/vfs"
	"penstock/internal/vfs/errfs"
	"penstock/internal/vfs/memfs"
)

// diskFaults are the present faults of one machine's disk.
type diskFaults struct {
	slow    atomic.Int64 // added to the longest fsync
	failing atomic.Int32 // while above 0, every fsync fails
	trap    atomic.Pointer[trap]
}

// trap springs just before the next operation of one kind on a path with the given part.
type trap struct {
	kind   errfs.Kind
	part   string
	spring func()
}

// dangers are the moments at which a crash is most likely to lose something.
var dangers = []trap{
	{kind: errfs.Sync, part: ".seg"}, {kind: errfs.Write, part: ".seg"}, {kind: errfs.Sync, part: deadDir}, {kind: errfs.Write, part: deadDir},
	{kind: errfs.Sync, part: "snapshots"}, {kind: errfs.Rename}, {kind: errfs.SyncDir}, {kind: errfs.Remove}, {kind: errfs.Sync, part: filesDir},
}

// beforeDisk is the process's errfs.Injector.
func (p *process) beforeDisk(op errfs.Op) error {
	h := p.host
	if p.life.Err() != nil {
		return nil
	}
	if t := h.trap.Load(); t != nil && t.kind == op.Kind && strings.Contains(op.Path, t.part) && h.trap.CompareAndSwap(t, nil) {
		t.spring()
	}
	if op.Kind != errfs.Sync {
		return nil
	}
	segment := strings.HasSuffix(op.Path, ".seg")
	if h.failing.Load() > 0 && p.life.Err() == nil {
		if segment {
			time.AfterFunc(time.Second, p.mustHaveEnded)
		}
		return syscall.EIO
	}
	// Other files are synced under a sync.Mutex, so a wait there would stop virtual time.
	if longest := h.run.plan.Fsync + time.Duration(h.slow.Load()); longest > 0 && (segment || strings.HasPrefix(op.Path, deadDir)) {
		time.Sleep(rand.N(longest))
	}
	return nil
}

func (p *process) mustHaveEnded() {
	if p.life.Err() == nil {
		p.host.run.violation(p.host.name, "it runs on after a failed fsync of its log")
	}
}

// damage flips bits in a file of the log, a snapshot or the checkpoint, or cuts its end off. It says what it did.
func damage(d dice, disk *memfs.FS) (string, error) {
	files := slices.DeleteFunc(filesBelow(disk, dataDir), func(path string) bool { return strings.Contains(path, "damaged") })
	part := pick(d, ".seg", ".seg", ".seg", ".seg", "snapshots", "fsm.db", "wal/mark")
	if files = slices.DeleteFunc(files, func(path string) bool { return !strings.Contains(path, part) }); len(files) == 0 {
		return "", nil
	}
	path := pick(d, pick(d, files...), files[len(files)-1])
	content, err := vfs.ReadFile(disk, path)
	used := len(bytes.TrimRight(content, "\x00"))
	if err != nil || used == 0 {
		return "", err
	}
	at := used - 1 - d.IntN(pick(d, used, min(used, 64<<10)))
	for content[at] == 0 && at > 0 { // most of a block is padding
		at--
	}
	f, err := disk.OpenFile(path, os.O_RDWR, 0)
	if err != nil {
		return "", err
	}
	defer f.Close()
	what := fmt.Sprintf("%s is cut at byte %d of %d", path, at, used)
	if d.oneIn(4) {
		err = f.Truncate(int64(at))
	} else {
		what = fmt.Sprintf("%s has a flipped bit in byte %d of %d", path, at, used)
		_, err = f.WriteAt([]byte{content[at] ^ 1<<d.IntN(8)}, int64(at))
	}
	if err != nil {
		return "", err
	}
	return what, f.Sync()
}

func filesBelow(disk vfs.FS, dir string) (paths []string) {
	entries, _ := disk.ReadDir(dir) // a missing directory has none
	for _, e := range entries {
		if path := filepath.Join(dir, e.Name()); e.IsDir() {
			paths = append(paths, filesBelow(disk, path)...)
		} else {
			paths = append(paths, path)
		}
	}
	return paths
}

// wipe empties the data directory. The caller holds mu, and the node is down.
func (h *host) wipe() {
	must(vfs.RemoveAll(h.disk, dataDir))
	must(h.disk.SyncDir("/"))
}

// must is for errors that only a fault of the simulator can cause. The panic fails the seed.
func must(err error) {
	if err != nil {
		panic(err)
	}
}
