package semaphore

import (
	"context"
	"fmt"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
	"go.uber.org/goleak"
)

func TestMain(m *testing.M) { goleak.VerifyTestMain(m) }

// An owner with a thousand requests delays an owner with one request by at most a turn.
func TestOwnersAreServedInTurn(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := NewFair(1, 1)
		require.NoError(t, f.Acquire(t.Context(), "first"))

		var got []string
		enter := func(owner string) {
			go func() {
				if f.Acquire(t.Context(), owner) == nil {
					got = append(got, owner)
					f.Release(owner)
				}
			}()
			synctest.Wait()
		}

		for range 1000 {
			enter("many")
		}
		enter("one")
		enter("two")
		enter("two")

		f.Release("first")
		synctest.Wait()
		require.Equal(t, []string{"many", "one", "two", "many", "two", "many", "many"}, got[:7])
		require.Len(t, got, 1003)

		require.Zero(t, f.Held())
		require.False(t, f.Wanted())
		require.Empty(t, f.mu.held)
		require.Empty(t, f.mu.waiting)
	})
}

func TestAWaitEndsWithItsContextAndReleasesNothing(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const slots, perOwner = 2, 1
		f := NewFair(slots, perOwner)
		require.NoError(t, f.Acquire(t.Context(), "a"))

		for _, owner := range []string{"a", "a", "a"} { // there is a slot, but not for it
			ctx, cancel := context.WithTimeout(t.Context(), time.Second)
			begin := time.Now()
			err := f.Acquire(ctx, owner)
			cancel()
			require.ErrorIs(t, err, ErrNoSlot)
			require.ErrorIs(t, err, context.DeadlineExceeded)
			require.Equal(t, time.Second, time.Since(begin))
		}
		require.False(t, f.Wanted())

		require.NoError(t, f.Acquire(t.Context(), "b"))
		f.Release("a")
		f.Release("b")
		require.Zero(t, f.Held())
		require.Equal(t, 2, f.mu.free)
	})
}

// Callers arrive, leave and give up concurrently. No slot is lost, and none is given twice.
func TestSlotsAreNeitherLostNorDoubled(t *testing.T) {
	const slots = 3
	f := NewFair(slots, 2)
	inside := make(chan struct{}, slots)
	done := make(chan error)

	for i := range 64 {
		go func() {
			for range 200 {
				ctx, cancel := context.WithTimeout(context.Background(), time.Duration(i)*time.Microsecond)
				owner := fmt.Sprint(i % 5)
				err := f.Acquire(ctx, owner)
				cancel()
				if err == nil {
					select {
					case inside <- struct{}{}:
						<-inside
					default:
						done <- fmt.Errorf("more than %d inside", slots)
						return
					}
					f.Release(owner)
				}
			}
			done <- nil
		}()
	}

	for range 64 {
		require.NoError(t, <-done)
	}
	require.Zero(t, f.Held())
	require.Equal(t, slots, f.mu.free)
	require.False(t, f.Wanted())
}

func TestAThrottledOwnerPausesAndThenGetsOneSlotDuringItsProbation(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const pause, probation = 100 * time.Millisecond, 50 * time.Millisecond
		f := NewFair(3, 3)
		begin := time.Now()
		f.Throttle("a", pause, probation)

		require.NoError(t, f.Acquire(t.Context(), "b"))
		require.Zero(t, time.Since(begin), "another owner")

		require.NoError(t, f.Acquire(t.Context(), "a"))
		require.Equal(t, pause, time.Since(begin))
		require.True(t, f.Throttled("a"))

		require.NoError(t, f.Acquire(t.Context(), "a"))
		require.Equal(t, pause+probation, time.Since(begin))
		require.False(t, f.Throttled("a"))
	})
}
