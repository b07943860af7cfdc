package cores

import (
	"context"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
)

func TestOnlyAFloodWithoutUsefulWorkIsSlowed(t *testing.T) {
	nothing := func(context.Context) {}
	for name, c := range map[string]struct {
		clients       int
		before, after func(context.Context)
		turns         int // in 10 s on two cores
	}{
		"a few readers":      {8, nothing, nothing, 2000},
		"a flood of reads":   {100, nothing, nothing, 111},
		"a busy producer":    {100, Exempt, nothing, 2000},
		"a flood of padding": {100, Exempt, Wasted, 111},
	} {
		synctest.Test(t, func(t *testing.T) {
			during, cancel := context.WithTimeout(t.Context(), 10*time.Second)
			defer cancel()
			all := New(2)

			var turns atomic.Int64
			var wg sync.WaitGroup
			for range c.clients {
				wg.Go(func() {
					for ctx := Begin(during, all, "a"); Step(ctx) == nil; turns.Add(1) {
						c.before(ctx)
						time.Sleep(turn)
						c.after(ctx)
						Leave(ctx)
					}
				})
			}
			wg.Wait()

			require.InEpsilon(t, c.turns, turns.Load(), 0.1, name)
		})
	}
}
