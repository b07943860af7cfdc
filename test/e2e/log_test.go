package e2e

import (
	"bytes"
	"context"
	"fmt"
	"math/rand/v2"
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"penstock/client"
	"penstock/internal/testkit/systems"
	"penstock/internal/testkit/wait"
)

// A node is killed 200 times (scaled without PENSTOCK_FULL=1) while it removes segments and takes snapshots under load.
// Each start succeeds, and no acknowledged event is lost. Equal state hashes show that no node applied an entry
// twice. Only deliveries in flight at a kill may arrive twice. Finally the test deletes a node's oldest segment, and the
// node fetches it from its peers.
func TestNodeKilledDuringLogTrimmingAlwaysStarts(t *testing.T) {
	systems.Only(t)
	rounds := scale(t, 200, 8)
	g := startGroup(t, options{SegmentBytes: "1MiB", SnapshotBytes: "1MiB"})
	c := g.client()
	ctx := context.Background()
	_, err := c.PutChannel(ctx, "cut", channelSpec("cut", `"retention":{"keep":"2s"}`, fileEmitter("files", "out", `"batch":{"events":200,"linger":"200ms"}`)), client.PutOptions{})
	require.NoError(t, err)
	w := startWriters(t, "cut", g.addresses(), 4, 100)
	w.waitAcks(5000)
	var starts []time.Duration
	for i := range rounds {
		p := g.nodes[rand.IntN(len(g.nodes))]
		time.Sleep(time.Duration(rand.IntN(700)) * time.Millisecond) // the kill comes at a random moment
		p.Kill()
		began := time.Now()
		p.Start()
		p.WaitReady()
		starts = append(starts, time.Since(began))
		if i%20 == 19 {
			w.waitAcks(1000)
		}
	}
	acked := w.halt()
	t.Logf("%d acknowledged events; starts %v at most", len(acked), slices.Max(starts).Round(time.Millisecond))
	waitDelivered(t, c, "cut")
	waitApplied(t, g)
	ids := deliveredFiles(t, g, "out")
	for id := range acked {
		require.Positive(t, ids[id], "%s was acknowledged and not delivered", id)
	}
	wait.For(t, "delivered entries are trimmed, at the latest by the snapshot of a quiet log", func() error {
		s, err := g.leader().Client().Cluster(ctx)
		if err == nil && s.FirstIndex <= 1 {
			err = fmt.Errorf("the leader's log begins at %d", s.FirstIndex)
		}
		return err
	})

	victim := g.follower()
	require.Equal(t, 0, victim.Terminate())
	segments, err := filepath.Glob(filepath.Join(victim.DataDir, "wal", "wal-*"))
	require.NoError(t, err)
	require.NotEmpty(t, segments)
	slices.Sort(segments)
	if len(segments) > 1 {
		require.NoError(t, os.Remove(segments[0]))
	}
	victim.Start()
	victim.WaitReady()
	waitApplied(t, g)
}

// A follower is down while far more is written than the log keeps. It returns under full load, with frequent
// snapshots and little trailing log. It catches up with at most two snapshot installations, and producers do not
// notice.
func TestAFollowerThatWasAwayCatchesUp(t *testing.T) {
	systems.Only(t)
	away := scale(t, 60_000, 3000)
	g := startGroup(t, options{SegmentBytes: "1MiB", SnapshotBytes: "1MiB", TrailingEntries: 16})
	c := g.client()
	ctx := context.Background()
	_, err := c.PutChannel(ctx, "away", channelSpec("away", `"retention":{"keep":"0s"}`, fileEmitter("files", "out", "")), client.PutOptions{})
	require.NoError(t, err)
	w := startWriters(t, "away", g.addresses(), 4, 100)
	w.waitAcks(2000)

	victim := g.follower()
	last, err := victim.Client().Cluster(ctx)
	require.NoError(t, err)
	victim.Kill()
	w.waitAcks(away)
	wait.For(t, "the log no longer reaches back to the follower", func() error {
		s, err := g.leader().Client().Cluster(ctx)
		if err == nil && s.FirstIndex <= last.AppliedIndex {
			err = fmt.Errorf("it begins at %d, the follower ended at %d", s.FirstIndex, last.AppliedIndex)
		}
		return err
	})

	began := time.Now()
	victim.Start()
	victim.WaitReady()
	w.waitAcks(1000) // the load goes on
	acked := w.halt()
	waitDelivered(t, c, "away")
	waitApplied(t, g)

	t.Logf("back after %v with %d installations; %d events", time.Since(began).Round(time.Millisecond), installs(t, victim), len(acked))
	require.LessOrEqual(t, installs(t, victim), 2)
	require.GreaterOrEqual(t, installs(t, victim), 1)

	ids := deliveredFiles(t, g, "out")
	for id := range acked {
		require.Positive(t, ids[id], "%s", id)
	}
}

// With 2 GiB pending (scaled without PENSTOCK_FULL=1) a node stays under 512 MiB after a restart, and
// takes events while the backlog drains.
func TestARestartWithALargeBacklogTakesLittleMemory(t *testing.T) {
	systems.Only(t)
	total := scale(t, 2048, 64) * mib
	g := startGroup(t, options{SegmentBytes: "8MiB", SnapshotBytes: "16MiB", Profiles: true})
	c := g.client()
	ctx := context.Background()
	hook := startReceiver(t)
	hook.respondWith(503)
	_, err := c.PutChannel(ctx, "backlog", channelSpec("backlog", `"retention":{"keep":"0s"}`,
		webhookEmitter("hook", hook.url(), `"retry":{"ttl":"24h","backoff":{"min":"200ms","max":"1s"}}`)), client.PutOptions{})
	require.NoError(t, err)

	bulk(t, g.addresses(), "backlog", total)
	waitApplied(t, g)

	for _, p := range g.nodes {
		p.Kill()
	}
	began := time.Now()
	for _, p := range g.nodes {
		p.Start()
	}
	for _, p := range g.nodes {
		p.WaitReady()
	}
	ready := time.Since(began)

	hook.respondWith(200)
	sendByID(t, c, "backlog", batch("after", 0, 10))

	var most int64
	drained := func() error {
		for _, p := range g.nodes {
			most = max(most, p.memory())
		}
		l, err := c.Ledger(ctx, "backlog")
		if err != nil {
			return err
		}
		if n := l.Emitters[0].Pending; n > 0 {
			return fmt.Errorf("%d pending", n)
		}
		return nil
	}
	wait.Within(t, 300*time.Second, "the backlog drains", drained)

	t.Logf("all ready in %v; a node used at most %d MiB", ready.Round(time.Millisecond), most>>20)
	require.Less(t, most, int64(512*mib))
}

// A burst at ten times the normal rate fills the state file with keys that later expire. It lasts 10 minutes (scaled
// without PENSTOCK_FULL=1). A second burst reuses the space in the file. In the full form, the p99 of ingest returns to
// within 1.5 times its old value. fsm/checkpoint tests the writes of a checkpoint.
func TestABurstDoesNotSlowIngestAfterIt(t *testing.T) {
	systems.Only(t)
	burst := time.Duration(scale(t, 600, 5)) * time.Second
	window := burst / 5
	g := startGroup(t, options{SegmentBytes: "4MiB", SnapshotBytes: "16MiB"})
	ctx := context.Background()
	_, err := g.client().PutChannel(ctx, "burst", channelSpec("burst", fmt.Sprintf(`"dedup":{"window":%q},"retention":{"keep":"0s"}`, window),
		fileEmitter("files", "out", `"batch":{"events":1000,"linger":"200ms"}`)), client.PutOptions{})
	require.NoError(t, err)

	const normal = 20 // requests a second, of 20 events each
	load := &steadyLoad{t: t, to: g.leader(), channel: "burst"}
	load.run(normal, burst/10) // the first ones make files and connections
	calm := p99Of(load.run(normal, burst/2))

	var high time.Duration
	bursts := func() (all []int64) { // gives the sizes of the files after it
		for range 5 {
			high = p99Of(load.run(10*normal, burst/5))
			for _, p := range g.nodes {
				p.snapshot() // and a checkpoint before it
			}
		}
		for _, p := range g.nodes {
			for _, name := range []string{"fsm.db", "stable.db"} {
				info, err := os.Stat(filepath.Join(p.DataDir, name))
				require.NoError(t, err)
				all = append(all, info.Size())
			}
		}
		return all
	}

	first := bursts()
	if systems.Full() {
		wait.Within(t, 10*time.Minute, "p99 is within 1.5 times its old value", func() error {
			if again := p99Of(load.run(normal, burst/2)); again > calm*3/2 {
				return fmt.Errorf("%v, and %v before the burst", again, calm)
			}
			return nil
		})
	}

	time.Sleep(window) // the keys of the burst expire
	second := bursts()
	t.Logf("p99 %v before the burst, %v in it; files %v, after a second burst %v", calm, high, first, second)

	for i := range first {
		require.LessOrEqual(t, second[i], first[i]*3/2+4*mib, "free pages are used again")
	}

	waitDelivered(t, g.client(), "burst")
}

// steadyLoad sends requests of 20 events at a fixed rate, without waiting for earlier responses.
type steadyLoad struct {
	t       *testing.T
	to      *process
	channel string
	sent    int
}

// run returns each request's latency, from its due time to its acceptance. Like any producer, it retries a request
// without a definite response. That is needed because other tests share the disk, and may cost the leader its lease.
func (l *steadyLoad) run(rate int, d time.Duration) (times []time.Duration) {
	l.t.Helper()
	hc := &http.Client{Timeout: 30 * time.Second, Transport: &http.Transport{MaxIdleConnsPerHost: 64}}
	defer hc.CloseIdleConnections()
	n := int(d.Seconds() * float64(rate))
	times, failed := make([]time.Duration, n), make([]string, n)
	var wg sync.WaitGroup
	began := time.Now()
	for i := range n {
		body := slices.Clone(small(&bytes.Buffer{}, 10, l.sent, 20))
		l.sent += 20
		due := began.Add(time.Duration(i) * time.Second / time.Duration(rate))
		time.Sleep(time.Until(due))
		wg.Go(func() {
			for {
				resp, err := hc.Post("http://"+l.to.HTTP+"/v1/channels/"+l.channel+"/events", batchType, bytes.NewReader(body))
				if err != nil {
					failed[i] = err.Error()
					return
				}
				resp.Body.Close()
				times[i], failed[i] = time.Since(due), resp.Status
				switch resp.StatusCode {
				case http.StatusOK:
					failed[i] = ""
					return
				case http.StatusServiceUnavailable, http.StatusGatewayTimeout:
					if times[i] < time.Minute {
						time.Sleep(50 * time.Millisecond)
						continue
					}
				}
				return
			}
		})
	}
	wg.Wait()
	require.Empty(l.t, strings.Join(slices.Compact(failed), ""), "each request is taken")
	return times
}
