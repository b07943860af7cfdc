package kafka

import (
	"context"
	"strconv"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kgo"
	"go.uber.org/goleak"

	"penstock/connect/internal/kafkatest"
	"penstock/connect/internal/suite"
	"penstock/connect/internal/systems"
	"penstock/plugin"
)

// stopping ends the shared broker before the search for leaks.
type stopping struct{ *testing.M }

func (m stopping) Run() int {
	defer kafkatest.StopShared()
	return m.M.Run()
}

func TestMain(m *testing.M) {
	monitorInterval = 200 * time.Millisecond
	goleak.VerifyTestMain(stopping{m})
}

// brokers is a topic in Apache Kafka. Its sinks have marks and transactional ids of their own.
type brokers struct {
	*kafkatest.Topic
	t   testing.TB
	ctx context.Context // bounds every wait of the test
}

func parallel(t *testing.T) {
	systems.Only(t)
	t.Parallel()
}

// startBrokers makes a topic with three partitions on the shared broker.
func startBrokers(t *testing.T, settings ...string) *brokers {
	parallel(t)
	return topicIn(t, kafkatest.Shared(t), 3, settings...)
}

func topicIn(t testing.TB, cluster *kafkatest.Cluster, partitions int32, settings ...string) *brokers {
	ctx, cancel := context.WithTimeout(t.Context(), 6*time.Minute)
	t.Cleanup(cancel)
	return &brokers{cluster.NewTopic(t, partitions, settings...), t, ctx}
}

// begin leaves a transaction open, with one record in partition 0.
func (b *brokers) begin(topic, value string) *kgo.Client {
	c := b.Client(kgo.TransactionalID(b.Name + value))
	require.NoError(b.t, c.BeginTransaction())
	require.NoError(b.t, c.ProduceSync(b.ctx, &kgo.Record{Topic: topic, Key: []byte("k"), Value: []byte(value)}).FirstErr())
	return c
}

// records returns the records that a read_committed consumer sees. It writes to the topic, so a test calls it once.
func (b *brokers) records() (records []*kgo.Record) {
	for p := range b.Partitions {
		b.Produce(p, "end")
	}
	c := b.Client(kgo.ConsumeTopics(b.Name), kgo.FetchIsolationLevel(kgo.ReadCommitted()), kgo.FetchMaxWait(20*time.Millisecond))
	for ends := int32(0); ends < b.Partitions; {
		fetches := c.PollFetches(b.ctx)
		require.NoError(b.t, fetches.Err())
		for r := range fetches.RecordsAll() {
			if string(r.Value) == "end" {
				ends++
			} else {
				records = append(records, r)
			}
		}
	}
	return records
}

// committed returns the values of records.
func (b *brokers) committed() (values []string) {
	for _, r := range b.records() {
		values = append(values, string(r.Value))
	}
	return values
}

func (b *brokers) marksTopic() string { return b.Name + "-marks" }

func (b *brokers) sourceConfig() suite.Map {
	return suite.Map{"brokers": []string{b.Addr}, "topics": []string{b.Name}}
}

func (b *brokers) sinkConfig() suite.Map {
	return suite.Map{"brokers": []string{b.Addr}, "topic": b.Name, "marks_topic": b.marksTopic(), "transactional_id_prefix": b.Name + "/"}
}

func instance(t testing.TB, config suite.Map, epoch uint64) *plugin.Instance {
	return &plugin.Instance{Config: suite.JSON(t, config), ClusterId: "id", Channel: "c", Generation: 7, Name: "e", Epoch: epoch}
}

func batchOf(seqs ...uint64) *plugin.SinkBatch {
	b := &plugin.SinkBatch{Ordered: true}
	for _, seq := range seqs {
		id := strconv.FormatUint(seq, 10)
		b.Deliveries = append(b.Deliveries, &plugin.Delivery{Seq: seq, Event: &plugin.Event{Id: id, Source: "/s", Type: "t", Data: []byte(id), DataKind: plugin.DataJSON}})
	}
	return b
}
