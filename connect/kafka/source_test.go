package kafka

import (
	"runtime/debug"
	"strconv"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kgo"

	"penstock/connect/internal/suite"
	"penstock/plugin"
)

// host plays the node: it keeps the checkpoint and the offsets of one source.
type host struct {
	*brokers
	source    plugin.Source
	committed plugin.OpenSourceRequest
}

func newHost(t *testing.T) *host {
	t.Parallel()
	h := &host{brokers: startBrokers(t)}
	t.Cleanup(h.close)
	return h
}

func (h *host) close() {
	if h.source != nil {
		h.source.Close()
	}
	h.source = nil
}

func (h *host) open(more suite.Map) (err error) {
	h.close()
	h.committed.Instance = instance(h.t, h.sourceConfig().With(more), 1)
	h.source, err = Source{}.Open(h.ctx, &h.committed)
	return err
}

// read commits at least one batch, and continues until it has n values.
func (h *host) read(n int) (values []string) {
	for first := true; first || len(values) < n; first = false {
		require.NoError(h.t, h.ctx.Err())
		b, err := h.source.Read(h.ctx, &plugin.ReadRequest{MaxRecords: 2, MaxBytes: 1 << 20, MaxWaitMs: 20})
		if err != nil {
			h.t.Log("opening again after:", err)
			require.NoError(h.t, h.open(nil))
			continue
		}
		for _, r := range b.Records {
			values = append(values, string(r.Event.Data))
		}
		if h.committed.Offsets = append(h.committed.Offsets, b.Offsets...); b.Checkpoint != nil {
			h.committed.Checkpoint = b.Checkpoint
		}
		require.NoError(h.t, h.source.Ack(h.ctx, &plugin.AckRequest{Offsets: b.Offsets}))
	}
	return values
}

func TestLatestAppliesNeitherAfterARestartNorToNewPartitions(t *testing.T) {
	h, latest := newHost(t), suite.Map{"start": "latest"}
	h.produce(0, "old")
	require.NoError(t, h.open(latest))
	require.Empty(t, h.read(0))
	h.produce(1, "a")
	require.NoError(t, h.open(latest))
	require.Equal(t, []string{"a"}, h.read(1))
	_, err := h.admin().CreatePartitions(h.ctx, 1, topic)
	require.NoError(t, err)
	h.produce(3, "b")
	require.Equal(t, []string{"b"}, h.read(1))
}

func TestSourceSkipsAbortedRecordsAndTellsTheGroupItsOffsets(t *testing.T) {
	h := newHost(t)
	require.NoError(t, h.begin(topic, "aborted").EndTransaction(h.ctx, kgo.TryAbort))
	require.NoError(t, h.begin(topic, "a").EndTransaction(h.ctx, kgo.TryCommit))
	require.NoError(t, h.open(suite.Map{"group": "g"}))
	require.Equal(t, []string{"a"}, h.read(1))
	admin := h.admin()
	require.Eventually(t, func() bool {
		offsets, _ := admin.FetchOffsets(h.ctx, "g")
		return offsets[topic][0].At == 4
	}, time.Minute, 20*time.Millisecond)
}

func TestMovingPartitionsLoseAndRepeatNothing(t *testing.T) {
	h := newHost(t)
	require.NoError(t, h.open(nil))
	var want, got []string
	for i := range 4 {
		n := strconv.Itoa(i)
		want = append(want, n+"a", n+"b", n+"c")
		h.produce(0, want[3*i:]...)
		require.NoError(t, h.MoveTopicPartition(topic, 0, int32(i%3)))
		got = append(got, h.read(1)...)
	}
	require.Equal(t, want, append(got, h.read(len(want)-len(got))...))
}

func TestDeletedRecordsStopTheSourceUnlessItMaySkip(t *testing.T) {
	h := newHost(t)
	h.committed.Offsets = []*plugin.Offset{{Partition: "orders/0", Position: 1}}
	require.ErrorContains(t, h.open(nil), "ends at offset 0")
	h.produce(0, "a", "b", "c", "d")
	require.NoError(t, h.DeleteRecords(topic, 0, 3))
	require.ErrorContains(t, h.open(nil), "deleted the unread offsets 1 to 2")
	require.NoError(t, h.open(suite.Map{"on_gap": "skip"}))
	require.Equal(t, []string{"d"}, h.read(1))
}

func TestRecordsDeletedBeforeTheFirstFetchAreNotSkipped(t *testing.T) {
	h := newHost(t)
	h.produce(0, "a", "b")
	s, err := newSource(&plugin.OpenSourceRequest{Instance: instance(t, h.sourceConfig(), 1)})
	require.NoError(t, err)
	defer s.client.Close()
	l, err := fetchLayout(h.ctx, s.client, s.cfg.Topics)
	require.NoError(t, err)
	require.NoError(t, h.DeleteRecords(topic, 0, 1))
	require.NoError(t, s.assign(l))
	require.ErrorContains(t, s.poll(h.ctx, time.Minute), "OFFSET_OUT_OF_RANGE")
}

func TestRecreatedTopicStopsTheSource(t *testing.T) {
	h := newHost(t)
	require.NoError(t, h.open(nil))
	h.read(0)
	require.NoError(t, h.DeleteTopic(topic))
	require.NoError(t, h.CreateTopic(topic, 3, nil))
	require.ErrorContains(t, h.open(nil), "was created again")
}

func TestEventHasTheCoordinatesKeyAndHeadersOfItsRecord(t *testing.T) {
	got, err := (&sourceConfig{Headers: true}).eventOf(&kgo.Record{
		Topic: topic, Partition: 2, Offset: 17, Key: []byte{0, 0xff}, Timestamp: time.Unix(1, 0),
		Headers: []kgo.RecordHeader{{Key: "ce_type", Value: []byte("paid")}, {Key: "ce_id", Value: []byte{0xff}}},
	}, "kafka://c").AppendJSON(nil)
	require.NoError(t, err)
	require.JSONEq(t, `{"specversion":"1.0","id":"orders/2/17","source":"kafka://c","type":"paid","time":"1970-01-01T00:00:01Z",
		"partitionkey":"base64:AP8=","kafkaheaders":"ce_id=%FF&ce_type=paid"}`, string(got))
}

func TestOffsetsWithoutACheckpointResumeUnderTheSameIDs(t *testing.T) {
	h := newHost(t)
	h.produce(0, "a", "b", "c")
	ids := func(n int) (all []string) {
		for len(all) < n {
			b, err := h.source.Read(h.ctx, &plugin.ReadRequest{MaxRecords: 10, MaxBytes: 1 << 20, MaxWaitMs: 20})
			require.NoError(t, err)
			require.NoError(t, h.ctx.Err())
			for _, r := range b.Records {
				all = append(all, r.Event.Source+" "+r.Event.Id)
			}
		}
		return all
	}
	require.NoError(t, h.open(nil))
	before := ids(3)
	h.committed.Offsets = []*plugin.Offset{{Partition: "orders/0", Position: 1}}
	require.NoError(t, h.open(suite.Map{"start": "latest"}))
	require.Equal(t, before[1:], ids(2))
}

// It is not parallel, because it sets the memory limit of the process.
func TestSec23ABatchThatWouldFillTheMemoryIsNamed(t *testing.T) {
	h := &host{brokers: startBrokers(t)}
	defer h.close()
	producer := h.client(kgo.ProducerBatchCompression(kgo.ZstdCompression()), kgo.ProducerBatchMaxBytes(16<<20), kgo.RecordPartitioner(kgo.ManualPartitioner()))
	require.NoError(t, producer.ProduceSync(h.ctx, &kgo.Record{Value: make([]byte, 9<<20)}).FirstErr())
	defer debug.SetMemoryLimit(debug.SetMemoryLimit(24 << 20))
	require.NoError(t, h.open(nil))
	for {
		b, err := h.source.Read(h.ctx, &plugin.ReadRequest{MaxRecords: 1, MaxBytes: 1 << 20, MaxWaitMs: 100})
		if err != nil {
			require.ErrorContains(t, err, "orders/0: the batch at offset 0 decompresses to more than 8 MiB")
			return
		}
		require.Zero(t, len(b.Records))
		require.NoError(t, h.ctx.Err())
	}
}
