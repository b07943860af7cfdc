package kafka

import (
	"encoding/json"
	"fmt"
	"math/rand/v2"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kgo"

	"penstock/connect/internal/suite"
)

// BenchmarkKafkaIn reads a backlog of b.N records of about 1 KiB in three ways. The source commits them on three
// nodes. The plain client only consumes them. The bridge consumes them and posts them in order to the same nodes.
func BenchmarkKafkaIn(b *testing.B) {
	k, c := startBrokers(b), suite.StartCluster(b)
	c.Apply(suite.Map{"sources": []suite.Map{c.Source("kafka", k.sourceConfig())}})
	run := func(args ...string) string {
		out, err := c.Run(append([]string{"source"}, args...)...)
		require.NoError(b, err, out)
		return out
	}
	await := func(state string) {
		for !strings.Contains(run("list", "test"), state) {
			require.NoError(b, k.ctx.Err())
			time.Sleep(100 * time.Millisecond)
		}
	}
	await("running")
	run("pause", "test/in")
	await("paused")
	k.fill(b.N)

	rate := func(unit string, work func()) {
		began := time.Now()
		work()
		b.ReportMetric(float64(b.N)/time.Since(began).Seconds(), unit)
	}
	rate("plain-events/s", func() { k.consume(b.N, func([]*kgo.Record) {}) })
	rate("events/s", func() {
		run("resume", "test/in")
		c.WaitAccepted(b.N)
	})
	rate("bridge-events/s", func() {
		k.consume(b.N, func(records []*kgo.Record) {
			events := make([]suite.Map, len(records))
			for i, r := range records {
				events[i] = suite.Event(3*int(r.Offset) + int(r.Partition))
				events[i]["data"] = json.RawMessage(r.Value)
			}
			require.NoError(b, c.Send(events))
		})
	})
	b.ReportMetric(0, "ns/op") // hides a time that includes the setup
}

func (b *brokers) fill(n int) {
	client, random, noise := b.client(), rand.NewChaCha8([32]byte{}), make([]byte, 500)
	first := kgo.AbortingFirstErrPromise(client)
	for i := range n {
		_, _ = random.Read(noise)
		client.Produce(b.ctx, kgo.SliceRecord(fmt.Appendf(nil, `{"n":%d,"text":"%x"}`, i, noise)), first.Promise())
	}
	require.NoError(b.t, first.Err())
}

func (b *brokers) consume(n int, handle func([]*kgo.Record)) {
	client := b.client(kgo.ConsumeTopics(topic), kgo.FetchIsolationLevel(kgo.ReadCommitted()), kgo.FetchMaxWait(fetchWait))
	for n > 0 {
		fetches := client.PollRecords(b.ctx, 1000)
		require.NoError(b.t, fetches.Err())
		handle(fetches.Records())
		n -= fetches.NumRecords()
	}
}
