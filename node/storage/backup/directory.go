package backup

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
	"time"

	"penstock/internal/vfs"
	"penstock/node/storage/backup/archive"
)

const (
	extension  = ".backup"
	timeLayout = "20060102T150405Z"
)

// FileName returns the default name of a backup: CLUSTER-ID-NODE-TIME.backup.
func FileName(h archive.Header) string {
	return namePrefix(h.Cluster, h.ClusterID, h.Node) + h.Created.UTC().Format(timeLayout) + extension
}

func namePrefix(cluster, clusterID, node string) string {
	return fmt.Sprintf("%s-%.8s-%s-", cluster, clusterID, node)
}

// directory holds the scheduled backups of one node in one cluster, and ignores all other files. Nodes can thus
// share it. And a cluster that starts empty after a disaster cannot rotate its predecessor's backups away.
type directory struct {
	fs           vfs.FS
	path, prefix string
	keep         int
	minFree      int64
}

func (d directory) pathOf(created time.Time) string {
	return filepath.Join(d.path, d.prefix+created.UTC().Format(timeLayout)+extension)
}

// list returns the times of the backups, oldest first.
func (d directory) list() (times []time.Time, err error) {
	entries, err := d.fs.ReadDir(d.path)
	for _, e := range entries {
		rest, ours := strings.CutPrefix(e.Name(), d.prefix)
		if created, err := time.Parse(timeLayout+extension, rest); ours && err == nil {
			times = append(times, created)
		}
	}
	return times, err
}

// store is a Destination. It removes old backups only after the new one is durable and has been read back.
func (d directory) store(ctx context.Context, h archive.Header, write func(io.Writer) error) error {
	part := filepath.Join(d.path, d.prefix+"unfinished.part")
	if err := d.fs.Remove(part); err != nil && !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	f, err := d.fs.OpenFile(part, os.O_RDWR|os.O_CREATE|os.O_EXCL, 0o600)
	if err != nil {
		return err
	}
	err = write(spaceGuard{d, vfs.NewPieceWriter(f)})
	if err == nil {
		err = f.Sync()
	}
	if err = errors.Join(err, f.Close()); err == nil {
		err = d.readBack(ctx, part)
	}
	if err != nil {
		return errors.Join(err, d.fs.Remove(part))
	}
	if err := d.fs.Rename(part, d.pathOf(h.Created)); err != nil {
		return err
	}
	if err := d.fs.SyncDir(d.path); err != nil {
		return err
	}
	return d.prune(h.Created)
}

func (d directory) readBack(ctx context.Context, path string) error {
	f, err := d.fs.Open(path)
	if err != nil {
		return err
	}
	defer f.Close()
	if cache, ok := f.(vfs.CacheDropper); ok {
		if err := cache.DropCache(); err != nil {
			return err
		}
	}
	r, err := archive.NewReader(f)
	if err != nil {
		return err
	}
	return r.Entries(func(archive.Entry) error { return ctx.Err() })
}

// prune removes the oldest backups. It ignores files dated after the latest one, because a clock was wrong and
// their real age is unknown.
func (d directory) prune(latest time.Time) error {
	others, err := d.list()
	others = slices.DeleteFunc(others, func(t time.Time) bool { return !t.Before(latest.Truncate(time.Second)) })
	for ; err == nil && len(others) >= d.keep; others = others[1:] {
		err = d.fs.Remove(d.pathOf(others[0]))
	}
	if err != nil {
		return fmt.Errorf("remove old backups: %w", err)
	}
	return nil
}

// spaceGuard fails before the file system is full, because the log may be on it too.
type spaceGuard struct {
	dir directory
	w   io.Writer
}

func (g spaceGuard) Write(p []byte) (int, error) {
	if free, err := vfs.FreeBytes(g.dir.fs, g.dir.path); err == nil && free-int64(len(p)) < g.dir.minFree {
		return 0, fmt.Errorf("%s has %d bytes free, and %d must stay free", g.dir.path, free, g.dir.minFree)
	}
	return g.w.Write(p)
}
