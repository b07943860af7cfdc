package intake

import (
	"context"
	"runtime"
	"strings"
	"testing"
	"testing/synctest"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"penstock/event"
	"penstock/fsm"
	"penstock/internal/limit/cores"
	"penstock/internal/spec"
)

func liveBytes() int64 {
	var stats runtime.MemStats
	runtime.GC()
	runtime.ReadMemStats(&stats)
	return int64(stats.HeapAlloc)
}

func TestARequestThatWaitsForItsSchemaCheckHoldsNoDecodedData(t *testing.T) {
	for _, size := range []int{largeBytes - 100, 3 * largeBytes} {
		waitWithoutDecodedData(t, "["+strings.Repeat(`{"v":1},`, size/len(`{"v":1},`))+`{"v":1}]`)
	}
}

func waitWithoutDecodedData(t *testing.T, data string) {
	synctest.Test(t, func(t *testing.T) {
		const requests = 8
		ch := fsm.ChannelInfo{Spec: spec.Channel{Schema: spec.RawJSON(`{"items":{"required":["v"]}}`)}}
		events := []event.Event{record(data)}

		slots := cores.New(1)
		release := make(chan struct{})
		go func() {
			assert.NoError(t, cores.Long(cores.Begin(context.Background(), slots, "other"), func() { <-release }))
		}()
		synctest.Wait()

		var checker Checker
		before := liveBytes()
		results := make(chan error, requests)
		for range requests {
			go func() {
				ctx := cores.Begin(context.Background(), slots, "producer")
				defer cores.Leave(ctx)
				_, _, err := checker.Check(ctx, ch, events, FollowSpec)
				results <- err
			}()
		}

		synctest.Wait()
		assert.Empty(t, results, "all of them wait")
		assert.Less(t, liveBytes()-before, int64(requests*len(data)))

		close(release)
		for range requests {
			require.NoError(t, <-results)
		}
	})
}
