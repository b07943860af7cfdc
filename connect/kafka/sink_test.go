package kafka

import (
	"context"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kgo"

	"penstock/plugin"
)

func (b *brokers) sink(epoch uint64) plugin.Sink {
	s, err := Sink{}.Open(b.ctx, instance(b.t, b.sinkConfig(), epoch))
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
	t.Parallel()
	b := startBrokers(t)
	old := b.sink(1)
	require.Equal(t, "DD", b.deliver(old, batchOf(1, 5000)))
	b.Compact()
	require.Equal(t, "ADA", b.deliver(b.sink(2), batchOf(1, 2, 5000)))
	_, err := old.Deliver(b.ctx, batchOf(2))
	require.ErrorContains(t, err, "PRODUCER")
	_, err = old.Deliver(b.ctx, batchOf(2))
	require.ErrorContains(t, err, "newer owner")
	require.Equal(t, []string{"1", "5000", "2"}, b.committed())
}

func TestOpenTransactionOfAnotherEmitterHidesNoMarks(t *testing.T) {
	t.Parallel()
	b := startBrokers(t)
	old, next := b.sink(1), b.sink(2)
	b.deliver(old, batchOf(1))
	other := b.begin("penstock-marks", "other")
	b.deliver(old, batchOf(2))
	ctx, cancel := context.WithTimeout(b.ctx, 500*time.Millisecond)
	defer cancel()
	_, err := next.Deliver(ctx, batchOf(2))
	require.Error(t, err)
	require.NoError(t, other.EndTransaction(b.ctx, kgo.TryAbort))
	require.Equal(t, "A", b.deliver(next, batchOf(2)))
}

func TestRefusedEventFailsAloneAndTheOthersKeepTheirOrder(t *testing.T) {
	t.Parallel()
	b, batch := startBrokers(t), batchOf(1, 2, 3, 4, 5)
	batch.Deliveries[1].Event.Data = make([]byte, 2<<20)
	batch.Deliveries[3].Event.Type = strings.Repeat("t", 2<<20) // only the client finds this one
	require.Equal(t, "DFDFD", b.deliver(b.sink(1), batch))
	require.Equal(t, []string{"1", "3", "5"}, b.committed())
}

func TestRefusedEventHoldsBackTheLaterOnesIfTheChannelParks(t *testing.T) {
	t.Parallel()
	b, batch := startBrokers(t), batchOf(1, 2, 3, 4)
	batch.Parks, batch.Deliveries[1].Event.Data = true, make([]byte, 2<<20)
	require.Equal(t, "DFFF", b.deliver(b.sink(1), batch))
	require.Equal(t, []string{"1"}, b.committed())
}

func TestReplayJobWritesDeliveredEventsOnceMore(t *testing.T) {
	t.Parallel()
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
