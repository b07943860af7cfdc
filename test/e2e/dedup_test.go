package e2e

import (
	"bytes"
	"context"
	"fmt"
	"net/http"
	"os"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"penstock/client"
	"penstock/client/apitype"
	"penstock/internal/spec"
	"penstock/internal/testkit/wait"
)

// Under full load with unique ids and the default spec, no request is rejected. The memory for ids
// stays within its bound on every node. The full form (PENSTOCK_FULL=1) takes ten minutes, and reaches the bound well
// before its end. The short form sends several times as many ids as fit.
func TestAFloodOfNewIDsIsNeverRejected(t *testing.T) {
	total, bound, within := int64(150_000), spec.Size(2<<20), 5*time.Minute
	full := os.Getenv("PENSTOCK_FULL") == "1"
	if full {
		total, bound, within = 1<<40, 128<<20, 10*time.Minute
	}
	g := startGroup(t, options{})
	c, ctx := g.client(), context.Background()
	wait.For(t, "the default bound", func() error {
		s, err := c.Cluster(ctx)
		if err == nil && s.Dedup.Bound != 1<<30 {
			err = fmt.Errorf("the bound is %d", s.Dedup.Bound)
		}
		return err
	})
	d, err := c.BoundDedup(ctx, apitype.Size(bound), "a test")
	require.NoError(t, err)
	require.EqualValues(t, bound, d.Bound)
	for _, name := range []string{"flood", "quiet"} {
		_, err := c.PutChannel(ctx, name, channelSpec(name, ""), client.PutOptions{})
		require.NoError(t, err)
	}
	repeated := small(&bytes.Buffer{}, 0, 0, 1)
	status, response := g.nodes[0].post("/v1/channels/quiet/events", batchType, repeated)
	require.Equal(t, http.StatusOK, status, response)

	const each, writers = 1000, 4
	var next, done atomic.Int64
	var rejected sync.Map
	var wg sync.WaitGroup
	end := time.Now().Add(within)
	for w := range writers {
		p := g.nodes[w%len(g.nodes)]
		wg.Go(func() {
			var buf bytes.Buffer
			for n := next.Add(each); n <= total && time.Now().Before(end); n = next.Add(each) {
				if status, response := p.post("/v1/channels/flood/events", batchType, small(&buf, 1, int(n), each)); status != http.StatusOK {
					rejected.Store(status, response)
				}
				done.Add(each)
			}
		})
	}
	flat := watchMemory(t, g, full, &wg)
	wg.Wait()
	rejected.Range(func(status, response any) bool {
		t.Errorf("a response was %v: %v", status, response)
		return true
	})
	flat()
	t.Logf("%d events with new ids under a bound of %v", done.Load(), bound)

	waitApplied(t, g)
	for _, p := range g.nodes {
		require.LessOrEqual(t, p.metric("penstock_fsm_dedup_bytes"), float64(bound))
	}
	flood, err := c.Channel(ctx, "flood")
	require.NoError(t, err)
	require.True(t, flood.Dedup.Shortened, "the window that is in force is shown")
	quiet, err := c.Channel(ctx, "quiet")
	require.NoError(t, err)
	if !full { // its id has left the window
		require.False(t, quiet.Dedup.Shortened)
		status, response = g.nodes[1].post("/v1/channels/quiet/events", batchType, repeated)
		require.Equal(t, http.StatusOK, status)
		require.Contains(t, response, `"duplicates":1`)
	}
}

// watchMemory logs the highest memory use of any node during the load. In the full form, the returned func checks that
// memory stops growing once the window is full. That happens after a third of the time.
func watchMemory(t *testing.T, g *group, full bool, load *sync.WaitGroup) (flat func()) {
	if !full {
		return func() {}
	}
	stop, ended := make(chan struct{}), make(chan struct{})
	go func() { load.Wait(); close(stop) }()
	var taken []int64
	go func() {
		defer close(ended)
		tick := time.NewTicker(15 * time.Second)
		defer tick.Stop()
		for {
			select {
			case <-tick.C:
			case <-stop:
				return
			}
			most := int64(0)
			for _, p := range g.nodes {
				_, anon, _ := p.memoryOf()
				most = max(most, anon)
			}
			taken = append(taken, most)
			t.Logf("%d MiB", most>>20)
		}
	}()
	return func() {
		<-ended
		third := len(taken) / 3
		require.Greater(t, third, 2)
		require.Less(t, slices.Max(taken[2*third:]), slices.Max(taken[third:2*third])*5/4, "the memory grows")
	}
}
