package storage

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"runtime/debug"
	"sync"
	"syscall"
	"time"

	"penstock/fsm"
	"penstock/fsm/checkpoint"
	"penstock/internal/loop"
)

const (
	checkpointInterval = 30 * time.Second
	checkpointPoll     = 250 * time.Millisecond
	checkpointLogBytes = 32 << 20
	checkInterval      = time.Second
)

var errState = errors.New("the checkpoint is damaged")

// openCheckpoint loads the last saved state. It sets a damaged checkpoint aside. That loses nothing,
// because the cluster rebuilds the state from a snapshot and the log.
func (s *Storage) openCheckpoint() error {
	if mayTuneGC() {
		debug.SetGCPercent(loadPercent)
		defer s.tuneGC()
	}

	path := s.Dir.Join(checkpointName)
	err := s.loadState(path)
	if !errors.Is(err, errState) {
		return err
	}

	aside := fmt.Sprintf("%s.damaged-%d", checkpointName, time.Now().UnixNano())
	s.log.Error("the checkpoint is damaged; setting it aside and rebuilding the state from snapshot and log",
		"error", err, "kept_as", s.Dir.Join(aside))
	if err := s.Dir.Rename(checkpointName, aside); err != nil {
		return fmt.Errorf("set a damaged checkpoint aside: %w", err)
	}
	return s.loadState(path)
}

// loadState opens the checkpoint. It returns errState if the checkpoint is damaged.
func (s *Storage) loadState(path string) (err error) {
	s.store, err = checkpoint.Open(path, checkpoint.Config{FS: s.host.FS, Fatal: s.fatalDisk, FreeSpace: s.SpaceForState})
	if errors.Is(err, checkpoint.ErrDamaged) {
		return fmt.Errorf("%w: %w", errState, err)
	}
	if err != nil {
		return err
	}

	s.Machine, err = fsm.Open(s.store, fsm.Config{})
	if err == nil {
		return nil
	}

	if !IsOtherVersion(err) && !errors.Is(err, syscall.EIO) {
		// Only this node writes the checkpoint, so any other error means damage.
		err = fmt.Errorf("%w: %w", errState, err)
	}

	err = errors.Join(fmt.Errorf("%s: %w", path, err), s.store.Close())
	s.store = nil
	return err
}

// Run writes checkpoints and watches their file until ctx ends. Log and state must be open.
func (s *Storage) Run(ctx context.Context) {
	var wg sync.WaitGroup
	wg.Go(func() { s.checkpoints(ctx) })
	wg.Go(func() { s.watchCheckpoint(ctx) })
	wg.Wait()
}

// checkpoints limits the log that a restart must replay. It writes a checkpoint every 30 s, after 32 MiB of
// applied log, or earlier if Apply would soon have to write one itself.
func (s *Storage) checkpoints(ctx context.Context) {
	var late postponed
	last := time.Now()
	saved, _ := s.Machine.Applied()
	s.keepStartReserve()

	for range loop.Changes(ctx, checkpointPoll, checkInterval, s.Machine.Changed) {
		s.reserveStateSpace()

		// An outage can multiply the live heap between two checkpoints, so this cannot wait for the next one.
		s.tuneGC()

		applied, _ := s.Machine.Applied()
		toReplay := s.WAL.SizeFrom(saved+1) - s.WAL.SizeFrom(applied+1)
		if !s.Machine.CheckpointDue() && toReplay < checkpointLogBytes && time.Since(last) < checkpointInterval {
			continue
		}

		last = time.Now()
		saved = applied
		err := s.Machine.Checkpoint()
		if err != nil && !errors.Is(err, fsm.ErrNoSpace) {
			s.fatalDisk(fmt.Errorf("checkpoint: %w", err))
		}
		late.note(s.log, err)

		s.keepStartReserve()
	}
}

// postponed logs when checkpoints start failing for lack of space, and when they recover.
type postponed struct{ since time.Time }

func (p *postponed) note(log *slog.Logger, err error) {
	switch {
	case err != nil && p.since.IsZero():
		p.since = time.Now()
		log.Error("no space for a checkpoint; until one succeeds, a restart replays more of the log", "error", err)
	case err == nil && !p.since.IsZero():
		log.Info("checkpoints resumed", "after", time.Since(p.since).Round(time.Second).String())
		p.since = time.Time{}
	}
}

// watchCheckpoint stops the node if the checkpoint file is deleted or replaced, because a restart would find
// an old state or none. The log and the cluster watch their own files.
func (s *Storage) watchCheckpoint(ctx context.Context) {
	for range loop.Ticks(ctx, checkInterval) {
		if err := s.store.CheckFile(); err != nil {
			s.fatalDisk(err)
			return
		}
	}
}
