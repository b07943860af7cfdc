package replica

import (
	"errors"
	"fmt"
	"io"
	"sync/atomic"

	"github.com/hashicorp/raft"

	"penstock/cluster/snapshot"
)

// Freeze returns the current state as a snapshot for Raft. gen is the snapshot store's generation, read before
// the call. Setting abort makes a running write fail.
func (r *Replica) Freeze(gen uint64, abort *atomic.Bool) (raft.FSMSnapshot, error) {
	s, err := r.State.Snapshot()
	if err != nil {
		return nil, fmt.Errorf("snapshot the state machine: %w", err)
	}
	return &fsmSnapshot{s: s, gen: gen, abort: abort}, nil
}

// WriteSnapshot writes a snapshot of the state machine without Raft.
func (r *Replica) WriteSnapshot(conf raft.Configuration, index uint64) error {
	s, err := r.State.Snapshot()
	if err != nil {
		return fmt.Errorf("snapshot the state machine: %w", err)
	}

	f := &fsmSnapshot{s: s, gen: r.Snapshots.Generation()}
	defer f.Release()

	sink, err := r.Snapshots.Create(1, s.Index(), s.Term(), conf, index, nil)
	if err != nil {
		return err
	}
	if err := f.Persist(sink); err != nil {
		sink.Cancel()
		return fmt.Errorf("write a snapshot: %w", err)
	}
	return nil
}

type fsmSnapshot struct {
	s     Snapshot
	gen   uint64
	abort *atomic.Bool
}

var errAborted = errors.New("raft is being stopped")

// Persist implements raft.FSMSnapshot. It runs concurrently with Apply.
func (f *fsmSnapshot) Persist(sink raft.SnapshotSink) error {
	k, ok := sink.(*snapshot.Sink)
	if !ok {
		return fmt.Errorf("persist into a foreign sink %T", sink)
	}

	if err := k.Local(f.s.Index(), f.s.Term(), f.gen); err != nil {
		return err
	}
	if _, err := f.s.WriteTo(abortableWriter{k, f.abort}); err != nil {
		return fmt.Errorf("write the state: %w", err)
	}

	// Release the checkpoint's pages before the slow fsync.
	f.s.Close()
	return k.Close()
}

// Release implements raft.FSMSnapshot.
func (f *fsmSnapshot) Release() { f.s.Close() }

type abortableWriter struct {
	io.Writer
	abort *atomic.Bool
}

func (w abortableWriter) Write(p []byte) (int, error) {
	if w.abort != nil && w.abort.Load() {
		return 0, errAborted
	}
	return w.Writer.Write(p)
}
