package backup

import (
	"bufio"
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"slices"
	"sync"
	"time"

	"github.com/hashicorp/raft"
	"golang.org/x/time/rate"

	"penstock/cluster"
	"penstock/cluster/hraft"
	"penstock/cluster/snapshot"
	"penstock/fsm"
	"penstock/internal/loop"
	"penstock/node/storage/backup/archive"
	"penstock/wal"
)

const (
	pieceBytes = 256 << 10 // written at once
	spacePoll  = 250 * time.Millisecond
	leaderWait = 10 * time.Second
)

// ErrBusy means that this node is already taking a backup.
var ErrBusy = errors.New("this node is already taking a backup")

var errLogFull = errors.New("the log is almost full, and the backup kept old entries from being deleted")

// Cluster is the part of cluster.Cluster that a Source uses.
type Cluster interface {
	ReadIndex(ctx context.Context) (uint64, error)
	Status() cluster.Status
	Export() (*snapshot.Export, error)
	Repair(index uint64)
}

// Source takes backups of a running node. All exported fields are required. It is safe for concurrent use.
type Source struct {
	Cluster  Cluster
	LogStats func() wal.Stats
	Version  string
	Timeout  time.Duration
	Rate     int64 // bytes per second
	Metrics  *Metrics
	Logger   *slog.Logger

	busy sync.Mutex
}

// FileName returns the default name of a backup: CLUSTER-ID-NODE-TIME.backup.
func FileName(h archive.Header) string {
	created := h.Created.UTC().Format("20060102T150405Z")
	return fmt.Sprintf("%s-%.8s-%s-%s.backup", h.Cluster, h.ClusterID, h.Node, created)
}

// Destination stores one backup by calling write. ctx ends when the backup is aborted.
type Destination func(ctx context.Context, h archive.Header, write func(io.Writer) error) error

// Take takes one backup, and logs and counts the result. It needs a quorum at the start, so that an isolated node
// cannot pass an old state off as current.
func (s *Source) Take(ctx context.Context, trigger Trigger, to Destination) error {
	if !s.busy.TryLock() {
		return ErrBusy
	}
	defer s.busy.Unlock()

	ctx, cancel := context.WithTimeoutCause(ctx, s.Timeout, fmt.Errorf("backup.timeout of %s has passed", s.Timeout))
	defer cancel()

	began := time.Now()
	h, size, err := s.take(ctx, to)
	s.Metrics.record(trigger, began, size, err)
	if err != nil {
		s.Logger.Warn("backup failed", "trigger", trigger, "bytes", size, "error", err)
		return err
	}

	s.Logger.Info("backup taken", "trigger", trigger, "index", h.Index, "state_hash", h.StateHash, "bytes", size,
		"took", time.Since(began).Round(time.Millisecond).String())
	return nil
}

// take writes a backup to the destination at a limited rate, and returns its header and size.
func (s *Source) take(ctx context.Context, to Destination) (h archive.Header, size int64, err error) {
	x, h, err := s.export(ctx)
	if err != nil {
		return h, 0, cmp.Or(context.Cause(ctx), err)
	}

	// The watcher closes the export, so that a destination that hangs in a write cannot hold the log.
	ctx, abort := context.WithCancelCause(ctx)
	var watcher sync.WaitGroup
	defer watcher.Wait()
	defer abort(nil)
	watcher.Go(func() {
		abort(s.watchSpace(ctx, x))
		_ = x.Close() // the file was only read
	})

	err = to(ctx, h, func(w io.Writer) error {
		paced := &pacedWriter{ctx: ctx, w: w, limit: rate.NewLimiter(rate.Limit(s.Rate), pieceBytes), written: &size}
		out := bufio.NewWriterSize(paced, pieceBytes)
		entry := func(index uint64) (archive.Entry, error) { return s.entry(x, index) }
		if err := archive.Write(out, h, x.State, entry); err != nil {
			return err
		}
		return out.Flush()
	})

	// Prefer the cause of an abort, unless it is a plain cancellation. A failed write cancels its request, and its own
	// error is then more informative.
	if cause := context.Cause(ctx); err != nil && cause != nil && !errors.Is(cause, context.Canceled) {
		err = cause
	}
	return h, size, err
}

// export catches up with the leader and freezes the state.
func (s *Source) export(ctx context.Context) (x *snapshot.Export, h archive.Header, err error) {
	created := time.Now().UTC()
	ctx, cancel := context.WithTimeout(ctx, leaderWait)
	defer cancel()
	if _, err := s.Cluster.ReadIndex(ctx); err != nil {
		return nil, h, fmt.Errorf("catch up with the leader: %w", err)
	}

	if x, err = s.Cluster.Export(); err != nil {
		return nil, h, err
	}
	hash, err := fsm.SnapshotHash(io.NewSectionReader(x.State, 0, x.State.Size()))
	if err != nil {
		return nil, h, errors.Join(err, x.Close())
	}

	status := s.Cluster.Status()
	return x, archive.Header{
		Cluster:   status.ClusterName,
		ClusterID: status.ClusterID,
		Node:      status.NodeID,
		Version:   s.Version,
		Created:   created,
		Index:     x.Index,
		Term:      x.Term,
		Base:      x.Base,
		BaseTerm:  x.BaseTerm,
		StateHash: hash,
	}, nil
}

// watchSpace waits until ctx ends, or until the export threatens the space for new events.
func (s *Source) watchSpace(ctx context.Context, x *snapshot.Export) error {
	for {
		if !loop.Sleep(ctx, spacePoll) {
			return nil
		}
		if s.LogStats().AlmostFull() && x.Obstructs() {
			return errLogFull
		}
	}
}

func (s *Source) entry(x *snapshot.Export, index uint64) (archive.Entry, error) {
	e, err := x.Entry(index)
	if hraft.IsDamage(err) {
		s.Cluster.Repair(index) // for the next attempt
	}
	return EntryOf(e), err
}

// EntryOf returns an entry of the log as a backup holds it.
func EntryOf(e raft.Log) archive.Entry {
	if e.Type == raft.LogConfiguration {
		e.Data = nil // a restored cluster has its own members
	}
	return archive.Entry{Index: e.Index, Term: e.Term, Command: e.Type == raft.LogCommand, Data: e.Data}
}

// pacedWriter limits the rate of a backup, because it shares the disk and the network with new events.
type pacedWriter struct {
	ctx     context.Context
	w       io.Writer
	limit   *rate.Limiter
	written *int64
}

func (p *pacedWriter) Write(b []byte) (total int, err error) {
	for piece := range slices.Chunk(b, pieceBytes) {
		select {
		case <-time.After(p.limit.ReserveN(time.Now(), len(piece)).Delay()):
		case <-p.ctx.Done():
		}
		if err := p.ctx.Err(); err != nil {
			return total, err
		}

		n, err := p.w.Write(piece)
		total += n
		*p.written += int64(n)
		if err != nil {
			return total, err
		}
	}
	return total, nil
}
