package replica

import (
	"errors"
	"fmt"
	"os"
	"sync"
	"sync/atomic"
	"time"

	"penstock/cluster/datadir"
)

const (
	doubtName    = "doubt"
	doubtMagic   = "PSdo"
	doubtVersion = 1
)

// DoubtNote is the content of the doubt file.
type DoubtNote struct {
	Until uint64 `json:"until"` // the highest index that the log is known to have reached; only for reports
	Why   string `json:"why"`
	Since int64  `json:"since"` // unix seconds
	// Unconfirmed means that the log may have entries at or below the applied index that were never committed.
	Unconfirmed bool `json:"unconfirmed,omitempty"`
}

// Doubt records that the log may have lost entries which this node acknowledged
// (docs/internals/design/replication.md#repair-and-doubt).
//
// Invariant: the note is durable before damaged entries are cut off, and stays until the doubt ends.
type Doubt struct {
	file datadir.Sealed
	on   atomic.Bool
	mu   struct {
		sync.Mutex
		note   DoubtNote
		losses uint64 // calls of Raise since the start
	}
}

// NoteDoubt durably puts a data directory in doubt before it is opened, because its log's mark is lost.
func NoteDoubt(dir datadir.Dir, why string) error {
	d, err := OpenDoubt(dir)
	if err != nil {
		return err
	}
	return d.Raise(0, why)
}

// OpenDoubt reads the doubt file. A damaged file counts as a doubt.
func OpenDoubt(dir datadir.Dir) (*Doubt, error) {
	d := &Doubt{file: dir.Sealed(doubtName, doubtMagic, doubtVersion)}
	err := d.file.Load(&d.mu.note)
	if errors.Is(err, os.ErrNotExist) {
		return d, nil
	}
	if err != nil && !errors.Is(err, datadir.ErrDamaged) {
		return nil, err
	}
	if err != nil {
		d.mu.note = DoubtNote{Why: "the note about an earlier doubt is damaged", Unconfirmed: true}
	}
	d.on.Store(true)
	return d, nil
}

// Raise records the doubt durably. It keeps an existing note unless until is higher.
func (d *Doubt) Raise(until uint64, why string) error {
	d.mu.Lock()
	defer d.mu.Unlock()

	d.mu.losses++
	if d.on.Load() && d.mu.note.Until >= until {
		return nil
	}

	note := DoubtNote{
		Until:       max(until, d.mu.note.Until),
		Why:         why,
		Since:       time.Now().Unix(),
		Unconfirmed: d.mu.note.Unconfirmed,
	}
	return d.saveLocked(note)
}

// markUnconfirmed adds Unconfirmed to the note of a raised doubt, durably.
func (d *Doubt) markUnconfirmed() error {
	d.mu.Lock()
	defer d.mu.Unlock()
	note := d.mu.note
	note.Unconfirmed = true
	return d.saveLocked(note)
}

func (d *Doubt) saveLocked(note DoubtNote) error {
	if err := d.file.Save(note); err != nil {
		return err
	}

	d.mu.note = note
	d.on.Store(true)
	return nil
}

// Losses counts the losses that have raised the doubt since the start. Proof that the node has caught up is only valid while
// this number stays the same.
func (d *Doubt) Losses() uint64 {
	d.mu.Lock()
	defer d.mu.Unlock()
	return d.mu.losses
}

// End removes the doubt durably.
func (d *Doubt) End() error {
	d.mu.Lock()
	defer d.mu.Unlock()
	return d.endLocked()
}

// EndAfter is like End, but does nothing if Losses is no longer the given number.
func (d *Doubt) EndAfter(losses uint64) (ended bool, err error) {
	d.mu.Lock()
	defer d.mu.Unlock()

	if d.mu.losses != losses {
		return false, nil
	}
	return true, d.endLocked()
}

func (d *Doubt) endLocked() error {
	if err := d.file.Remove(); err != nil {
		return err
	}
	d.on.Store(false)
	d.mu.note = DoubtNote{}
	return nil
}

// Note returns the reason for the doubt, or the zero value if there is no doubt.
func (d *Doubt) Note() DoubtNote {
	d.mu.Lock()
	defer d.mu.Unlock()
	return d.mu.note
}

// InDoubt reports whether the log may lack entries that this node acknowledged.
func (r *Replica) InDoubt() bool { return r.Doubt.on.Load() }

// raiseDoubt raises the doubt. For the only voter it returns an error instead.
func (r *Replica) raiseDoubt(until uint64, why string) error {
	if r.OnlyVoter() {
		return datadir.OnlyCopy(why)
	}

	wasInDoubt := r.InDoubt()
	if err := r.Doubt.Raise(until, why); err != nil {
		return err
	}
	if !wasInDoubt {
		r.Logger.Error("this node is in doubt: it may have lost acknowledged entries, and will not vote or lead until it has caught up", "why", why, "until", until)
	}
	return nil
}

// PrepareForFetched puts the node in doubt if its log may disagree with a fetched snapshot, whose state has applied the
// entry at state. It must be called before the snapshot is used.
//
// The node keeps its own log, which may end with entries that were never committed. While the log is shorter than the
// state, the installation's marker says so. A log that is long enough can lose that marker at once, so it needs the doubt.
func (r *Replica) PrepareForFetched(state Position) error {
	end, err := r.LogEnd()
	if err != nil {
		return fmt.Errorf("read the end of the log: %w", err)
	}
	if end.Index < state.Index {
		return nil
	}
	return r.doubtUnlessLogHas(state)
}

// doubtUnlessLogHas marks the log as unconfirmed if it lacks the last entry that a state from another node has applied.
// The mark ends with the doubt, when a leader has corrected the log.
func (r *Replica) doubtUnlessLogHas(state Position) error {
	if base, _ := r.Log.Base(); state.Index < base || r.Log.Holds(state.Index, state.Term) {
		return nil
	}

	why := fmt.Sprintf("the log lacks entry %d of term %d, which a snapshot from another node has applied", state.Index, state.Term)
	if err := r.raiseDoubt(state.Index, why); err != nil {
		return err
	}
	return r.Doubt.markUnconfirmed()
}

// doubtClearedLog raises the doubt before an installation clears a log that ends at last, and whose entry at the snapshot's
// label is unreadable.
func (r *Replica) doubtClearedLog(last uint64) error {
	return r.raiseDoubt(last, fmt.Sprintf("a snapshot replaces the log up to %d, which is too damaged to be compared with it", last))
}

// RememberedEnd is the furthest end of this node's log that any peer remembers. It accumulates over all hellos, because a
// peer may stop responding later.
type RememberedEnd struct {
	index, term     uint64 // the highest of each
	indexBy, termBy string // the peers that reported them
}

// Add notes how far one peer remembers this node's log to have reached.
func (r *RememberedEnd) Add(peer string, end Position) {
	if end.Index > r.index {
		r.index, r.indexBy = end.Index, peer
	}
	if end.Term > r.term {
		r.term, r.termBy = end.Term, peer
	}
}

// CompareEnd raises the doubt if this node or a peer remembers a longer log, or a later last term. That is
// the only sign of an older copy of the log. Repair any damage first.
func (r *Replica) CompareEnd(peers RememberedEnd) error {
	end, err := r.LogEnd()
	if err != nil {
		return fmt.Errorf("read the end of the log: %w", err)
	}

	switch was := r.Peers.OwnEndAfter(end); {
	case was.Index > 0:
		return r.raiseDoubt(was.Index, fmt.Sprintf("the log ends at %d in term %d, and had reached %d in term %d when this node last noted it",
			end.Index, end.Term, was.Index, was.Term))
	case peers.index > end.Index:
		return r.raiseDoubt(peers.index, fmt.Sprintf("the log ends at %d, and node %s knows that it reached %d", end.Index, peers.indexBy, peers.index))
	case peers.term > end.Term:
		return r.raiseDoubt(peers.index, fmt.Sprintf("the log ends in term %d, and node %s knows that it reached term %d", end.Term, peers.termBy, peers.term))
	}
	return nil
}
