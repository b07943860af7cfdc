package routing

import (
	"context"
	"fmt"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"penstock/node/internal/testbed"
)

func TestCostlySearchesDoNotDelayTheFiltersOfEmitters(t *testing.T) {
	whileRunning(t, func(t *testing.T, x *running) {
		long := testbed.Event("")
		long.Data = fmt.Appendf(nil, "%q", strings.Repeat("x", 20_000))

		ctx, stop := context.WithCancel(t.Context())
		var all sync.WaitGroup
		defer all.Wait()
		defer stop()

		var evaluations atomic.Int64
		began := time.Now()
		for range 4 {
			f, err := x.workers.SearchFilter(ctx, costly)
			require.NoError(t, err)
			all.Go(func() {
				for {
					if _, err := f.Match(ctx, long); err != nil {
						assert.ErrorIs(t, err, context.Canceled)
						return
					}
					evaluations.Add(1)
				}
			})
		}

		require.LessOrEqual(t, x.worstWait("orders"), 2*roundPause)
		require.InDelta(t, float64(time.Since(began)/costlyTime), evaluations.Load(), 1, "the searches use one worker, all the time")
	})
}
