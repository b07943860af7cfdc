package kafka

import (
	"bytes"
	"context"
	"net"
	"strconv"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kfake"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"
	"go.uber.org/goleak"

	"penstock/connect/internal/suite"
	"penstock/plugin"
)

const topic = "orders"

func TestMain(m *testing.M) {
	monitorEvery = 50 * time.Millisecond
	goleak.VerifyTestMain(m)
}

// brokers is a kfake cluster with one topic.
type brokers struct {
	*kfake.Cluster
	t    testing.TB
	ctx  context.Context // bounds every wait of the test
	opts []kfake.Opt
}

func startBrokers(t testing.TB, opts ...kfake.Opt) *brokers {
	ctx, cancel := context.WithTimeout(t.Context(), 10*time.Minute)
	b := &brokers{t: t, ctx: ctx, opts: opts}
	b.start()
	t.Cleanup(func() { cancel(); b.stop() })
	require.NoError(t, b.CreateTopic(topic, 3, nil))
	return b
}

func (b *brokers) stop() { b.Close() }

func (b *brokers) start() {
	var err error
	b.Cluster, err = kfake.NewCluster(b.opts...)
	require.NoError(b.t, err)
	// kfake only closes the connection after a wrong password. Kafka answers first.
	b.ControlKey(kmsg.SASLAuthenticate.Int16(), func(req kmsg.Request) (kmsg.Response, error, bool) {
		b.KeepControl()
		resp := req.ResponseKind().(*kmsg.SASLAuthenticateResponse)
		resp.ErrorCode = kerr.SaslAuthenticationFailed.Code
		return resp, nil, bytes.HasSuffix(req.(*kmsg.SASLAuthenticateRequest).SASLAuthBytes, []byte("mistyped"))
	})
}

// startBehindProxy starts one broker that advertises the address of a proxy.
func startBehindProxy(t testing.TB, opts ...kfake.Opt) (*brokers, *suite.Proxy) {
	addr := suite.FreeAddr(t)
	proxy := suite.NewProxy(t, addr)
	public, err := net.ResolveTCPAddr("tcp", proxy.Addr)
	require.NoError(t, err)
	return startBrokers(t, append(opts, kfake.NumBrokers(1), kfake.ListenFn(func(string, string) (net.Listener, error) {
		l, err := net.Listen("tcp", addr)
		return advertising{l, public}, err
	}))...), proxy
}

type advertising struct {
	net.Listener
	addr net.Addr
}

func (l advertising) Addr() net.Addr { return l.addr }

func (b *brokers) client(opts ...kgo.Opt) *kgo.Client {
	c, err := kgo.NewClient(append(opts, kgo.SeedBrokers(b.ListenAddrs()...), kgo.DefaultProduceTopic(topic), kgo.MetadataMinAge(10*time.Millisecond))...)
	require.NoError(b.t, err)
	b.t.Cleanup(c.Close)
	return c
}

func (b *brokers) admin() *kadm.Client { return kadm.NewClient(b.client()) }

func (b *brokers) produce(partition int32, values ...string) {
	c := b.client(kgo.RecordPartitioner(kgo.ManualPartitioner()))
	for _, v := range values {
		require.NoError(b.t, c.ProduceSync(b.ctx, &kgo.Record{Partition: partition, Value: []byte(v)}).FirstErr())
	}
}

// begin leaves a transaction open, with one record in partition 0.
func (b *brokers) begin(topic, value string) *kgo.Client {
	c := b.client(kgo.TransactionalID(value), kgo.RecordPartitioner(kgo.ManualPartitioner()))
	require.NoError(b.t, c.BeginTransaction())
	require.NoError(b.t, c.ProduceSync(b.ctx, &kgo.Record{Topic: topic, Key: []byte("k"), Value: []byte(value)}).FirstErr())
	return c
}

// committed returns the values in the topic, as a read_committed consumer sees them.
func (b *brokers) committed() (values []string) {
	for p := range int32(3) {
		b.produce(p, "end")
	}
	c := b.client(kgo.ConsumeTopics(topic), kgo.FetchIsolationLevel(kgo.ReadCommitted()), kgo.FetchMaxWait(20*time.Millisecond))
	for ends := 0; ends < 3; {
		fetches := c.PollFetches(b.ctx)
		require.NoError(b.t, fetches.Err())
		for r := range fetches.RecordsAll() {
			if string(r.Value) == "end" {
				ends++
			} else {
				values = append(values, string(r.Value))
			}
		}
	}
	return values
}

func (b *brokers) sourceConfig() suite.Map {
	return suite.Map{"brokers": b.ListenAddrs(), "topics": []string{topic}}
}
func (b *brokers) sinkConfig() suite.Map {
	return suite.Map{"brokers": b.ListenAddrs(), "topic": topic}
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
