package suite

import (
	"encoding/hex"
	"math/rand/v2"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"golang.org/x/sync/errgroup"
)

// The sink and the plain client that it is compared with use the same batch size and concurrency.
const (
	benchBatch       = 1000
	benchConcurrency = 4
)

// BenchmarkSink drains a backlog of b.N events of about 1 KiB through a sink. It then has a plain client write as
// many, which are already encoded and in memory. "make bench" reads the two rates by their units.
func BenchmarkSink(b *testing.B, connector string, config Map, plain func(first int, events [][]byte) error) {
	events, encoded := make([]Map, benchBatch), make([][]byte, benchBatch)
	random, noise := rand.NewChaCha8([32]byte{}), make([]byte, 500)
	for i := range events {
		_, _ = random.Read(noise)
		events[i] = Event(i).With(Map{"data": Map{"n": i, "text": hex.EncodeToString(noise)}})
		encoded[i] = JSON(b, events[i])
	}

	c := StartCluster(b)
	c.Apply(Map{"emitters": []Map{c.Emitter(connector, config).With(Map{"concurrency": benchConcurrency})}})
	emitter := func(verb string) {
		out, err := c.Run("emitter", verb, channelName+"/out", "--reason", "benchmark")
		require.NoError(b, err, out)
	}

	emitter("pause")
	for first := 0; first < b.N; first += benchBatch {
		for i, e := range events {
			e["id"] = Event(first + i)["id"]
		}
		require.NoError(b, c.Send(events[:min(benchBatch, b.N-first)]))
	}

	// Flush the page cache, so that neither measurement pays for earlier writes.
	syscall.Sync()
	emitter("resume")
	ReportRate(b, "events/s", func(n int) int { return c.WaitDelivered(n).Emitters[0].Delivered })

	syscall.Sync()
	written := 0
	ReportRate(b, "plain-events/s", func(n int) int {
		var writers errgroup.Group
		writers.SetLimit(benchConcurrency)
		for written < n {
			first, batch := written, encoded[:min(benchBatch, n-written)]
			writers.Go(func() error { return plain(first, batch) })
			written += len(batch)
		}
		require.NoError(b, writers.Wait())
		return written
	})

	// Hide the default metric, because it includes the setup.
	b.ReportMetric(0, "ns/op")
}

// ReportRate reports the events per second for the last two thirds of b.N. In the first third, processes start, connect
// and grow their heaps. reach returns the number of finished events once there are at least n. The rate is 0 if b.N is too small.
func ReportRate(b *testing.B, unit string, reach func(n int) int) {
	before := reach(b.N / 3)
	began := time.Now()
	after := reach(b.N)
	b.ReportMetric(float64(after-before)/time.Since(began).Seconds(), unit)
}
