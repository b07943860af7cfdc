package kafka

import (
	"sync/atomic"
	"testing"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kfake"
	"github.com/twmb/franz-go/pkg/kmsg"

	"penstock/connect/internal/suite"
	"penstock/connect/internal/systems"
)

// loseLeader makes the brokers answer as Kafka does when all replicas of a partition are down.
func (b *brokers) loseLeader(number int32) (elect func()) {
	meta, err := kmsg.NewPtrMetadataRequest().RequestWith(b.ctx, b.client())
	require.NoError(b.t, err)
	for i := range meta.Topics[0].Partitions {
		if p := &meta.Topics[0].Partitions[i]; p.Partition == number {
			p.Leader, p.ErrorCode = -1, kerr.LeaderNotAvailable.Code
		}
	}
	var elected atomic.Bool
	b.ControlKey(kmsg.Metadata.Int16(), func(kmsg.Request) (kmsg.Response, error, bool) {
		b.KeepControl()
		return new(*meta), nil, !elected.Load()
	})
	fault := b.Fault(kfake.Fault{
		Keys: []kmsg.Key{kmsg.Fetch, kmsg.ListOffsets}, Partitions: []int32{number}, Err: kerr.NotLeaderForPartition, Count: -1,
	})
	return func() { elected.Store(true); fault.Remove() }
}

func TestPartitionWithoutALeaderDelaysOnlyItsOwnRecords(t *testing.T) {
	systems.Only(t)
	h := newHost(t)
	h.produce(1, "a")
	require.NoError(t, h.open(nil))
	require.Equal(t, []string{"a"}, h.read(1))
	running, elect := h.source, h.loseLeader(1)
	require.Contains(t, suite.Problems(t, Source{}, h.sourceConfig()), "LEADER_NOT_AVAILABLE")
	h.produce(0, "b")
	require.Equal(t, []string{"b"}, h.read(1))
	require.Same(t, running, h.source, "no Read has failed")

	h.produce(0, "c")
	require.NoError(t, h.open(nil))
	require.Equal(t, []string{"c"}, h.read(1))
	elect()
	h.produce(1, "d")
	require.Equal(t, []string{"d"}, h.read(1))
}

func TestFirstStartAtLatestNeedsEveryPartition(t *testing.T) {
	systems.Only(t)
	h := newHost(t)
	h.loseLeader(1)
	require.ErrorContains(t, h.open(suite.Map{"start": "latest"}), "LEADER_NOT_AVAILABLE")
}
