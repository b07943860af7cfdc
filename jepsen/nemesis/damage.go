//go:build linux

package nemesis

import (
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"time"

	"penstock/jepsen/control"
)

// ScrubEvery is the wal.scrub that the fault bitflip needs, because only a scrub finds a bit in an old segment.
const ScrubEvery = 3 * time.Second

func damageFaults() []Fault {
	return []Fault{
		{
			Name:      "bitflip",
			Nodes:     1,
			Leader:    true,
			Alone:     true,
			Damage:    true,
			What:      "the node is killed, one to three bits of a log or snapshot file are flipped, it is started again",
			Confirmed: "the changed bytes were read back",
			begin:     bitflip,
		},
		{
			Name:      "truncate",
			Nodes:     1,
			Leader:    true,
			Alone:     true,
			Damage:    true,
			What:      "the node is killed, a log or snapshot file is cut short, it is started again",
			Confirmed: "the file's new size was read back",
			begin:     damage(cut),
		},
		{
			Name:      "flip-pair",
			Nodes:     -1,
			Alone:     true,
			Damage:    true,
			What:      "A is paused while B and C commit; B is killed and bits of its log are flipped, C is paused, A resumed, B started: A and B must not agree on less than was committed; then C comes back",
			Confirmed: "the changed bytes were read back",
			begin:     flipPair,
		},
		{
			Name:      "stale",
			Nodes:     1,
			Alone:     true,
			Damage:    true,
			What:      "the node's log and snapshot files are copied; later it is killed, the copies are put back, it is started again",
			Confirmed: "the files were put back",
			begin:     stale,
			end:       putBack,
		},
		{
			Name:      "lost-disk",
			Nodes:     1,
			Leader:    true,
			Alone:     true,
			Damage:    true,
			What:      "the node's data volume is made anew; under its old id it must be rejected (exit code 11), then it joins under a new one",
			Confirmed: "exit code 11 was seen",
			begin:     loseDisk,
		},
		{
			Name:      "replace-all",
			Nodes:     -1,
			Alone:     true,
			Damage:    true,
			Bound:     replaceTimeout,
			What:      "while destinations reject events, so that deliveries stay pending, and the log is cut behind snapshots, every node loses its data volume in turn and joins anew; each that joined leads and hands its state to the next",
			Confirmed: "exit code 11 was seen of each",
			begin:     replaceAll,
		},
	}
}

// damages allows the exit codes of a damaged node. The node may find the damage much later, when no peer can supply
// the lost entries.
func (a *Action) damages(n *control.Node) {
	a.allow(n, control.ExitDiskFault, control.ExitWiped)
	n.Allow(control.ExitDamage)
	n.Allow(control.ExitLateDamage)
}

// victims lists the files that damage may touch: segments of the log and snapshots, not the identity or the
// locks.
func victims(n *control.Node) ([]string, error) {
	var files []string
	err := filepath.WalkDir(n.DataDir(), func(path string, d fs.DirEntry, err error) error {
		if err != nil || d.IsDir() {
			return err
		}

		rel, _ := filepath.Rel(n.DataDir(), path)
		info, err := d.Info()
		if err != nil {
			return err
		}

		isLogOrSnapshot := strings.Contains(rel, "wal") || strings.Contains(rel, "snap")
		excluded := strings.Contains(rel, "lock") ||
			strings.Contains(rel, "spare-") ||
			strings.Contains(rel, "quarantine-") ||
			strings.Contains(rel, "reserve") ||
			strings.HasSuffix(rel, ".damaged")
		if isLogOrSnapshot && info.Size() > 0 && !excluded {
			files = append(files, path)
		}
		return nil
	})

	if err == nil && len(files) == 0 {
		err = errors.New("no log or snapshot file found")
	}
	slices.Sort(files)
	return files, err
}

// pick chooses a log segment in three of four cases, a snapshot in one of eight, and otherwise any file.
func pick(a *Action, files []string) string {
	want := ""
	switch n := a.Rand.IntN(8); {
	case n < 6:
		want = "/wal/"
	case n < 7:
		want = ".snap"
	}

	var candidates []string
	for _, f := range files {
		if strings.Contains(f, want) && (want != "/wal/" || strings.HasSuffix(f, ".seg")) {
			candidates = append(candidates, f)
		}
	}
	if len(candidates) == 0 {
		candidates = files
	}
	return candidates[a.Rand.IntN(len(candidates))]
}

// killFor kills a node so that its files can be damaged, and restarts it when the action ends.
func killFor(ctx context.Context, a *Action, n *control.Node) error {
	a.damages(n)
	a.later(func(ctx context.Context) error { return restart(ctx, a, n) })

	if !n.Process.Running() {
		return nil
	}
	_, err := n.Process.Kill(ctx)
	return err
}

// bitflip ends only after the restarted node has had time for a scrub.
func bitflip(ctx context.Context, a *Action) error {
	a.later(func(context.Context) error {
		time.Sleep(ScrubEvery + ScrubEvery/2)
		return nil
	})
	return damage(flip)(ctx, a)
}

// damage returns a fault that kills a node and then calls do to damage one of its files.
func damage(do func(a *Action, path string) (string, error)) func(context.Context, *Action) error {
	return func(ctx context.Context, a *Action) error {
		n := a.Nodes[0]
		if err := killFor(ctx, a, n); err != nil {
			return err
		}

		files, err := victims(n)
		if err != nil {
			return err
		}

		path := pick(a, files)
		what, err := do(a, path)
		if err != nil {
			return err
		}

		a.confirm("%s: %s", filepath.Base(path), what)
		return nil
	}
}

// flipPair corrupts the end of one node's log, and then makes that node form a majority with nodes that were paused and lag
// behind. This is safe only if the damaged node notices its loss.
func flipPair(ctx context.Context, a *Action) error {
	late := a.Nodes[:(len(a.Nodes)-1)/2]
	victim := a.Nodes[len(a.Nodes)-1]
	others := a.Nodes[(len(a.Nodes)-1)/2 : len(a.Nodes)-1]

	a.later(func(ctx context.Context) error {
		_ = each(a.Nodes, func(n *control.Node) error { return n.Process.Signal(syscall.SIGCONT) })
		return restart(ctx, a, victim)
	})
	a.damages(victim)
	step := max(a.Hold/4, failoverTime/2)

	if err := each(late, func(n *control.Node) error { return pauseOne(a, n) }); err != nil {
		return err
	}
	time.Sleep(2 * step)

	if _, err := victim.Process.Kill(ctx); err != nil {
		return err
	}
	path, err := newestSegment(victim)
	if err != nil {
		return err
	}
	what, err := flipAfter(a, path, 0.85) // near the end, after the last checkpoint
	if err != nil {
		return err
	}

	if err := each(others, func(n *control.Node) error { return pauseOne(a, n) }); err != nil {
		return err
	}
	if err := each(late, func(n *control.Node) error { return n.Process.Signal(syscall.SIGCONT) }); err != nil {
		return err
	}
	if err := restart(ctx, a, victim); err != nil {
		return err
	}

	a.confirm("%s of %s: %s", filepath.Base(path), victim.Host, what)
	time.Sleep(3 * step)
	return nil
}

// newestSegment returns the most recently written segment of the log.
func newestSegment(n *control.Node) (string, error) {
	files, err := victims(n)
	if err != nil {
		return "", err
	}
	return newestOf(files)
}

// newestOf returns the most recently written segment among files. It skips a segment with too little data to
// damage.
func newestOf(files []string) (newest string, err error) {
	var at time.Time
	for _, path := range files {
		info, err := os.Stat(path)
		isSegment := strings.Contains(path, "/wal/") && strings.HasSuffix(path, ".seg")
		if err != nil || !isSegment || !info.ModTime().After(at) {
			continue
		}

		f, err := os.Open(path)
		if err != nil {
			return "", err
		}
		used, err := usedBytes(f)
		f.Close()
		if err == nil && used >= minSegmentBytes {
			newest, at = path, info.ModTime()
		}
	}

	if newest == "" {
		return "", errors.New("no segment found")
	}
	return newest, nil
}

// minSegmentBytes is how much a segment must hold to be worth a flip.
const minSegmentBytes = 16 << 10

func flip(a *Action, path string) (string, error) { return flipAfter(a, path, 0) }

// flipAfter flips up to three bits, after skipping the given fraction of the used bytes.
func flipAfter(a *Action, path string, part float64) (string, error) {
	f, err := os.OpenFile(path, os.O_RDWR, 0)
	if err != nil {
		return "", err
	}
	defer f.Close()

	used, err := usedBytes(f)
	if err != nil {
		return "", err
	}

	var at []int64
	wrote := map[int64]byte{} // no byte twice: a second flip might undo the first
	for range 1 + a.Rand.IntN(3) {
		from := int64(part * float64(used))
		offset := from + a.Rand.Int64N(used-from)
		if _, twice := wrote[offset]; twice {
			continue
		}

		var b [1]byte
		if _, err := f.ReadAt(b[:], offset); err != nil {
			return "", err
		}
		b[0] ^= 1 << a.Rand.IntN(8)
		if _, err := f.WriteAt(b[:], offset); err != nil {
			return "", err
		}

		wrote[offset] = b[0]
		at = append(at, offset)
	}

	if err := f.Sync(); err != nil {
		return "", err
	}
	return fmt.Sprintf("bits flipped in bytes %v of %d", at, used), readBack(path, wrote)
}

// readBack reopens a file and verifies these bytes.
func readBack(path string, want map[int64]byte) error {
	f, err := os.Open(path)
	if err != nil {
		return err
	}
	defer f.Close()

	for offset, b := range want {
		var got [1]byte
		if _, err := f.ReadAt(got[:], offset); err != nil || got[0] != b {
			return fmt.Errorf("byte %d of %s reads %#x (%v), not %#x as was written", offset, path, got[0], err, b)
		}
	}
	return nil
}

// usedBytes returns the size of a file without its preallocated zeros, where a flip would damage nothing.
func usedBytes(f *os.File) (int64, error) {
	info, err := f.Stat()
	if err != nil {
		return 0, err
	}

	buf := make([]byte, 1<<16)
	for end := info.Size(); end > 0; {
		start := max(0, end-int64(len(buf)))
		n, err := f.ReadAt(buf[:end-start], start)
		if err != nil && !errors.Is(err, io.EOF) {
			return 0, err
		}

		for i := n - 1; i >= 0; i-- {
			if buf[i] != 0 {
				return start + int64(i) + 1, nil
			}
		}
		end = start
	}
	return max(1, info.Size()), nil
}

// cut truncates a file at a random point in its used part, and describes what it did.
func cut(a *Action, path string) (string, error) {
	f, err := os.OpenFile(path, os.O_RDWR, 0)
	if err != nil {
		return "", err
	}
	defer f.Close()

	used, err := usedBytes(f)
	if err != nil {
		return "", err
	}

	size := a.Rand.Int64N(used)
	if err := errors.Join(f.Truncate(size), f.Sync()); err != nil {
		return "", err
	}

	if info, err := os.Stat(path); err != nil || info.Size() != size {
		return "", fmt.Errorf("%s was cut to %d bytes and is not (%v)", path, size, err)
	}
	return fmt.Sprintf("cut from %d used bytes to %d", used, size), nil
}

func (a *Action) staleDir() string { return filepath.Join(a.TmpDir, fmt.Sprintf("stale-%d", a.ID)) }

func stale(_ context.Context, a *Action) error {
	n := a.Nodes[0]
	files, err := victims(n)
	if err != nil {
		return err
	}

	for _, path := range files {
		rel, _ := filepath.Rel(n.DataDir(), path)
		if err := copyFile(path, filepath.Join(a.staleDir(), rel)); err != nil && !errors.Is(err, os.ErrNotExist) {
			return err
		}
	}
	return nil
}

func putBack(ctx context.Context, a *Action) error {
	n := a.Nodes[0]
	if err := killFor(ctx, a, n); err != nil {
		return err
	}

	now, err := victims(n)
	if err != nil {
		return err
	}
	for _, path := range now {
		if err := os.Remove(path); err != nil {
			return err
		}
	}

	count := 0
	err = filepath.WalkDir(a.staleDir(), func(path string, d fs.DirEntry, err error) error {
		if err != nil || d.IsDir() {
			return err
		}
		rel, _ := filepath.Rel(a.staleDir(), path)
		count++
		return copyFile(path, filepath.Join(n.DataDir(), rel))
	})
	if err != nil {
		return err
	}

	a.confirm("%d files of %v ago put back", count, a.Hold.Round(time.Second))
	return os.RemoveAll(a.staleDir())
}

func copyFile(from, to string) error {
	in, err := os.Open(from)
	if err != nil {
		return err
	}
	defer in.Close()

	if err := os.MkdirAll(filepath.Dir(to), 0o755); err != nil {
		return err
	}
	out, err := os.OpenFile(to, os.O_CREATE|os.O_TRUNC|os.O_WRONLY, 0o600)
	if err != nil {
		return err
	}

	_, err = io.Copy(out, in)
	return errors.Join(err, out.Sync(), out.Close())
}
