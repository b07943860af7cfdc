package cores

import (
	"context"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
)

func TestOnlyAFloodYieldsItsCore(t *testing.T) {
	defer func(original func()) { yieldCore = original }(yieldCore)
	spend := func(ctx context.Context) error { return Spend(ctx, 0) }
	for name, c := range map[string]struct {
		flooding bool
		step     func(context.Context) error
		away     time.Duration
		yields   int
	}{
		"no flood":           {false, Step, 0, 0},
		"a flood of reads":   {true, Step, yieldInterval, 20},
		"a flood of padding": {true, spend, yieldInterval, 20},
		"a busy machine":     {true, Step, turn / 2, 2},
	} {
		synctest.Test(t, func(t *testing.T) {
			all, yields := New(1), 0
			yieldCore = func() { yields++; time.Sleep(c.away) }
			if c.flooding {
				all.slots.Throttle("a", 0, time.Hour)
			}

			ctx := Begin(t.Context(), all, "a")
			Exempt(ctx) // keeps the used time from being reset
			require.NoError(t, Step(ctx))
			for range 40 {
				time.Sleep(yieldInterval / 2)
				require.NoError(t, c.step(ctx))
			}
			Leave(ctx)

			require.Equal(t, c.yields, yields, name)
			require.Equal(t, 20*yieldInterval, workOf(ctx).used, "%s pays only for its own time", name)
		})
	}
}
