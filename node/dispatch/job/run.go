package job

import (
	"cmp"
	"context"
	"reflect"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/sync/semaphore"

	"penstock/emit"
	"penstock/emit/replay"
	"penstock/fsm"
	"penstock/fsm/command"
	"penstock/internal/loop"
	"penstock/internal/spec"
)

// The window holds the steps that have been read but not yet reported. A larger batch has the window to itself.
const (
	windowSteps   = 1024
	windowBytes   = 16 << 20
	eventOverhead = 512 // bytes of memory besides the event's own
)

// weightOf returns a step's share of the window, in bytes.
func weightOf(s *step) int64 {
	memory := int64(s.bytes) + eventOverhead*int64(len(s.batch.Deliveries))
	return min(max(memory, windowBytes/windowSteps), windowBytes)
}

// run works on one job until it ends, ctx ends or an error occurs. It lasts through a pause of the job, so a pause
// redelivers nothing.
func (s *Service) run(ctx context.Context, j *fsm.Job, cfg emit.Config, deps emit.Deps) error {
	// Only the end of the emitter's Run cuts attempts off. If the job itself ends or restarts, they finish and are counted.
	attemptCtx, cancelAttempts := withAttemptGrace(ctx, cfg)
	defer cancelAttempts()
	commitCtx, cancelCommits := loop.WithGrace(attemptCtx, cfg.Drain)
	defer cancelCommits()
	ctx, stop := context.WithCancel(ctx)
	defer stop()

	// If the emitter's settings change, its owner ends this run. If the channel's do, a run that has read invalid events ends
	// itself, so that the next one checks them again. Any other run goes on.
	var readInvalid atomic.Bool
	readUnder, _ := s.deps.Machine.ChannelByIndex(j.ChannelIndex)
	outdated := func() bool {
		now, _ := s.deps.Machine.ChannelByIndex(j.ChannelIndex)
		if readInvalid.Load() && !checksAlike(readUnder, now) {
			stop()
			return true
		}
		return cfg.Outdated != nil && cfg.Outdated()
	}

	discards := s.newDiscardCheck(j)
	recheck := func(st *step) error { return st.dropDiscarded(ctx, discards) }

	var (
		window  = semaphore.NewWeighted(windowBytes)
		ended   = make(chan *step, windowSteps) // never full, because its steps are in the window
		replay  = replay.ForJob(attemptCtx, cfg, deps, rateOf(j))
		senders sync.WaitGroup
		readErr error
	)
	replay.Block(j.Blocked, failedEvent)

	go func() {
		defer close(ended)
		defer senders.Wait()

		var previous *step
		err := s.read(ctx, j, func(st *step) bool {
			if st.readInvalid {
				readInvalid.Store(true)
			}

			st.weight = weightOf(st)
			if window.Acquire(ctx, st.weight) != nil {
				return false
			}

			st.previous, previous = previous, st

			// A step must not block a key before the earlier events of that key have their results, or the next owner would fail them.
			turn := replay.Queue(&st.batch, st.rejected.Blocked...)
			senders.Go(func() { supplier{st, &s.deps, j, &cfg, outdated, recheck}.send(ctx, attemptCtx, turn, ended) })
			return true
		})
		if ctx.Err() == nil {
			readErr = err
		}
	}()

	progress := newProgress(newReport(s.deps, j.ID, cfg.Epoch), j)
	progress.window = window
	progress.stop = stop
	progress.mayAct = func() bool {
		now, _ := s.deps.Machine.Job(j.ID)
		return now.State == command.JobRunning && !outdated()
	}
	err := progress.follow(commitCtx, ended, ctx.Done())

	// After an error, the remaining results can't be committed, so their attempts need not finish.
	stop()
	cancelAttempts()
	for range ended {
	}
	return cmp.Or(err, readErr)
}

// withAttemptGrace returns a context that outlives the emitter's Run for as long as that Run's own attempts may.
func withAttemptGrace(ctx context.Context, cfg emit.Config) (context.Context, context.CancelFunc) {
	attempts, cutOff := context.WithCancel(context.WithoutCancel(ctx))

	stop := context.AfterFunc(ctx, func() {
		defer time.AfterFunc(cfg.GraceOf(ctx), cutOff).Stop()
		select {
		case <-attempts.Done():
		case <-cfg.Hurry:
			loop.Sleep(attempts, cfg.Grace)
			cutOff()
		}
	})
	return attempts, func() { stop(); cutOff() }
}

// checksAlike reports whether two versions of a channel are sure to give an invalid event the same verdict, type and key.
func checksAlike(a, b fsm.ChannelInfo) bool {
	if a.Version == b.Version {
		return true
	}

	for _, c := range []*spec.Channel{&a.Spec, &b.Spec} {
		c.Emitters = nil
		c.Sources = nil
		c.Retention = spec.Retention{}
		c.Dedup = spec.Dedup{}
		c.SilentAfter = 0
		c.AcceptWarnings = nil
	}
	return reflect.DeepEqual(a.Spec, b.Spec)
}
