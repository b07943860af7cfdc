package node

import (
	"fmt"
	"net/http"
	"runtime"
	"runtime/debug"
	runtimemetrics "runtime/metrics"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"penstock/client/apitype"
	"penstock/internal/testkit/bubble"
	"penstock/internal/testkit/launch"
	"penstock/internal/testkit/systems"
	"penstock/node/config"
)

// These tests count work in virtual time, so a busy machine hardly moves their figures.

// trio is a cluster of three with one destination.
type trio struct {
	leader, follower *running
	url              string
	arrivals         chan time.Time
}

func withTrio(t *testing.T, test func(t *testing.T, c *trio)) {
	bubble.Test(t, func(t *testing.T) {
		key, err := launch.WriteGossipKey(t.TempDir())
		require.NoError(t, err)
		seeds := []string{bubble.FreeAddr(t), bubble.FreeAddr(t), bubble.FreeAddr(t)}
		var nodes []*running
		for i, gossip := range seeds {
			cfg := single(t)
			cfg.Node.ID, cfg.Node.Raft, cfg.Node.Gossip = fmt.Sprint("n", i+1), bubble.FreeAddr(t), gossip
			cfg.Cluster.Seeds, cfg.Cluster.GossipKeys = seeds, []string{"${file:" + key + "}"}
			cfg.WAL.Storage = config.Default().WAL.Storage
			n := runNode(t, cfg)
			defer func() { n.stop(); _ = n.wait() }() // the last one has no majority
			nodes = append(nodes, n)
		}
		c := &trio{arrivals: make(chan time.Time, 10_000)}
		for _, n := range nodes {
			if ask[apitype.Cluster](n.awaitReady(), "GET /v1/cluster", "").Leader == n.cfg.Node.ID {
				c.leader = n
			} else {
				c.follower = n
			}
		}
		c.url = bubble.Server(t, http.HandlerFunc(func(http.ResponseWriter, *http.Request) { c.arrivals <- time.Now() })).URL
		c.addChannels("c", 3) // one for each node
		test(t, c)
	})
}

func (c *trio) addChannels(prefix string, n int) {
	for i := range n {
		ask[apitype.Applied](c.leader, fmt.Sprint("PUT /v1/channels/", prefix, i),
			fmt.Sprintf(`{"semantics":"at-least-once","order":"none","emitters":[{"name":"e","kind":"webhook","webhook":{"url":%q}}]}`, c.url))
	}
	time.Sleep(5 * time.Second)
}

func (c *trio) send(channel int) (index uint64) {
	return ask[apitype.SendResult](c.leader, fmt.Sprintf("POST /v1/channels/c%d/events", channel), "{}").Index
}

// wakeUps estimates how often any goroutine of the process is woken during f. The runtime counts every eighth time.
func wakeUps(f func()) float64 {
	// The garbage collector's workers are goroutines too. On a busy machine, one cycle wakes them thousands of times.
	defer debug.SetGCPercent(debug.SetGCPercent(-1))
	runtime.GC() // returns when its sweep has ended
	count := func() (n uint64) {
		sample := []runtimemetrics.Sample{{Name: "/sched/latencies:seconds"}}
		runtimemetrics.Read(sample)
		for _, in := range sample[0].Value.Float64Histogram().Counts {
			n += in
		}
		return 8 * n
	}
	before := count()
	f()
	return float64(count() - before)
}

func TestAFollowerDeliversWithoutWaitingForTheNextEntry(t *testing.T) {
	withTrio(t, func(t *testing.T, c *trio) {
		for channel := range 3 {
			c.send(channel) // opens the connections
			<-c.arrivals
			time.Sleep(time.Second)
			c.send(channel)
			committed := time.Now()
			require.Less(t, (<-c.arrivals).Sub(committed), 5*time.Millisecond)
		}
	})
}

// On a quiet cluster, no later entry closes a batch whose linger time has passed, so the leader's Ticker has to. With a linger
// of 2 ms, it must do that well before its regular interval of 50 ms is over.
func TestAQuietClusterDeliversSoonAfterAShortLinger(t *testing.T) {
	withTrio(t, func(t *testing.T, c *trio) {
		const channel = 3 // withTrio has created c0 to c2
		ask[apitype.Applied](c.leader, fmt.Sprint("PUT /v1/channels/c", channel), fmt.Sprintf(`{"semantics":"at-least-once","order":"none",
			"emitters":[{"name":"e","kind":"webhook","batch":{"events":100,"linger":"2ms"},"webhook":{"url":%q}}]}`, c.url))
		time.Sleep(time.Second) // lets the emitter start

		// The Ticker sleeps for one interval after it has checked for due batches, and an event that arrives during that
		// sleep has to wait. So take the fastest of three.
		fastest := time.Hour
		for range 3 {
			time.Sleep(300 * time.Millisecond) // lets the cluster become quiet
			c.send(channel)
			committed := time.Now()
			fastest = min(fastest, (<-c.arrivals).Sub(committed))
		}

		require.Less(t, fastest, 20*time.Millisecond)
	})
}

func TestEventsAndOutcomesShareEntriesAndFsyncs(t *testing.T) {
	withTrio(t, func(t *testing.T, c *trio) {
		const fsyncs = "penstock_wal_fsync_seconds_count"

		for _, load := range []struct {
			senders, each int
			pause         time.Duration
			most          float64
		}{{1, 100, 5 * time.Millisecond, 1.15}, {64, 4, 0, 0.15}} {
			first, synced := c.send(0), c.follower.metric(fsyncs)
			var senders sync.WaitGroup
			for range load.senders {
				senders.Go(func() {
					for range load.each {
						c.send(0)
						time.Sleep(load.pause)
					}
				})
			}
			senders.Wait()

			events := float64(load.senders * load.each)
			entries, syncs := float64(c.send(0)-first)/events, (c.follower.metric(fsyncs)-synced)/events
			t.Logf("%d senders: %.2f entries, and %.2f fsyncs on a node, for each event", load.senders, entries, syncs)

			require.Positive(t, syncs)
			require.LessOrEqual(t, max(entries, syncs), load.most)
		}
	})
}

func TestAnIdleClusterSleepsAndEventsDoNotWakeIdleEmitters(t *testing.T) {
	systems.Only(t)
	withTrio(t, func(t *testing.T, c *trio) {
		idle := wakeUps(func() { time.Sleep(10 * time.Second) }) / 10

		perEvent := func() float64 {
			return wakeUps(func() {
				for range 50 {
					c.send(0)
				}
			}) / 50
		}

		alone := perEvent()
		c.addChannels("idle", 50)
		beside := perEvent()

		t.Logf("wake-ups: %.0f in an idle second, %.0f for an event, and %.0f beside 50 idle emitters", idle, alone, beside)
		require.Positive(t, idle)
		require.Less(t, idle, 1200.0)
		require.Less(t, beside-alone, 30.0)
	})
}
