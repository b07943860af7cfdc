package cluster

import (
	"context"
	"errors"
	"hash/crc32"
	"time"

	"penstock/cluster/hraft"

	"github.com/hashicorp/raft"
)

var castagnoli = crc32.MakeTable(crc32.Castagnoli)

// LogDamage is one place of the log that cannot be read.
type LogDamage struct {
	// First and Last are the entries lost, inclusive. First 0: none is. OpenEnd: nobody knows how many from First on; Last is 0.
	First, Last uint64
	OpenEnd     bool
	// Known: (First, Term, PayloadCRC) is exactly what must come back; First == Last then.
	Known      bool
	Term       uint64
	PayloadCRC uint32
	// Hole: it was lost before and left so, since a snapshot covers it.
	Hole bool
	Text string
}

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

func payloadCRC(e *raft.Log) uint32 {
	return crc32.Update(crc32.Checksum(e.Data, castagnoli), castagnoli, e.Extensions)
}

// unresolved is the damage with which Raft cannot start: all but holes up to the index that it starts from.
func (c *Cluster) unresolved() []LogDamage {
	start, _ := c.snaps.Start()
	var out []LogDamage
	for _, d := range c.repairLog.Damage() {
		if d.First > 0 && !(d.Hole && d.Last <= start) {
			out = append(out, d)
		}
	}
	return out
}

// lostEntries counts the entries that cannot be read, an open end as one.
func (c *Cluster) lostEntries() (n uint64) {
	for _, d := range c.repairLog.Damage() {
		switch {
		case d.OpenEnd:
			n++
		case d.First > 0:
			n += d.Last - d.First + 1
		}
	}
	return n
}

// lastEntry is the end of the log; term 0 when the last entry cannot be read.
func (c *Cluster) lastEntry() (index, term uint64, err error) {
	for range 3 { // it may just have been cut
		if index, err = c.log.LastIndex(); err != nil || index == 0 {
			return 0, 0, err
		}
		if term, err = c.log.RawTermOf(index); err == nil {
			return index, term, nil
		}
		if hraft.IsDamage(err) {
			if start, startTerm := c.snaps.Start(); start == index {
				return index, startTerm, nil
			}
			return index, 0, nil
		}
		if !errors.Is(err, raft.ErrLogNotFound) {
			return 0, 0, err
		}
	}
	return index, 0, nil
}

// durableEntry is lastEntry of what survives a power cut. It is what others may remember of this log: who is found to hold less than it told
// has lost what it acknowledged (compareEnd).
func (c *Cluster) durableEntry() (index, term uint64, err error) {
	if index, term, err = c.lastEntry(); err != nil {
		return 0, 0, err
	}
	durable := c.log.Durable()
	if index <= durable {
		return index, term, nil
	}
	if term, err = c.log.RawTermOf(durable); err != nil && !hraft.IsDamage(err) {
		return 0, 0, err
	}
	return durable, term, nil
}
