package emit

import (
	"context"
	"runtime"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"

	"github.com/stretchr/testify/require"

	"penstock/internal/limit/cores"
)

// heldBacklog is a flood that cannot be read until release is closed. It counts its attempts.
type heldBacklog struct {
	flood
	release  <-chan struct{}
	attempts *atomic.Int64
}

func (b *heldBacklog) Next(ctx context.Context, after uint64) (Batch, error) {
	<-b.release
	return b.flood.Next(ctx, after)
}

func (b *heldBacklog) Deliver(context.Context, *Batch) Result {
	b.attempts.Add(1)
	return Result{OK: true}
}

func TestAHeartbeatDoesNotWaitBehindAThousandEmittersThatWakeTogether(t *testing.T) {
	defer runtime.GOMAXPROCS(runtime.GOMAXPROCS(1))
	synctest.Test(t, func(t *testing.T) {
		const emitters = 1000
		turnstile := cores.NewTurnstile(1)
		release := make(chan struct{})
		var attempts atomic.Int64

		var running sync.WaitGroup
		for range emitters {
			ctx, cancel := context.WithCancel(t.Context())
			b := &heldBacklog{flood: flood{n: 1, end: cancel}, release: release, attempts: &attempts}
			deps := Deps{Source: b, Proposer: b, DeadLetters: b, Lease: b, Target: NewTarget(config(), b, b, nil), Turnstile: turnstile}
			running.Go(func() {
				if err := Run(ctx, config(), deps); err != nil {
					t.Error(err)
				}
			})
		}
		synctest.Wait()

		// This goroutine plays the heartbeat, which is always ready to run.
		close(release)
		var longest int64
		for before := attempts.Load(); before < emitters && !t.Failed(); before = attempts.Load() {
			runtime.Gosched()
			longest = max(longest, attempts.Load()-before)
		}

		running.Wait()
		require.Less(t, longest, int64(emitters/10), "attempts that were made while one heartbeat waited")
	})
}
