package cores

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
		p := NewSlots(1, 1)
		require.NoError(t, p.Enter(t.Context(), "first"))
		var got []string
		enter := func(owner string) {
			go func() {
				if p.Enter(t.Context(), owner) == nil {
					got = append(got, owner)
					p.Leave(owner)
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
		p.Leave("first")
		synctest.Wait()
		require.Equal(t, []string{"many", "one", "two", "many", "two", "many", "many"}, got[:7])
		require.Len(t, got, 1003)
		require.Zero(t, p.Held())
		require.False(t, p.Wanted())
		require.Empty(t, p.mu.held)
		require.Empty(t, p.mu.waiting)
	})
}

func TestAWaitEndsWithItsContextAndLeavesNothing(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p := NewSlots(2, 1)
		require.NoError(t, p.Enter(t.Context(), "a"))
		for _, owner := range []string{"a", "a", "a"} { // there is a place, but not for it
			ctx, cancel := context.WithTimeout(t.Context(), time.Second)
			begin := time.Now()
			err := p.Enter(ctx, owner)
			cancel()
			require.ErrorIs(t, err, ErrNoSlot)
			require.ErrorIs(t, err, context.DeadlineExceeded)
			require.Equal(t, time.Second, time.Since(begin))
		}
		require.False(t, p.Wanted())
		require.NoError(t, p.Enter(t.Context(), "b"))
		p.Leave("a")
		p.Leave("b")
		require.Zero(t, p.Held())
		require.Equal(t, 2, p.mu.free)
	})
}

// Callers arrive, leave and give up concurrently. No place is lost, and none is given twice.
func TestPlacesAreNeitherLostNorDoubled(t *testing.T) {
	const slots = 3
	p := NewSlots(slots, 2)
	inside := make(chan struct{}, slots)
	done := make(chan error)
	for i := range 64 {
		go func() {
			for range 200 {
				ctx, cancel := context.WithTimeout(context.Background(), time.Duration(i)*time.Microsecond)
				owner := fmt.Sprint(i % 5)
				err := p.Enter(ctx, owner)
				cancel()
				if err == nil {
					select {
					case inside <- struct{}{}:
						<-inside
					default:
						done <- fmt.Errorf("more than %d inside", slots)
						return
					}
					p.Leave(owner)
				}
			}
			done <- nil
		}()
	}
	for range 64 {
		require.NoError(t, <-done)
	}
	require.Zero(t, p.Held())
	require.Equal(t, slots, p.mu.free)
	require.False(t, p.Wanted())
}

func TestSmallWorkNeedsNoPlace(t *testing.T) {
	c := New(1)
	ctx := Begin(t.Context(), c, "a")
	require.NoError(t, Spend(ctx, Free/2))
	require.NoError(t, Spend(ctx, Free/2))
	require.Zero(t, c.Busy())
	require.NoError(t, Spend(ctx, 1), "little by little it adds up")
	require.Equal(t, 1, c.Busy())
	Leave(ctx)
	Leave(ctx)
	require.Zero(t, c.Busy())
}

// A request must not wait for another turn with an inflated body, because a thousand such bodies would then be in
// memory.
func TestABodyIsParsedInTheTurnThatInflatedIt(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := New(1)
		ctx := Begin(t.Context(), c, "a")
		require.NoError(t, Spend(ctx, 4<<20))
		go func() {
			other := Begin(t.Context(), c, "b")
			_ = Spend(other, 4<<20)
			Leave(other)
		}()
		synctest.Wait()
		time.Sleep(2 * turn)
		begin := time.Now()
		require.NoError(t, Spend(ctx, 4<<20))
		require.True(t, c.slots.Wanted(), "the other one still waits")
		require.NoError(t, GiveWay(ctx))
		require.False(t, c.slots.Wanted(), "where it may be interrupted it lets others go first")
		require.Equal(t, begin, time.Now())
		Leave(ctx)
		require.NoError(t, GiveWay(ctx))
		require.Zero(t, c.Busy(), "work without a place does not take one")
	})
}

func TestAfterATurnOthersGoFirst(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := New(1)
		ctx := Begin(t.Context(), c, "long")
		require.NoError(t, Step(ctx))
		var order []string
		go func() {
			other := Begin(t.Context(), c, "other")
			_ = Step(other)
			order = append(order, "other")
			Leave(other)
		}()
		synctest.Wait()
		require.NoError(t, Step(ctx))
		require.Empty(t, order, "its turn is not over")
		time.Sleep(turn)
		require.NoError(t, Step(ctx))
		require.Equal(t, []string{"other"}, order)
		require.Equal(t, 1, c.Busy())
		Leave(ctx)
	})
}

// Work that waits for a client releases its place after a turn, regardless of the client. Work that finishes earlier
// keeps the place.
func TestWorkThatMayBlockHoldsItsPlaceBriefly(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := New(1)
		ctx := Begin(t.Context(), c, "a")
		enough, err := Briefly(ctx, func() { require.Equal(t, 1, c.Busy()) })
		require.NoError(t, err)
		require.True(t, enough)
		require.Equal(t, 1, c.Busy())
		time.Sleep(2 * turn)
		require.Equal(t, 1, c.Busy(), "no timer is left")
		enough, err = Briefly(ctx, func() {
			time.Sleep(turn + 1)
			require.Zero(t, c.Busy())
			other := Begin(t.Context(), c, "b")
			require.NoError(t, Step(other))
			Leave(other)
		})
		require.NoError(t, err)
		require.False(t, enough)
		Leave(ctx)
		require.Zero(t, c.Busy())
	})
}

func TestUninterruptibleWorkDoesNotBlockOthers(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := New(1)
		end := make(chan struct{})
		go func() {
			ctx := Begin(t.Context(), c, "schema")
			_ = Step(ctx)
			_ = Long(ctx, func() { <-end })
		}()
		synctest.Wait()
		ctx := Begin(t.Context(), c, "other")
		require.NoError(t, Step(ctx))
		Leave(ctx)
		short, cancel := context.WithTimeout(ctx, time.Second)
		defer cancel()
		require.ErrorIs(t, Long(short, func() { t.Error("two at once") }), ErrNoSlot)
		close(end)
		synctest.Wait()
		require.Zero(t, c.Busy())
	})
}
