package e2e

import (
	"bytes"
	"context"
	"fmt"
	"net/http"
	"path/filepath"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"penstock/client"
	"penstock/internal/testkit/systems"
	"penstock/internal/testkit/wait"
)

// small is a batch of n tiny events, each with a unique producer id.
func small(buf *bytes.Buffer, writer, first, n int) []byte {
	buf.Reset()
	buf.WriteByte('[')
	for i := range n {
		if i > 0 {
			buf.WriteByte(',')
		}
		fmt.Fprintf(buf, `{"specversion":"1.0","id":"%d-%d","source":"/g","type":"t","data":1}`, writer, first+i)
	}
	buf.WriteByte(']')
	return buf.Bytes()
}

// In a whole node, 10 million events are pending (scaled without PENSTOCK_FULL=1), each with a
// remembered producer id. After a kill or a stop, every node uses under 1 GiB and accepts new events. In the full
// form, it is ready within 10 s.
func TestMillionsOfPendingEventsKeepStartFastAndMemoryLow(t *testing.T) {
	systems.Only(t)
	total := scale(t, 10_000_000, 200_000)
	g := startGroup(t, options{SegmentBytes: "64MiB", SnapshotBytes: "128MiB", Profiles: true})
	ctx := context.Background()
	_, err := g.client().PutChannel(ctx, "many", channelSpec("many",
		`"dedup":{"window":"1h","max_keys":20000000},"retention":{"keep":"0s","max_unresolved":"100GiB"}`,
		webhookEmitter("hook", "http://127.0.0.1:1/", `"retry":{"ttl":"24h","backoff":{"min":"1s","max":"5s"}}`)), client.PutOptions{})
	require.NoError(t, err)

	began := time.Now()
	const batch, writers = 1000, 4
	var next atomic.Int64
	var wg sync.WaitGroup
	for w := range writers {
		c := newClient(t, g.addresses()...)
		wg.Go(func() {
			var buf bytes.Buffer
			for n := int(next.Add(1)); n*batch <= total; n = int(next.Add(1)) {
				body := slices.Clone(small(&buf, w, n*batch, batch))
				wait.For(t, "an ack", func() error {
					_, err := c.Send(ctx, "many", body, batchType, client.SendOptions{})
					return err
				})
			}
		})
	}
	wg.Wait()
	t.Logf("%d events in %v", total, time.Since(began).Round(time.Second))
	waitApplied(t, g)

	limit := int64(1 << 30)
	for _, p := range g.nodes {
		rss, anon, peak := p.memoryOf()
		t.Logf("%s with %d pending: %d MiB resident, %d MiB of it not of files, at most %d MiB", p.ID, total, rss>>20, anon>>20, peak>>20)
		require.Less(t, p.memory(), limit)
	}

	for _, stop := range []func(p *process){func(p *process) { p.Kill() }, func(p *process) { p.Terminate() }} {
		victim := g.follower()
		stop(victim)
		began := time.Now()
		victim.Start()
		victim.WaitReady()
		took := time.Since(began)

		rss, anon, peak := victim.memoryOf()
		t.Logf("%s ready in %v: %d MiB resident, %d MiB of it not of files, at most %d MiB", victim.ID, took.Round(time.Millisecond), rss>>20, anon>>20, peak>>20)
		if systems.Full() {
			require.Less(t, took, 10*time.Second)
		}
		require.Less(t, victim.memory(), limit)

		status, response := victim.post("/v1/channels/many/events", batchType, small(&bytes.Buffer{}, 9, int(took), 1))
		require.Equal(t, http.StatusOK, status, response)
	}

	waitApplied(t, g)
}

// The log keeps 10 GiB of resolved events (scaled without PENSTOCK_FULL=1).
// After a kill or a stop, the node uses under 1 GiB, and in the full form is ready within 10 s. All retained events are
// readable. The cluster has one node, so no peer can help.
func TestALargeRetainedLogKeepsStartFastAndMemoryLow(t *testing.T) {
	systems.Only(t)
	total := scale(t, 10<<10, 128)
	g := startGroup(t, options{Size: 1, Single: true, SegmentBytes: "64MiB", SnapshotBytes: "128MiB", Profiles: true})
	ctx := context.Background()
	c := g.client()
	_, err := c.PutChannel(ctx, "kept", channelSpec("kept", `"retention":{"keep":"24h"}`), client.PutOptions{})
	require.NoError(t, err)

	began := time.Now()
	bulk(t, g.addresses(), "kept", total*mib)
	p := g.nodes[0]
	s, err := c.Cluster(ctx)
	require.NoError(t, err)
	require.EqualValues(t, 1, max(s.FirstIndex, 1), "all is retained")
	require.Greater(t, dirSize(t, filepath.Join(p.DataDir, "wal")), int64(total)*mib*9/10)
	t.Logf("%d MiB in %v", total, time.Since(began).Round(time.Second))

	for _, stop := range []func(){p.Kill, func() { p.Terminate() }} {
		stop()
		began := time.Now()
		p.Start()
		p.WaitReady()
		took := time.Since(began)

		rss, anon, peak := p.memoryOf()
		t.Logf("ready in %v: %d MiB resident, %d MiB of it not of files, at most %d MiB", took.Round(time.Millisecond), rss>>20, anon>>20, peak>>20)
		if systems.Full() {
			require.Less(t, took, 10*time.Second)
		}
		require.Less(t, p.memory(), int64(1<<30))

		status, response := p.do(http.MethodGet, "/v1/channels/kept/events?from=0&limit=1", "", nil)
		require.Equal(t, http.StatusOK, status, response)
		require.Contains(t, response, `"penstockindex"`)
	}
}

// The load lasts 10 minutes (scaled without PENSTOCK_FULL=1), while keys expire, events are delivered and the log is
// trimmed. On each node, the median memory of the last third is at most a fifth above that of the second third.
func TestMemoryIsFlatUnderFullLoad(t *testing.T) {
	systems.Only(t)
	seconds := scale(t, 600, 12)
	g := startGroup(t, options{SegmentBytes: "8MiB", SnapshotBytes: "16MiB", Profiles: true})
	ctx := context.Background()
	window := fmt.Sprintf("%ds", max(seconds/10, 1))
	_, err := g.client().PutChannel(ctx, "flat", channelSpec("flat",
		`"dedup":{"window":"`+window+`"},"retention":{"keep":"0s"}`, fileEmitter("files", "out", "")), client.PutOptions{})
	require.NoError(t, err)

	w := startWriters(t, "flat", g.addresses(), 8, 100)
	samples := map[string][]int64{}
	third := scale(t, 20, 3) // samples
	for range 3 * third {
		time.Sleep(time.Duration(seconds) * time.Second / time.Duration(3*third))
		w.waitAcks(200) // without load nothing grows
		for _, p := range g.nodes {
			samples[p.ID] = append(samples[p.ID], p.memory())
		}
	}
	w.halt()
	waitDelivered(t, g.client(), "flat")

	for id, all := range samples {
		second := slices.Sorted(slices.Values(all[third : 2*third]))[third/2]
		last := slices.Sorted(slices.Values(all[2*third:]))[third/2]
		t.Logf("%s: median of the second third %d MiB, of the last %d MiB; %d acks", id, second>>20, last>>20, w.count())
		require.Less(t, last, max(second*12/10, second+64<<20))
	}

	waitApplied(t, g)
}
