package replica

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"time"

	"github.com/hashicorp/raft"

	"penstock/cluster/datadir"
	"penstock/cluster/hraft"
)

// Log is the write-ahead log. It opens even if it is damaged, so that the cluster can repair it from other
// nodes. All methods are safe for concurrent use, and the changes below are durable when they return.
type Log interface {
	hraft.Log

	// Damage lists the unreadable places, holes included, in index order.
	Damage() []LogDamage

	// Repair writes lost entries back; with nil it repairs the damage that cost no entry. It fails at the
	// first entry that differs from the lost one, and keeps the entries before it.
	Repair(entries []*raft.Log) error

	// LeaveHoles gives up the lost entries at or below index.
	LeaveHoles(index uint64) error

	// CutAt removes everything from index on. prevTerm is the term of index-1 if that entry is lost too,
	// otherwise 0.
	CutAt(index, prevTerm uint64) error

	// Recovered returns the index of the durable mark, and whether a cut left the log shorter than that.
	Recovered() (mark uint64, short bool)

	// GiveUp makes the log forget that it was longer before a cut. Only offline recovery calls it.
	GiveUp() error

	// Recheck rereads the disk around an unreadable entry and adds its findings to Damage.
	Recheck(ctx context.Context, index uint64) error

	// Scrub rereads all but the newest entries in about the given time and adds its findings to Damage.
	Scrub(ctx context.Context, within time.Duration) error
}

// LogDamage is one place of the log that cannot be read.
type LogDamage struct {
	// First and Last are the lost entries, inclusive. First is 0 if no entry is lost. With OpenEnd, an unknown number
	// of entries from First on is lost, and Last is 0.
	First, Last uint64
	OpenEnd     bool

	// Known means that one entry is lost and its header survived, so Term and PayloadCRC are set.
	Known      bool
	Term       uint64
	PayloadCRC uint32

	// Hole means that the entries were given up earlier, because a snapshot covers them.
	Hole bool
	Text string
}

// Position identifies a log entry.
type Position struct {
	Index uint64 `json:"index"`
	Term  uint64 `json:"term"`
}

// After reports whether a log that ends at p is more up to date than one that ends at q (Raft, 5.4.1).
func (p Position) After(q Position) bool {
	return p.Term > q.Term || (p.Term == q.Term && p.Index > q.Index)
}

// LogEnd returns the position of the last entry. Its term is 0 if that entry is unreadable.
func (r *Replica) LogEnd() (end Position, err error) {
	// Retry a few times, because the last entry may be truncated between the two reads.
	for range 3 {
		if end.Index, err = r.Log.LastIndex(); err != nil || end.Index == 0 {
			return Position{}, err
		}
		switch term, err := r.Log.RawTermOf(end.Index); {
		case err == nil:
			return Position{Index: end.Index, Term: term}, nil
		case hraft.IsDamage(err):
			if start, startTerm := r.Snapshots.Start(); start == end.Index {
				end.Term = startTerm
			}
			return end, nil
		case !errors.Is(err, raft.ErrLogNotFound):
			return Position{}, err
		}
	}
	return end, nil
}

// DurableEnd is like LogEnd, but counts only entries that survive a power cut. Only this end may be
// reported to peers, because CompareEnd takes a shorter log for a loss.
func (r *Replica) DurableEnd() (Position, error) {
	end, err := r.LogEnd()
	durable := r.Log.Durable()
	if err != nil || end.Index <= durable {
		return end, err
	}

	term, err := r.Log.RawTermOf(durable)
	if err != nil && !hraft.IsDamage(err) {
		return Position{}, err
	}
	return Position{Index: durable, Term: term}, nil
}

// HoldsCommitted reports whether the log durably holds a committed entry, or begins after it.
func (r *Replica) HoldsCommitted(entry Position) bool {
	base, _ := r.Log.Base()
	return base > entry.Index || (r.Log.Holds(entry.Index, entry.Term) && r.Log.Durable() >= entry.Index)
}

// BlockingDamage returns the damage that keeps Raft from starting: everything except holes below its start.
func (r *Replica) BlockingDamage() []LogDamage {
	start, _ := r.Snapshots.Start()
	var out []LogDamage
	for _, d := range r.WAL.Damage() {
		if d.First > 0 && !(d.Hole && d.Last <= start) {
			out = append(out, d)
		}
	}
	return out
}

// LostEntries counts the unreadable entries. Damage with an unknown end counts as one.
func (r *Replica) LostEntries() (n uint64) {
	for _, d := range r.WAL.Damage() {
		switch {
		case d.OpenEnd:
			n++
		case d.First > 0:
			n += d.Last - d.First + 1
		}
	}
	return n
}

// Describe summarizes damage for a message.
func Describe(lost []LogDamage) string {
	var parts []string
	for _, d := range lost[:min(len(lost), 3)] {
		parts = append(parts, d.Text)
	}
	if n := len(lost) - len(parts); n > 0 {
		parts = append(parts, fmt.Sprintf("%d more", n))
	}
	return strings.Join(parts, "; ")
}

// reached returns the highest index for which this disk has evidence.
func (r *Replica) reached() uint64 {
	mark, _ := r.WAL.Recovered()
	applied, _ := r.State.Applied()
	last, _ := r.Log.LastIndex()
	if m := r.Snapshots.Newest(); m != nil {
		mark = max(mark, m.StateIndex)
	}
	return max(mark, applied, last)
}

// DiscardDamage gives up the damaged entries that could not be repaired. It leaves holes where a snapshot covers the
// damage. Above that, it puts the node in doubt and truncates the log.
func (r *Replica) DiscardDamage() error {
	start, startTerm := r.Snapshots.Start()

	// Each cut removes some damage, so the limit is only a safeguard.
	for range 1000 {
		if err := r.WAL.LeaveHoles(start); err != nil {
			return fmt.Errorf("leave holes in the log: %w", err)
		}

		lost := r.BlockingDamage()
		if len(lost) == 0 {
			return nil
		}

		// Cut at the first damage above the snapshot. If there is none, the last damage is an open end or cannot stay as a
		// hole, so cut there.
		at := lost[len(lost)-1].First
		for _, d := range lost {
			if d.Last > start {
				at = max(d.First, start+1)
				break
			}
		}

		if err := r.raiseDoubt(r.reached(), "damage that no node could repair is cut off the log"); err != nil {
			return err
		}
		if err := r.cutLog(at, start, startTerm); err != nil {
			return err
		}
	}
	return datadir.Damaged("%s: neither repaired nor cut off", Describe(r.BlockingDamage()))
}

// cutLog cuts at the given index, or lower if the term of the preceding entry is unknown.
func (r *Replica) cutLog(at, start, startTerm uint64) error {
	base, _ := r.Log.Base()
	for at-1 > base {
		if at-1 == start {
			break
		}
		if _, err := r.Log.RawTermOf(at - 1); err == nil || !hraft.IsDamage(err) {
			break
		}
		at--
	}

	prev := uint64(0)
	if at-1 == start {
		if _, err := r.Log.RawTermOf(at - 1); hraft.IsDamage(err) {
			prev = startTerm
		}
	}

	r.Logger.Error("the log is cut where damage could not be repaired; the removed files are kept", "at", at)
	if err := r.WAL.CutAt(at, prev); err != nil {
		return fmt.Errorf("cut the log at %d: %w", at, err)
	}
	return nil
}
