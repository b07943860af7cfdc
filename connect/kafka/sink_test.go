package kafka

import (
	"cmp"
	"context"
	"crypto/rand"
	"errors"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kgo"

	"penstock/connect/internal/kafkatest"
	"penstock/connect/internal/suite"
	"penstock/plugin"
)

func (b *brokers) sink(epoch uint64) plugin.Sink { return b.sinkWith(epoch, nil) }

func (b *brokers) sinkWith(epoch uint64, more suite.Map) plugin.Sink {
	s, err := Sink{}.Open(b.ctx, instance(b.t, b.sinkConfig().With(more), epoch))
	require.NoError(b.t, err)
	b.t.Cleanup(func() { s.Close() })
	return s
}

// deliver returns the first letter of each status: Delivered, Already there or Failed.
func (b *brokers) deliver(s plugin.Sink, batch *plugin.SinkBatch) (statuses string) {
	results, err := s.Deliver(b.ctx, batch)
	require.NoError(b.t, err)
	for _, r := range results {
		statuses += strings.TrimPrefix(r.Status.String(), "STATUS_")[:1]
	}
	return statuses
}

func TestNewOwnerSkipsMarkedEventsAndFencesTheOldOne(t *testing.T) {
	b := startBrokers(t)
	old := b.sink(1)
	require.Equal(t, "DD", b.deliver(old, batchOf(1, 5000)))
	require.Equal(t, "ADA", b.deliver(b.sink(2), batchOf(1, 2, 5000)))
	_, err := old.Deliver(b.ctx, batchOf(2))
	require.ErrorContains(t, err, "newer owner")
	require.Equal(t, []string{"1", "5000", "2"}, b.committed())
}

func TestOpenTransactionOfAnotherEmitterHidesNoMarks(t *testing.T) {
	b := startBrokers(t)
	old, next := b.sink(1), b.sink(2)
	b.deliver(old, batchOf(1))
	other := b.begin(b.marksTopic(), "other")
	b.deliver(old, batchOf(2))
	ctx, cancel := context.WithTimeout(b.ctx, 500*time.Millisecond)
	defer cancel()
	_, err := next.Deliver(ctx, batchOf(2))
	require.Error(t, err)
	require.NoError(t, other.EndTransaction(b.ctx, kgo.TryAbort))
	require.Equal(t, "A", b.deliver(next, batchOf(2)))
}

func TestRejectedEventFailsAloneAndTheOthersKeepTheirOrder(t *testing.T) {
	b, batch := startBrokers(t), batchOf(1, 2, 3, 4, 5)
	batch.Deliveries[1].Event.Data = noise(2 << 20)
	batch.Deliveries[3].Event.Type = string(noise(2 << 20))
	require.Equal(t, "DFDFD", b.deliver(b.sink(1), batch))
	require.Equal(t, []string{"1", "3", "5"}, b.committed())
}

func TestRejectedEventHoldsBackTheLaterOnesIfTheChannelParks(t *testing.T) {
	b, batch := startBrokers(t), batchOf(1, 2, 3, 4)
	batch.Parks, batch.Deliveries[1].Event.Data = true, noise(2<<20)
	require.Equal(t, "DFFF", b.deliver(b.sink(1), batch))
	require.Equal(t, []string{"1"}, b.committed())
}

func TestReplayJobWritesDeliveredEventsOnceMore(t *testing.T) {
	b, again, later := startBrokers(t), batchOf(1), batchOf(9000)
	again.Job, later.SettledBelow = "job", 9000
	s := b.sink(1)
	require.Equal(t, "DDDA", b.deliver(s, batchOf(1))+b.deliver(s, again)+b.deliver(s, later)+b.deliver(b.sink(2), again))
}

func TestMarksKeepTheirFormatAndAreDeletedOnceSettled(t *testing.T) {
	in := instance(t, nil, 3)
	written, loaded, stored := newMarks("m", in), newMarks("m", in), map[string]string{}
	for _, r := range append(written.add("", []uint64{4095, 4096}, 0), written.add("", []uint64{4105}, 4100)...) {
		require.NoError(t, loaded.load(r))
		stored[string(r.Key)] = string(r.Value)
	}
	require.Equal(t, map[string]string{
		"id/c/7/e/v1/epoch": "3", "id/c/7/e/v1/0": "", "id/c/7/e/v1/1": "\x01\x02" + strings.Repeat("\x00", 510),
	}, stored)
	require.Equal(t, written.blocks, loaded.blocks)
	require.Error(t, loaded.load(written.record("1", []byte("short"))))
}

func TestStructuredModeHasTheWholeEventInTheValue(t *testing.T) {
	r, err := (&sinkConfig{Mode: "structured"}).recordOf(batchOf(1).Deliveries[0].Event, "")
	require.NoError(t, err)
	require.JSONEq(t, `{"specversion":"1.0","id":"1","source":"/s","type":"t","data":1}`, string(r.Value))
	require.Nil(t, r.Key)
}

// noise returns bytes that do not compress.
func noise(n int) []byte {
	b := make([]byte, n)
	_, _ = rand.Read(b)
	return b
}

// noisyBatch has n events of the given size.
func noisyBatch(n, size int) *plugin.SinkBatch {
	var seqs []uint64
	for seq := range uint64(n) {
		seqs = append(seqs, seq)
	}
	batch := batchOf(seqs...)
	for _, d := range batch.Deliveries {
		d.Event.Data = noise(size)
	}
	return batch
}

func TestNewOwnerAbortsTheOpenTransactionOfTheOldOne(t *testing.T) {
	b := startBrokers(t)
	old := b.sink(1)
	require.Equal(t, "D", b.deliver(old, batchOf(1)))
	stalled := old.(*sink).producer
	require.NoError(t, stalled.client.BeginTransaction())
	require.NoError(t, stalled.produceAll(b.ctx, []*kgo.Record{{Topic: b.Name, Key: []byte("c"), Value: []byte("2")}}, stalled.marks.add("", []uint64{2}, 0)))
	require.Equal(t, "ADD", b.deliver(b.sink(2), batchOf(1, 2, 3)))
	require.ErrorContains(t, stalled.client.EndTransaction(b.ctx, kgo.TryCommit), "PRODUCER")
	require.Equal(t, []string{"1", "2", "3"}, b.committed())
}

func TestKafkaDecidesWhatIsTooLarge(t *testing.T) {
	b := startBrokers(t, "max.message.bytes=100000")
	s, large, next, compressible := b.sink(1), batchOf(1), batchOf(2), batchOf(3)
	large.Deliveries[0].Event.Data, compressible.Deliveries[0].Event.Data = noise(200_000), make([]byte, 2<<20)
	require.Equal(t, "FD", b.deliver(s, large)+b.deliver(s, next))
	b.Set("max.message.bytes", "1000000")
	require.Equal(t, "DD", b.deliver(s, large)+b.deliver(s, compressible))

	b.Set("max.message.bytes", "20000")
	lowered := noisyBatch(20, 3000)
	lowered.Job = "job"
	require.Equal(t, strings.Repeat("D", 20), b.deliver(s, lowered))
}

func TestABatchThatOutlastsATransactionArrivesInParts(t *testing.T) {
	b := startBrokers(t, "max.message.bytes=100000")
	login := b.newUser()
	b.allow(kadm.NewACLs().Topics(b.Name).TransactionalIDs(b.Name).ResourcePatternType(kadm.ACLPatternPrefixed).Operations(kadm.OpAll))
	resp, err := b.Admin.AlterClientQuotas(b.ctx, []kadm.AlterClientQuotaEntry{{
		Entity: kadm.ClientQuotaEntity{{Type: "user", Name: &b.Name}},
		Ops:    []kadm.AlterClientQuotaOp{{Key: "producer_byte_rate", Value: 200_000}},
	}})
	require.NoError(t, cmp.Or(err, resp[0].Err))
	config := login.With(suite.Map{"transaction_timeout": "2s"})
	b.awaitProblems(Sink{}, b.sinkConfig().With(config), "")
	require.Equal(t, strings.Repeat("D", 100), strings.ReplaceAll(b.deliver(b.sinkWith(1, config), noisyBatch(100, 10_000)), "A", "D"))
	require.Len(t, b.records(), 100)
}

// The cases share a new cluster, in this order.
func TestSinkOnANewAndStrictCluster(t *testing.T) {
	parallel(t)
	b := topicIn(t, kafkatest.Start(t, kafkatest.Options{Settings: []string{
		"transaction.max.timeout.ms=15000", "transactional.id.expiration.ms=2000", "transaction.remove.expired.transaction.cleanup.interval.ms=200",
	}}), 1)
	shorter := suite.Map{"transaction_timeout": "15s"}
	require.Empty(t, b.failures(Sink{}, b.sinkConfig().With(shorter)), "the first check waits for the coordinator")
	require.Contains(t, b.failures(Sink{}, b.sinkConfig()), "transaction.max.timeout.ms is 15000")

	var sinks []plugin.Sink
	for _, prefix := range []string{"a", "b", "c", "d"} {
		sinks = append(sinks, b.sinkWith(1, shorter.With(suite.Map{"transactional_id_prefix": prefix})))
	}
	deliverTogether := func(first uint64) {
		var running sync.WaitGroup
		for i, s := range sinks {
			running.Go(func() {
				_, err := s.Deliver(b.ctx, batchOf(first+uint64(i)*blockEvents))
				assert.NoError(t, err)
			})
		}
		running.Wait()
	}
	deliverTogether(1)
	suite.Eventually(t, "the expiry of the transactional ids", func() error {
		listed, err := b.Admin.ListTransactions(b.ctx, nil, nil)
		if len(listed) > 0 {
			return errors.New("some are left")
		}
		return err
	})
	deliverTogether(2)
	_, err := b.sink(1).Deliver(b.ctx, batchOf(3))
	require.ErrorContains(t, err, "set transaction_timeout")
	require.Len(t, b.records(), 8)
}
