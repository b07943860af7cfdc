package e2e

import (
	"cmp"
	"fmt"
	"maps"
	"math"
	"math/rand/v2"
	"net/http"
	"net/http/httptest"
	"os"
	"slices"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"penstock/client"
	"penstock/internal/testkit/systems"
	"penstock/internal/testkit/testbucket"
	"penstock/internal/tool/load"
)

// These tests produce the numbers in docs/reference/bucket.md (make bench-bucket). Only their full forms judge times and memory.

// distantBucket counts requests, and gives them a log-normal duration: 40 ms at the median, 100 ms at p99.
type distantBucket struct{ puts, gets atomic.Int64 }

func (d *distantBucket) serve(w http.ResponseWriter, r *http.Request, server http.Handler) {
	switch {
	case r.Method == http.MethodPut, r.URL.Query().Has("list-type"): // the two have the same price
		d.puts.Add(1)
	case r.Method == http.MethodGet:
		d.gets.Add(1)
	}
	due := time.After(time.Duration(math.Exp(0.4*rand.NormFloat64()) * float64(40*time.Millisecond)))
	response := httptest.NewRecorder()
	server.ServeHTTP(response, r)
	<-due
	maps.Copy(w.Header(), response.Header())
	w.WriteHeader(response.Code)
	_, _ = response.Body.WriteTo(w)
}

func loadOrders(t *testing.T, p *process, cfg load.Config) *load.Result {
	cfg.Addresses, cfg.Channel, cfg.Payload, cfg.Size, cfg.Timeout = []string{p.HTTP}, "orders", load.Random, cmp.Or(cfg.Size, 256), time.Minute
	result, err := load.Run(t.Context(), cfg)
	require.NoError(t, err)
	return result
}

// row puts a load on the node, and returns its line of the table. The requests to the bucket may not exceed
// mostPerSecond.
func (d *distantBucket) row(p *process, mostPerSecond float64, cfg load.Config) (string, *load.Result) {
	t, cpu := p.g.t, p.metric("process_cpu_seconds_total")
	began, puts, gets, result := time.Now(), d.puts.Load(), d.gets.Load(), &load.Result{}
	if cfg.Batch == 0 {
		time.Sleep(cfg.Duration)
	} else {
		result = loadOrders(t, p, cfg)
	}
	seconds := time.Since(began).Seconds()
	putRate, getRate := float64(d.puts.Load()-puts)/seconds, float64(d.gets.Load()-gets)/seconds
	require.LessOrEqual(t, putRate+getRate, mostPerSecond+4/seconds, "%+v", cfg)
	t.Logf("p99 %.0f ms, %.1f GETs/s, %.2f cores for the node, failed requests: %v",
		result.Latency.P99, getRate, (p.metric("process_cpu_seconds_total")-cpu)/seconds, result.Faults)
	dollars := (putRate*5 + getRate*0.4) * 30 * 86400 / 1e6
	return fmt.Sprintf("%.0f | %.0f ms | %.1f | $%.2f", result.EventsPerSecond, result.Latency.P50, putRate, dollars), result
}

func TestBucketMeasureRequestsAndLatency(t *testing.T) {
	systems.Only(t)
	full, period := os.Getenv("PENSTOCK_FULL") == "1", time.Duration(scale(t, 20, 2))*time.Second
	table := "\n| flush | load | events/s | p50 | PUTs/s | 30 days |\n|---|---|---:|---:|---:|---:|"
	defer func() { t.Log(table) }()

	for _, flush := range []time.Duration{50 * time.Millisecond, 100 * time.Millisecond}[:scale(t, 2, 1)] {
		server, distant := testbucket.InMemory(t), &distantBucket{}
		server.Inject(distant.serve)
		p := startGroup(t, onBucket(server, "PENSTOCK_WAL_S3_FLUSH="+flush.String(), "PENSTOCK_LIMITS_CONNECTIONS_PER_ADDRESS=4096")).nodes[0]
		p.putOrders(fileEmitter("files", t.TempDir(), ""))
		waitOwned(t, p.Client(), "orders")

		measure := func(name string, mostPerSecond float64, cfg load.Config) *load.Result {
			cfg.Events, cfg.Duration = math.MaxInt32, period
			row, result := distant.row(p, mostPerSecond, cfg)
			table += fmt.Sprintf("\n| %s | %s | %s |", flush, name, row)
			return result
		}

		busy := 1/flush.Seconds() + 1.5
		measure("idle", 0.5, load.Config{})
		slow := measure("single events", busy, load.Config{Rate: 100, Batch: 1, Connections: 64})
		measure("requests of 100", busy, load.Config{Rate: 10_000, Batch: 100, Connections: 64})
		closed := measure("10 requests of 100 in flight", busy, load.Config{Batch: 100, Connections: 10})

		if full && flush == 50*time.Millisecond {
			measure("1,000 single events in flight", busy, load.Config{Batch: 1, Connections: 1000})
			measure("2,000 single events in flight", busy, load.Config{Batch: 1, Connections: 2000})
			assert.Less(t, slow.Latency.P50, 100.0)
			assert.GreaterOrEqual(t, closed.EventsPerSecond, 10_000.0)
		}

		p.Kill()
	}
}

// The full form takes an hour, so "make bench-bucket" leaves it out: make soak SOAK=TestAnIdleBucket
func TestAnIdleBucketGetsFewRequests(t *testing.T) {
	systems.Only(t)
	t.Parallel()
	server, distant := testbucket.InMemory(t), &distantBucket{}
	server.Inject(distant.serve)
	p := startGroup(t, onBucket(server)).nodes[0]
	p.putOrders(fileEmitter("files", t.TempDir(), ""))
	waitOwned(t, p.Client(), "orders")
	puts, gets, period := distant.puts.Load(), distant.gets.Load(), time.Duration(scale(t, 3600, 4))*time.Second
	const heartbeats, scans, collections = 1 / 2.0, 1 / 60.0, 4 / 600.0 // requests per second
	row, _ := distant.row(p, heartbeats+scans+collections, load.Config{Duration: period})
	t.Logf("%d PUTs and %d GETs in %s: %s", distant.puts.Load()-puts, distant.gets.Load()-gets, period, row)
}

// Each time runs from the signal to the standby's first acknowledgement, after 3 s of 1,000 events/s.
func TestBucketMeasureTakeOver(t *testing.T) {
	systems.Only(t)
	server := testbucket.InMemory(t)
	server.Inject(new(distantBucket).serve)
	g := startGroup(t, onBucket(server, "PENSTOCK_WAL_S3_FLUSH=100ms"))
	active, standby := g.nodes[0], g.add("n2")
	active.putOrders(fileEmitter("files", t.TempDir(), ""))

	limits := map[syscall.Signal]time.Duration{syscall.SIGTERM: 2 * time.Second, syscall.SIGKILL: 10 * time.Second}
	for i, signal := range slices.Repeat([]syscall.Signal{syscall.SIGTERM, syscall.SIGKILL}, 3)[:scale(t, 6, 1)] {
		standby.startAsStandby()
		loadOrders(t, active, load.Config{Events: 3000, Duration: time.Minute, Rate: 1000, Batch: 10, Connections: 64})

		began := time.Now()
		active.Signal(signal)
		standby.sendAt(i + 1)
		took := time.Since(began)
		t.Logf("active node %s: the standby acknowledges after %.1f s", signal, took.Seconds())

		if os.Getenv("PENSTOCK_FULL") == "1" {
			assert.Less(t, took, limits[signal])
		}

		active.WaitExit()
		active, standby = standby, active
	}
}

// backlogOnlyInBucket stores events for the paused emitter orders/files. It then kills the group's only node and deletes
// its disks, so that the next start has to download everything from the bucket, which is distant from then on.
func backlogOnlyInBucket(t *testing.T, events int) (*group, *distantBucket) {
	server := startVersity(t)
	opts := onBucket(server)
	opts.SegmentBytes = "64MiB"
	g := startGroup(t, opts)
	node := g.nodes[0]

	_, err := node.Client().PutChannel(t.Context(), "orders", channelSpec("orders", "", fileEmitter("files", t.TempDir(), "")), client.PutOptions{})
	require.NoError(t, err)
	g.run(0, "", "emitter", "pause", "orders/files", "--reason", "backlog")
	sent := loadOrders(t, node, load.Config{Events: events, Duration: time.Hour, Batch: 100, Connections: 4})
	require.EqualValues(t, events, sent.Accepted)

	node.Kill()
	node.loseDisks()

	distant := &distantBucket{}
	server.Inject(distant.serve)
	return g, distant
}

// The time runs from the start of a node with empty disks until it has downloaded a large backlog and is ready.
func TestBucketMeasureColdStart(t *testing.T) {
	systems.Only(t)
	const memoryLimit int64 = 768 * mib
	events := scale(t, 1_000_000, 20_000)
	g, distant := backlogOnlyInBucket(t, events)
	node := g.nodes[0]

	began := time.Now()
	node.Start()
	node.WaitReady()

	_, _, peakMemory := node.memoryOf()
	t.Logf("%d events: ready after %s, %d GETs, %.0f MiB, peak memory %d MiB", events, time.Since(began).Round(100*time.Millisecond),
		distant.gets.Load(), node.metric("penstock_bucket_bytes_total")/mib, peakMemory/mib)
	if systems.Full() {
		require.Less(t, peakMemory, memoryLimit)
	}
}

// The time runs from SIGTERM to a node with a large backlog until its standby is ready.
func TestBucketMeasureHandOverOfABacklog(t *testing.T) {
	systems.Only(t)
	events := scale(t, 1_000_000, 20_000)
	g, _ := backlogOnlyInBucket(t, events)
	active := g.nodes[0]
	active.Start()
	active.WaitReady()
	standby := g.add("n2").startAsStandby()

	began := time.Now()
	active.Signal(syscall.SIGTERM)
	standby.WaitReady()
	t.Logf("hand-over in %s", time.Since(began))

	// The whole backlog has survived both the cold start and the hand-over.
	g.run(0, "", "emitter", "resume", "orders/files", "--reason", "backlog")
	require.EqualValues(t, events, waitDelivered(t, standby.Client(), "orders").Emitters[0].Delivered)
}
