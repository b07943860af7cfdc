package cores

import (
	"context"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
	"go.uber.org/goleak"

	"penstock/internal/limit/semaphore"
)

func TestMain(m *testing.M) { goleak.VerifyTestMain(m) }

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

func TestALongRequestLetsAWaitingOneGoFirstOnceItsTurnIsOver(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		// The long request takes the only slot with its first step.
		c := New(1)
		long := Begin(t.Context(), c, "long")
		require.NoError(t, Step(long))

		// Another request queues for the slot.
		var order []string
		go func() {
			other := Begin(t.Context(), c, "other")
			_ = Step(other)
			order = append(order, "other")
			Leave(other)
		}()
		synctest.Wait()

		// During its turn, the long request keeps the slot.
		require.NoError(t, Step(long))
		require.Empty(t, order, "its turn is not over")

		// After its turn, its next step lets the other request run, and then takes the slot back.
		time.Sleep(turn)
		require.NoError(t, Step(long))
		require.Equal(t, []string{"other"}, order)
		require.Equal(t, 1, c.Busy())
		Leave(long)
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
		require.ErrorIs(t, Long(short, func() { t.Error("two at once") }), semaphore.ErrNoSlot)

		close(end)
		synctest.Wait()
		require.Zero(t, c.Busy())
	})
}
