package snapshot

import (
	"errors"
	"fmt"
	"io"

	"github.com/hashicorp/raft"

	"penstock/cluster/hraft"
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

	hold *Hold
	file io.Closer
}

// Export holds the log, calls takeSnapshot, and opens the newest snapshot. The horizon never goes down, so a log
// that is held from the current horizon serves every later state.
func (k *Floor) Export(takeSnapshot func() error) (*Export, error) {
	x := &Export{hold: &Hold{floor: k}}

	k.mu.Lock()
	base, _ := k.log.Base()
	x.Base = max(base, max(k.sm.Horizon(), 1)-1, lowestLabel)
	x.hold.From(x.Base + 1)
	k.mu.holds[x.hold] = struct{}{}
	k.mu.Unlock()

	if err := x.open(takeSnapshot); err != nil {
		return nil, errors.Join(err, x.Close())
	}
	return x, nil
}

func (x *Export) open(takeSnapshot func() error) (err error) {
	k := x.hold.floor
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

	// A node that has fetched its state keeps its own log, which may end with entries that were never committed. Damage is
	// left for Entry to report, so that the caller can have it repaired.
	term, err := k.log.RawTermOf(m.StateIndex)
	leadsToState := err == nil && term == m.StateTerm
	if !leadsToState && !hraft.IsDamage(err) {
		return errors.Join(fmt.Errorf("this node's log has not caught up with its state at entry %d", m.StateIndex), err)
	}

	file, data, err := k.snaps.openForCopy(m)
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
	e, err = x.hold.Read(index)
	if errors.Is(err, ErrDeleted) {
		// Installing a snapshot clears the log in spite of the hold.
		return e, errExportOvertaken
	}
	x.hold.From(index + 1)
	return e, err
}

// Obstructs reports whether the export holds entries that this node would otherwise delete.
func (x *Export) Obstructs() bool { return x.hold.next.Load() < x.hold.WantedFrom() }

// Close releases the log and the snapshot.
func (x *Export) Close() error {
	x.hold.Release()
	if x.file == nil {
		return nil
	}
	return x.file.Close()
}
