package snapshot

import (
	"errors"
	"fmt"
	"io"
	"sync/atomic"

	"github.com/hashicorp/raft"
)

var errExportOvertaken = errors.New("this node is installing a snapshot from the leader")

// Export is a state together with the log that it refers to. It keeps its unread entries from being deleted, with
// no time limit, so the caller must limit its lifetime. Its methods are safe for concurrent use.
//
// The state comes from a snapshot file. A view of the checkpoint would make that file grow under a slow reader.
type Export struct {
	// The state is at Index. The entries after Base, up to Index, are readable.
	Index, Term    uint64
	Base, BaseTerm uint64
	State          *io.SectionReader

	floor *Floor
	file  io.Closer
	next  atomic.Uint64 // the first entry that is still held
}

// Export holds the log, calls takeSnapshot, and opens the newest snapshot. The horizon never goes down, so a log
// that is held from the current horizon serves every later state.
func (k *Floor) Export(takeSnapshot func() error) (*Export, error) {
	x := &Export{floor: k}
	k.mu.Lock()
	base, _ := k.log.Base()
	x.Base = max(base, max(k.sm.Horizon(), 1)-1, 2) // the first two entries never hold a payload
	x.next.Store(x.Base + 1)
	k.mu.exports[x] = struct{}{}
	k.mu.Unlock()
	if err := x.open(takeSnapshot); err != nil {
		return nil, errors.Join(err, x.Close())
	}
	return x, nil
}

func (x *Export) open(takeSnapshot func() error) (err error) {
	k := x.floor
	applied, _ := k.sm.Applied()
	if needed := k.sm.Floor(); needed <= x.Base {
		return fmt.Errorf("this node's log starts after entry %d, but entry %d is still needed", x.Base, needed)
	}
	if err := takeSnapshot(); err != nil {
		return err
	}
	m := k.snaps.Newest()
	if k.snaps.Pending() != nil {
		return errExportOvertaken
	}
	if m == nil || m.StateIndex < applied {
		return fmt.Errorf("no snapshot reaches entry %d yet", applied)
	}
	if x.BaseTerm, err = k.log.RawTermOf(x.Base); err != nil {
		return fmt.Errorf("read the term of entry %d: %w", x.Base, err)
	}
	file, data, err := openData(k.snaps.Dir.FS, k.snaps.Path(m.ID), m)
	if err != nil {
		return err
	}
	x.Index = m.StateIndex
	x.Term = m.StateTerm
	x.file = file
	x.State = io.NewSectionReader(data, StateHeaderLen, m.Size-StateHeaderLen)
	return nil
}

// Entry reads an entry, and releases the log up to it. It does not wait for the repair of a damaged entry.
func (x *Export) Entry(index uint64) (e raft.Log, err error) {
	err = x.floor.log.Log.GetLog(index, &e)
	// An installation clears the log in spite of the floor, and the new base then reads as an empty entry.
	if base, _ := x.floor.log.Base(); base >= index {
		return e, errExportOvertaken
	}
	x.next.Store(index + 1)
	return e, err
}

// Obstructs reports whether the export holds entries that the state no longer needs.
func (x *Export) Obstructs() bool { return x.next.Load() < x.floor.sm.Horizon() }

// Close releases the log and the snapshot.
func (x *Export) Close() error {
	x.floor.mu.Lock()
	delete(x.floor.mu.exports, x)
	x.floor.mu.Unlock()
	if x.file == nil {
		return nil
	}
	return x.file.Close()
}
