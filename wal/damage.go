package wal

import (
	"fmt"
	"hash/crc32"
	"slices"

	"github.com/hashicorp/raft"
)

// Damage is one place that is damaged, as [Log.Damage] reports it.
type Damage struct {
	Kind   DamageKind
	File   string
	Offset int64

	// First and Last are the unreadable entries, inclusive. First is 0 if no
	// entry is lost, for example with a bad segment header. With OpenEnd, an
	// unknown number of entries is lost from First on, and Last is 0. Only
	// entries known to be committed may fill an open end.
	First, Last uint64
	OpenEnd     bool

	// Known means that the record's header is intact. Then First == Last, and a
	// replacement must match Term and [PayloadCRC].
	Known      bool
	Term       uint64
	PayloadCRC uint32

	Err error // detail, never nil
}

// PayloadCRC returns the CRC32C of Data followed by Extensions. A repair uses
// it to match another node's copy with the lost record.
func PayloadCRC(e *raft.Log) uint32 { return crc32.Update(crcOf(e.Data), castagnoli, e.Extensions) }

// damageError returns the error for a read of index.
func (d *Damage) damageError(index uint64) *DamageError {
	return &DamageError{File: d.File, Offset: d.Offset, Index: index, Kind: d.Kind, Err: d.Err}
}

func (d *Damage) covers(index uint64) bool {
	return d.First > 0 && index >= d.First && (d.OpenEnd || index <= d.Last)
}

// String returns a one-line description for logs and tools.
func (d Damage) String() string {
	switch {
	case d.First == 0:
		return fmt.Sprintf("%s in %s at byte %d, no entry lost: %v", d.Kind, d.File, d.Offset, d.Err)
	case d.OpenEnd:
		return fmt.Sprintf("%s in %s at byte %d, entries from %d on: %v", d.Kind, d.File, d.Offset, d.First, d.Err)
	}
	return fmt.Sprintf("%s in %s at byte %d, entries %d to %d: %v", d.Kind, d.File, d.Offset, d.First, d.Last, d.Err)
}

// damageOf turns the error of a strict scan into a Damage without entries.
func damageOf(e *DamageError) Damage {
	d := Damage{Kind: e.Kind, File: e.File, Offset: e.Offset, Err: e.Err}
	if d.Err == nil {
		d.Err = e
	}
	return d
}

// damagedAt returns the damage that covers the entry at index, or nil. Log.mu must be held.
func (s *segment) damagedAt(index uint64) *Damage {
	if len(s.damage) == 0 {
		return nil
	}

	i, _ := slices.BinarySearchFunc(s.damage, index, func(d Damage, index uint64) int {
		if d.First == 0 || d.Last < index {
			return -1
		}
		return 1
	})
	if i < len(s.damage) && s.damage[i].covers(index) {
		return &s.damage[i]
	}
	return nil
}

// Damage lists the damaged places in index order, including holes (see
// LeaveHoles). Without Config.AllowDamage, only a scrub can add to it.
func (l *Log) Damage() []Damage {
	l.mu.RLock()
	defer l.mu.RUnlock()

	out := slices.Clone(l.mu.loose)
	for _, seg := range l.mu.segs {
		out = append(out, seg.damage...)
	}
	if l.mu.openEnd != nil {
		out = append(out, *l.mu.openEnd)
	}
	return out
}

// cutDamage returns the damage below index.
func cutDamage(list []Damage, index uint64) []Damage {
	var out []Damage
	for _, d := range list {
		if d.First >= index {
			continue
		}
		if d.First > 0 {
			d.Last = min(d.Last, index-1)
		}
		out = append(out, d)
	}
	return out
}

// addDamage appends d to list. It merges adjacent holes whose record headers are unknown.
func addDamage(list []Damage, d Damage) []Damage {
	if n := len(list); n > 0 {
		prev := &list[n-1]
		unknownHoles := d.Kind == DamageHole && !d.Known && prev.Kind == DamageHole && !prev.Known
		if unknownHoles && prev.Last+1 == d.First {
			prev.Last = d.Last
			return list
		}
	}

	return append(list, d)
}
