// Package file delivers each batch as one NDJSON file, with one structured CloudEvent per line, in log order.
//
//	DIRECTORY/COMPACTION_ID.ndjson                        a delivered batch
//	DIRECTORY/.COMPACTION_ID.NUMBER~NODE~RUN.ndjson.tmp   a batch being written by one attempt
//
// A file with its final name is complete and durable: it was written, fsynced and renamed, and then the
// directory was fsynced. It always holds the same events (I6), so consumers can merge the files of all nodes by name. A
// retry on any node writes the same bytes, unless the transform has changed.
//
// A failed attempt removes its temporary file. If it can't, or the node crashes, the next Open on this node removes the file.
// The package removes nothing else.
package file

import (
	"bufio"
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"syscall"

	"penstock/emit/sink"
	"penstock/event"
	"penstock/internal/delivery"
	"penstock/internal/vfs"
)

// The files hold payloads, so only the node's user and group may read them.
const (
	fileMode = 0o640
	dirMode  = 0o750
)

// Sink writes under one directory.
type Sink struct {
	// AcceptedAt, if set before the first delivery, adds the time of acceptance and the order to each line.
	AcceptedAt AcceptedAt
	// MarkOf returns an event's mark, which orders it even across a rollback of the log. AcceptedAt requires it.
	MarkOf func(seq uint64) uint64

	fs   vfs.FS
	dir  string
	node string
}

const suffix = ".ndjson"

// Open makes the directory and removes leftovers. dir is absolute; node is this node's id.
func Open(fsys vfs.FS, dir, node string) (*Sink, error) {
	s := &Sink{fs: fsys, dir: dir, node: node}
	if err := s.makeDir(dir); err != nil {
		return nil, fmt.Errorf("open file emitter: %w", withSandboxHint(err))
	}
	if err := s.removeLeftovers(); err != nil {
		return nil, fmt.Errorf("open file emitter: remove leftovers: %w", withSandboxHint(err))
	}
	return s, nil
}

// makeDir creates missing directories and fsyncs their parents.
func (s *Sink) makeDir(dir string) error {
	if _, err := s.fs.Stat(dir); err == nil || !errors.Is(err, fs.ErrNotExist) {
		return err
	}

	if parent := filepath.Dir(dir); parent != dir {
		if err := s.makeDir(parent); err != nil {
			return err
		}
	}

	if err := s.fs.MkdirAll(dir, dirMode); err != nil {
		return err
	}
	return s.fs.SyncDir(filepath.Dir(dir))
}

// Deliver writes the batch's file. File system errors are transient, because an operator can fix a full disk
// or a missing permission while the retries last.
func (s *Sink) Deliver(ctx context.Context, b *sink.Batch) sink.Result {
	if b.ID == "" || strings.ContainsAny(b.ID, "/\\\x00") {
		return sink.Result{Class: delivery.ClassPoison, Reason: "the compaction id is not a valid file name"}
	}
	if ctx.Err() != nil {
		return cutOff
	}

	err := s.publish(ctx, b)
	if errors.Is(err, errCutOff) {
		return cutOff
	}
	if vfs.NoDescriptor(err) {
		return sink.NoDescriptor
	}
	if err != nil {
		return sink.Result{Class: delivery.ClassTransient, Reason: withSandboxHint(err).Error()}
	}
	return sink.Result{OK: true}
}

var (
	cutOff    = sink.Result{Class: delivery.ClassTransient, Reason: "cut off"}
	errCutOff = errors.New("cut off")
)

// publish writes the file and makes its name durable. If a consumer has moved or removed the directory, publish
// creates it again within the same attempt, because an at-most-once emitter gets no second one.
func (s *Sink) publish(ctx context.Context, b *sink.Batch) error {
	err := s.write(ctx, b)
	if errors.Is(err, fs.ErrNotExist) {
		if err := s.makeDir(s.dir); err != nil {
			return fmt.Errorf("create directory: %w", bare(err))
		}
		err = s.write(ctx, b)
	}
	if err != nil {
		return err
	}

	// The delivery is durable once the directory is synced.
	if err := s.fs.SyncDir(s.dir); err != nil {
		return fmt.Errorf("sync directory: %w", bare(err))
	}
	return nil
}

// write writes a batch to a temporary file, syncs it, and renames it into place. It does not sync the directory.
func (s *Sink) write(ctx context.Context, b *sink.Batch) (err error) {
	tmp := s.claimTemporary(b.ID)
	defer release(tmp)

	f, err := s.fs.OpenFile(tmp, os.O_RDWR|os.O_CREATE|os.O_TRUNC, fileMode)
	if err != nil {
		return fmt.Errorf("create: %w", bare(err))
	}

	// Don't go by err, which is nil during a panic.
	renamed := false
	defer func() {
		if !renamed {
			err = errors.Join(err, ignoreMissing(s.fs.Remove(tmp)))
		}
	}()

	if err := s.writeAndClose(ctx, f, b.Deliveries); err != nil {
		return fmt.Errorf("write: %w", bare(err))
	}

	// If this attempt was abandoned during the fsync, its successor may have delivered the batch with a newer transform, and the
	// rename would replace that file. Otherwise it carries on, because an at-most-once batch has no successor.
	final := filepath.Join(s.dir, b.ID+suffix)
	if ctx.Err() != nil {
		if _, err := s.fs.Stat(final); !errors.Is(err, fs.ErrNotExist) {
			return errCutOff
		}
	}

	if err := s.fs.Rename(tmp, final); err != nil {
		return fmt.Errorf("rename: %w", bare(err))
	}
	renamed = true
	return nil
}

// writeAndClose makes the lines durable in f. It closes f even if it panics.
func (s *Sink) writeAndClose(ctx context.Context, f vfs.File, deliveries []sink.Delivery) (err error) {
	defer func() { err = cmp.Or(err, f.Close()) }()

	if err := s.writeLines(ctx, vfs.NewPieceWriter(f), deliveries); err != nil {
		return err
	}
	return f.Sync()
}

// pieceBytes is the amount encoded and written at a time. It fits into a core's cache, and it keeps memory
// use independent of the batch size. See also vfs.PieceWriter.
const pieceBytes = 256 << 10

// pieces pools the write buffers.
var pieces = sync.Pool{New: func() any { return bufio.NewWriterSize(nil, pieceBytes) }}

// writeLines writes each event as a line, piece by piece.
func (s *Sink) writeLines(ctx context.Context, f io.Writer, deliveries []sink.Delivery) error {
	w := pieces.Get().(*bufio.Writer)
	defer pieces.Put(w)
	w.Reset(f)
	defer w.Reset(nil)

	var added []event.Extension
	for i := range deliveries {
		if ctx.Err() != nil {
			return errCutOff
		}
		e := &deliveries[i].Event
		added = s.attributesOf(added[:0], &deliveries[i])

		// Encode straight into the writer's buffer if the line fits.
		line := w.AvailableBuffer()
		if n := e.StructuredSize() + addedBytes; cap(line) < n {
			line = make([]byte, 0, n)
		}
		if _, err := w.Write(append(e.AppendStructured(line, added...), '\n')); err != nil {
			return err
		}
	}
	return w.Flush()
}

// Close has nothing to close.
func (s *Sink) Close() error { return nil }

// withSandboxHint names the usual cause of a read-only file system, which is that the systemd unit protects the directory.
func withSandboxHint(err error) error {
	if !errors.Is(err, syscall.EROFS) {
		return err
	}
	return fmt.Errorf("%w (under systemd, add the directory to ReadWritePaths=)", err)
}

// bare takes the paths out of a file error, so that reasons are the same on all nodes.
func bare(err error) error {
	var pe *fs.PathError
	if errors.As(err, &pe) {
		return pe.Err
	}
	var le *os.LinkError
	if errors.As(err, &le) {
		return le.Err
	}
	return err
}

func ignoreMissing(err error) error {
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	return bare(err)
}
