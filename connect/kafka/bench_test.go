package kafka

import (
	"bytes"
	"fmt"
	"math/rand/v2"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kgo"

	"penstock/connect/internal/kafkatest"
	"penstock/connect/internal/suite"
)

// BenchmarkKafkaIn reads a backlog of b.N records of about 1 KiB in three ways. The source commits them on three
// nodes. The plain client only consumes them. The bridge consumes them and posts them in order to the same nodes.
func BenchmarkKafkaIn(b *testing.B) {
	k, c := topicIn(b, kafkatest.Start(b, kafkatest.Options{}), 3), suite.StartCluster(b)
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

	suite.ReportRate(b, "plain-events/s", k.consumer(func([]*kgo.Record) {}))
	k.bridge(c, "/warm-up")(b.N) // or else the first side alone would pay for the growth of the nodes' memory
	run("resume", "test/in")
	suite.ReportRate(b, "events/s", func(n int) int { return c.WaitAccepted(b.N+n).Accepted - b.N })
	suite.ReportRate(b, "bridge-events/s", k.bridge(c, "/bridge"))
	b.ReportMetric(0, "ns/op") // hides a time that includes the setup
}

// bridge is a consumer that posts the records as events of the given source.
func (b *brokers) bridge(c *suite.Cluster, source string) func(n int) int {
	var body []byte
	return b.consumer(func(records []*kgo.Record) {
		body = append(body[:0], '[')
		for _, r := range records {
			body = fmt.Appendf(body, `{"specversion":"1.0","id":"%d/%d","source":"%s","type":"test","data":%s},`,
				r.Partition, r.Offset, source, r.Value)
		}
		body = append(bytes.TrimSuffix(body, []byte(",")), ']')
		require.NoError(b.t, c.Post(body))
	})
}

func (b *brokers) fill(n int) {
	client, random, noise := b.Client(kgo.RecordPartitioner(kgo.StickyKeyPartitioner(nil))), rand.NewChaCha8([32]byte{}), make([]byte, 500)
	first := kgo.AbortingFirstErrPromise(client)
	for i := range n {
		_, _ = random.Read(noise)
		client.Produce(b.ctx, kgo.SliceRecord(fmt.Appendf(nil, `{"n":%d,"text":"%x"}`, i, noise)), first.Promise())
	}
	require.NoError(b.t, first.Err())
}

// consumer returns a function that consumes until it has handled n records in all, and returns their number.
func (b *brokers) consumer(handle func([]*kgo.Record)) func(n int) int {
	client := b.Client(kgo.ConsumeTopics(b.Name), kgo.FetchIsolationLevel(kgo.ReadCommitted()), kgo.FetchMaxWait(fetchWait))
	handled := 0
	return func(n int) int {
		for handled < n {
			fetches := client.PollRecords(b.ctx, 1000)
			require.NoError(b.t, fetches.Err())
			handle(fetches.Records())
			handled += fetches.NumRecords()
		}
		return handled
	}
}
