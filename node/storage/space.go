package storage

import (
	"errors"
	"math"
	"path/filepath"

	"penstock/cluster/datadir"
	"penstock/internal/vfs"
)

// Two reserves keep a node working on a full disk. The log releases its own (wal.Config.ReserveBytes) at run
// time. This file is released only at startup, which must write a few pages such as the incarnation.
const (
	startReserveName  = "reserve"
	startReserveBytes = 1 << 20
	// With less than tightBytes free, startup releases both reserves.
	tightBytes = 1 << 20
)

// freeAtStart deletes the reserves if the disk is full.
func freeAtStart(dir datadir.Dir) error {
	free, err := vfs.FreeBytes(dir.FS, dir.Path)
	if err != nil || free >= tightBytes {
		return nil // if free space is unknown, a later write reports any problem
	}
	return errors.Join(vfs.RemoveAll(dir.FS, dir.Join(startReserveName)), vfs.RemoveAll(dir.FS, filepath.Join(dir.Join(logDir), "reserve")))
}

// keepStartReserve recreates the startup reserve if there is space.
func (s *Storage) keepStartReserve() {
	if s.Dir.Has(startReserveName) || s.WAL.Stats().LowWater {
		return
	}
	if err := s.Dir.Write(startReserveName, make([]byte, startReserveBytes)); err != nil {
		_ = s.Dir.Remove(startReserveName + ".tmp")
		s.log.Warn("cannot create the startup disk reserve", "error", err)
	}
}

// SpaceForState returns the bytes available to a checkpoint or snapshot. It leaves space for one log segment and
// the log's reserve, because the log cannot wait for space. The final checkpoint may use everything.
func (s *Storage) SpaceForState() int64 {
	free, err := vfs.FreeBytes(s.Dir.FS, s.Dir.Path)
	if err != nil || s.closing.Load() {
		return math.MaxInt64 // no limit: the write itself reports a full disk
	}

	segment := int64(s.cfg.WAL.SegmentBytes)
	return free - segment - max(0, segment-s.WAL.Stats().ReserveBytes)
}

// reserveStateSpace makes the log reserve space for the next checkpoint and snapshot. New events are thus rejected
// while both still fit.
func (s *Storage) reserveStateSpace() {
	used, growth := s.store.Size(s.Machine.Unsaved())
	s.WAL.NeedBeside(used + growth)
}
