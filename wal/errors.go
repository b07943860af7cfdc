package wal

import (
	"errors"
	"fmt"
)

var (
	// ErrClosed is returned by every call after Close.
	ErrClosed = errors.New("wal: closed")
	// ErrFailed wraps the first write, fsync or stall error; every call after
	// it returns it (I11).
	ErrFailed = errors.New("wal: failed")
	// ErrStalled means that a write or fsync exceeded Config.StallTimeout. Time
	// during which the process was paused does not count.
	ErrStalled = errors.New("wal: disk stalled")
	// ErrInUse is returned if another process has the directory open.
	ErrInUse = errors.New("wal: directory is in use")
	// ErrNotContiguous rejects entries that would leave a gap, or overlap.
	ErrNotContiguous = errors.New("wal: entries are not contiguous with the log")
	// ErrInterrupted is returned if the caller cancels a wait.
	ErrInterrupted = errors.New("wal: wait interrupted")
	// ErrBelowFloor rejects the deletion of entries that are still needed (I3).
	ErrBelowFloor = errors.New("wal: range reaches below the floor")
	// ErrMismatch means that a replacement differs from the lost entry.
	ErrMismatch = errors.New("wal: not the entry that was lost")
	// ErrTooLarge rejects an entry above MaxEntryBytes.
	ErrTooLarge = errors.New("wal: entry too large")
)

// DamageKind classifies damage for operators, metrics and repair.
type DamageKind string

// The kinds of damage.
const (
	DamageHeader   DamageKind = "segment-header"  // block 0 of a segment is bad
	DamageBlock    DamageKind = "block"           // a block is missing, mixed, or fails its CRC
	DamageRecord   DamageKind = "record"          // blocks are good, a record in them is not
	DamagePayload  DamageKind = "payload"         // record header good, payload CRC is not
	DamageStray    DamageKind = "stray"           // a sector past the end that no write can have left
	DamageShort    DamageKind = "short-file"      // a file is shorter than it was made
	DamageMissing  DamageKind = "missing-segment" // a segment the log refers to is not there
	DamageBehind   DamageKind = "behind-mark"     // the log ends before the mark
	DamageMark     DamageKind = "mark"            // the mark file is missing or bad
	DamageConflict DamageKind = "conflict"        // two segments contradict each other
	DamageHole     DamageKind = "hole"            // an entry was lost before and is not repaired yet
)

// DamageError reports missing or corrupt bytes.
type DamageError struct {
	File   string // path of the file
	Offset int64  // byte offset in it, 0 when the whole file is meant
	Index  uint64 // first affected index, 0 if unknown
	Kind   DamageKind
	Err    error // detail or cause, may be nil
}

func (e *DamageError) Error() string {
	s := fmt.Sprintf("wal: damaged: %s in %s at byte %d (index %d)", e.Kind, e.File, e.Offset, e.Index)
	if e.Err != nil {
		s += ": " + e.Err.Error()
	}
	return s
}

func (e *DamageError) Unwrap() error { return e.Err }

// Damaged returns the first affected index. It lets other packages recognize
// damage without importing this one.
func (e *DamageError) Damaged() uint64 { return e.Index }
