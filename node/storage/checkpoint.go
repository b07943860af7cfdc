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
	"penstock/internal/waitlock"
)

const (
	checkpointInterval = 30 * time.Second
	checkpointPoll     = 250 * time.Millisecond
	checkpointLogBytes = 32 << 20
	checkInterval      = time.Second

	// After a rewrite of a damaged checkpoint, the next one waits for minRewritePause, or for rewritePauseFactor times as long as the
	// last one took. A disk that damages every copy then costs a bounded share of its bandwidth.
	minRewritePause    = 10 * time.Second
	rewritePauseFactor = 10
)

// openCheckpoint loads the last saved state. It sets a damaged checkpoint aside. That loses nothing,
// because the cluster rebuilds the state from a snapshot and the log.
func (s *Storage) openCheckpoint() error {
	if mayTuneGC() {
		debug.SetGCPercent(loadPercent)
		defer s.tuneGC()
	}

	path := s.Dir.Join(checkpointName)
	err := s.loadState(path)
	if !errors.Is(err, fsm.ErrDamaged) {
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

// loadState opens the checkpoint. It returns fsm.ErrDamaged if the checkpoint is damaged.
func (s *Storage) loadState(path string) (err error) {
	s.store, err = checkpoint.Open(path, checkpoint.Config{FS: s.host.FS, Fatal: s.fatalDisk, FreeSpace: s.SpaceForState})
	if err != nil {
		return err
	}

	s.Machine, err = fsm.Open(s.store, fsm.Config{})
	if err == nil {
		return nil
	}

	if !IsOtherVersion(err) && !errors.Is(err, syscall.EIO) {
		// Only this node writes the checkpoint, so any other error means damage.
		err = fmt.Errorf("%w: %w", fsm.ErrDamaged, err)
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
		due := s.Machine.CheckpointDue() || toReplay >= checkpointLogBytes || time.Since(last) >= checkpointInterval
		if !due && s.Machine.CheckpointDamage() == nil {
			continue
		}

		last = time.Now()
		saved = applied
		err := s.checkpoint()
		if err != nil && !fsm.IsPostponed(err) {
			s.fatalDisk(fmt.Errorf("checkpoint: %w", err))
		}
		late.note(s.log, err)
		s.keepStartReserve()
	}
}

// checkpoint writes a checkpoint. If a snapshot has found the file damaged, it first rewrites all of it. Errors are fatal
// unless fsm.IsPostponed says otherwise.
func (s *Storage) checkpoint() error {
	if err := s.rewriter.rewrite(s.Machine, s.log); err != nil {
		return err
	}
	return s.Machine.Checkpoint()
}

// rewriter rewrites a damaged checkpoint at a bounded rate. It is safe for concurrent use.
type rewriter struct {
	mu        waitlock.Mutex
	notBefore time.Time
	reported  uint64 // the number of damaged checkpoints that have been logged
}

// rewrite rewrites the checkpoint if it is damaged, unless the last attempt is too recent.
func (r *rewriter) rewrite(m *fsm.Machine, log *slog.Logger) error {
	r.mu.Lock()
	defer r.mu.Unlock()

	damage := m.CheckpointDamage()
	if damage == nil {
		return nil
	}
	if n := m.DamagedCheckpoints(); n > r.reported {
		r.reported = n
		log.Error("the checkpoint is damaged, so check this node's disk; the state in memory is not affected", "error", damage)
	}

	began := time.Now()
	if began.Before(r.notBefore) {
		return damage
	}

	err := m.RewriteCheckpoint()
	took := time.Since(began)
	r.notBefore = time.Now().Add(max(minRewritePause, rewritePauseFactor*took))
	if errors.Is(err, fsm.ErrNoSpace) {
		return fmt.Errorf("%w: %w", fsm.ErrDamaged, err)
	}
	if err != nil {
		return err
	}

	log.Info("the checkpoint was rewritten from memory", "took", took.Round(time.Millisecond).String())
	return nil
}

// postponed logs when checkpoints start failing for lack of space, and when they recover.
type postponed struct{ since time.Time }

func (p *postponed) note(log *slog.Logger, err error) {
	switch {
	case errors.Is(err, fsm.ErrNoSpace) && p.since.IsZero():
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
