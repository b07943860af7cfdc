package main

import (
	"bytes"
	"errors"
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
	slow        atomic.Int64 // added to the longest fsync
	shortest    atomic.Int64 // the least time of an fsync
	pausedUntil atomic.Int64 // in Unix nanoseconds
	failing     atomic.Int32 // while above 0, every fsync fails
	lettersFail atomic.Bool  // the volume for dead letters takes no new records
	trap        atomic.Pointer[trap]
}

// trap springs just before the next operation of one kind on a path with the given part.
type trap struct {
	kind   errfs.Kind
	part   string
	spring func()
}

// dangers are the moments at which a crash is most likely to lose something.
var dangers = []trap{
	{kind: errfs.Sync, part: ".seg"}, // twice, because only this moment can tear a write of the log
	{kind: errfs.Sync, part: ".seg"}, {kind: errfs.Write, part: ".seg"}, {kind: errfs.Sync, part: deadDir}, {kind: errfs.Write, part: deadDir},
	{kind: errfs.Sync, part: "snapshots"}, {kind: errfs.Rename}, {kind: errfs.SyncDir}, {kind: errfs.Remove}, {kind: errfs.Sync, part: filesDir},
}

// beforeDisk is the process's errfs.Injector.
func (p *process) beforeDisk(op errfs.Op) error {
	h := p.host
	if p.life.Err() != nil {
		return nil
	}

	t := h.trap.Load()
	matches := t != nil && t.kind == op.Kind && strings.Contains(op.Path, t.part)
	if matches && h.trap.CompareAndSwap(t, nil) {
		t.spring()
	}

	if op.Kind == errfs.Write && h.lettersFail.Load() && strings.HasSuffix(op.Path, "/active.jsonl") {
		return syscall.ENOSPC
	}
	if op.Kind == errfs.Sync && h.failing.Load() > 0 && p.life.Err() == nil {
		if strings.HasSuffix(op.Path, ".seg") {
			time.AfterFunc(time.Second, p.mustHaveEnded)
		}
		return syscall.EIO
	}

	for range timedFsyncs(op) {
		h.awaitFsync()
	}
	return nil
}

// timedPaths are the prefixes of the files and directories whose fsyncs take time. The others are synced under a sync.Mutex,
// so a wait there would stop virtual time.
var timedPaths = []string{dataDir + "/wal", dataDir + "/clock", deadDir, filesDir}

// timedFsyncs returns the number of fsyncs for which an operation waits.
func timedFsyncs(op errfs.Op) int {
	switch op.Kind {
	case errfs.Commit:
		return 2
	case errfs.Sync, errfs.SyncDir:
		if slices.ContainsFunc(timedPaths, func(prefix string) bool { return strings.HasPrefix(op.Path, prefix) }) {
			return 1
		}
	}
	return 0
}

// maxFsync keeps overlapping slow faults from adding up to a stall, at which a node would rightly exit.
const maxFsync = 3 * time.Second

// awaitFsync lets the time of one fsync pass.
func (h *host) awaitFsync() {
	takes := time.Duration(h.shortest.Load())
	if longest := min(h.run.plan.Fsync+time.Duration(h.slow.Load()), maxFsync); longest > 0 {
		takes = max(takes, rand.N(longest))
	}

	paused := time.Until(time.Unix(0, h.pausedUntil.Load()))
	time.Sleep(max(takes, paused))
}

// pauseFor keeps new fsyncs from returning for this long.
func (d *diskFaults) pauseFor(pause time.Duration) {
	d.pausedUntil.Store(time.Now().Add(pause).UnixNano())
}

func (p *process) mustHaveEnded() {
	if p.life.Err() == nil {
		p.host.run.violation(p.host.name, "it runs on after a failed fsync of its log")
	}
}

// The units of a segment. Each sector ends with a tag, which tells one use of the file from another.
const sectorBytes, blockBytes = 512, 4096

// spot is one used byte of a file.
type spot struct {
	path    string
	at      int
	content []byte // of the whole file
}

// drawSpot picks a used byte in a file whose path contains part. It returns false if it finds none.
func drawSpot(d dice, disk *memfs.FS, part string) (spot, bool) {
	files := slices.DeleteFunc(filesBelow(disk, dataDir), func(path string) bool {
		return !strings.Contains(path, part) || strings.Contains(path, "damaged")
	})
	if len(files) == 0 {
		return spot{}, false
	}

	s := spot{path: pick(d, pick(d, files...), files[len(files)-1])}
	s.content = made(vfs.ReadFile(disk, s.path))
	used := len(bytes.TrimRight(s.content, "\x00"))
	if used == 0 {
		return spot{}, false
	}

	s.at = used - 1 - d.IntN(pick(d, used, min(used, 64<<10)))
	for s.content[s.at] == 0 && s.at > 0 { // most of a block is padding
		s.at--
	}
	return s, true
}

// flip inverts bits of the byte, unless the file has changed around it. So a second call undoes the first.
func (s spot) flip(disk *memfs.FS, bits byte) (done bool) {
	from, to := max(s.at-64, 0), min(s.at-s.at%sectorBytes+sectorBytes, len(s.content))
	if now, _ := vfs.ReadFile(disk, s.path); len(now) < to || !bytes.Equal(now[from:to], s.content[from:to]) {
		return false
	}

	s.content[s.at] ^= bits
	s.change(disk, func(f vfs.File) { made(f.WriteAt(s.content[s.at:s.at+1], int64(s.at))) })
	return true
}

// fix undoes flip in a segment, which the log may have renamed meanwhile.
func (s spot) fix(disk *memfs.FS, bits byte) {
	for _, s.path = range append([]string{s.path}, filesBelow(disk, filepath.Dir(s.path))...) {
		if s.flip(disk, bits) {
			return
		}
	}
}

func (s spot) cut(disk *memfs.FS) {
	s.change(disk, func(f vfs.File) { must(f.Truncate(int64(s.at))) })
}

func (s spot) change(disk *memfs.FS, do func(vfs.File)) {
	f := made(disk.OpenFile(s.path, os.O_RDWR, 0))
	do(f)
	must(errors.Join(f.Sync(), f.Close()))
}

func (s spot) String() string { return fmt.Sprintf("byte %d of %s", s.at, s.path) }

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
	h.flipped = nil
	h.everWiped.Store(true)
	must(vfs.RemoveAll(h.disk, dataDir))
	must(h.disk.SyncDir("/"))
}

// must is for errors that only a fault of the simulator can cause. The panic fails the seed.
func must(err error) {
	if err != nil {
		panic(err)
	}
}
