package job

import (
	"cmp"
	"context"
	"reflect"
	"sync"
	"sync/atomic"

	"golang.org/x/sync/semaphore"

	"penstock/emit"
	"penstock/emit/replay"
	"penstock/fsm"
	"penstock/fsm/command"
	"penstock/internal/loop"
	"penstock/internal/spec"
)

// The window holds the steps from the oldest unfinished one on. A larger batch has the window to itself.
const (
	windowSteps   = 1024
	windowBytes   = 16 << 20
	eventOverhead = 512 // bytes of memory besides the event's own
)

func (s *step) weight() int64 {
	return min(int64(s.bytes)+eventOverhead*int64(len(s.batch.Deliveries)), windowBytes)
}

// run works on one job until it ends, ctx ends or an error occurs. It lasts through a pause of the job, so a pause
// redelivers nothing.
func (s *Service) run(ctx context.Context, j *fsm.Job, cfg emit.Config, deps emit.Deps) error {
	ctx, stop := context.WithCancel(ctx)
	defer stop()
	attemptCtx, cancelAttempts := loop.WithGrace(ctx, cfg.Grace)
	defer cancelAttempts()
	commitCtx, cancelCommits := loop.WithGrace(ctx, cfg.Grace+cfg.Drain)
	defer cancelCommits()

	// If the emitter's settings change, its owner ends this run. If the channel's do, a run that has read invalid events ends
	// itself, so that the next one checks them again. Any other run goes on, because a restart can repeat its whole window.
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

	var (
		window  = make(chan *step, windowSteps)
		memory  = semaphore.NewWeighted(windowBytes)
		replay  = replay.ForJob(attemptCtx, cfg, deps, rateOf(j))
		workers sync.WaitGroup
		readErr error
	)
	replay.Block(j.Blocked, failedEvent)

	workers.Go(func() {
		defer close(window)
		err := s.read(ctx, j, func(st *step) bool {
			if st.readInvalid {
				readInvalid.Store(true)
			}

			weight := st.weight()
			if memory.Acquire(ctx, weight) != nil {
				return false
			}

			st.done = make(chan struct{})
			select {
			case window <- st:
			case <-ctx.Done():
				return false
			}

			turn := replay.Queue(&st.batch)
			workers.Go(func() {
				defer memory.Release(weight)
				supplier{st, s.deps.Machine, j, &cfg, outdated}.send(ctx, turn)
			})
			return true
		})
		if ctx.Err() == nil {
			readErr = err
		}
	})

	mayAct := func() bool {
		now, _ := s.deps.Machine.Job(j.ID)
		return now.State == command.JobRunning && !outdated()
	}
	err := newProgress(s.deps, j, cfg.Epoch, stop).follow(commitCtx, window, mayAct, ctx.Done())
	stop()
	workers.Wait()
	return cmp.Or(err, readErr)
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
