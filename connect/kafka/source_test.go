package kafka

import (
	"runtime/debug"
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kgo"

	"penstock/connect/internal/kafkatest"
	"penstock/connect/internal/suite"
	"penstock/connect/internal/systems"
	"penstock/plugin"
)

// host plays the node: it keeps the checkpoint, the offsets and the records of one source.
type host struct {
	*brokers
	config    suite.Map
	source    plugin.Source
	committed plugin.OpenSourceRequest
	log       []*plugin.Record
}

func newHost(b *brokers) *host {
	h := &host{brokers: b}
	b.t.Cleanup(h.close)
	return h
}

func (h *host) close() {
	if h.source != nil {
		h.source.Close()
	}
	h.source = nil
}

func (h *host) open() (err error) {
	h.close()
	h.committed.Instance = instance(h.t, h.sourceConfig().With(h.config), 1)
	h.source, err = Source{}.Open(h.ctx, &h.committed)
	return err
}

// step opens the source if necessary, and commits one batch.
func (h *host) step() error {
	require.NoError(h.t, h.ctx.Err())
	if h.source == nil {
		if err := h.open(); err != nil {
			return err
		}
	}
	b, err := h.source.Read(h.ctx, &plugin.ReadRequest{MaxRecords: 2, MaxBytes: 1 << 20, MaxWaitMs: 20})
	if err != nil {
		h.close()
		return err
	}
	for _, r := range b.Records {
		require.False(h.t, slices.ContainsFunc(h.log, func(old *plugin.Record) bool {
			return old.Event.Id == r.Event.Id && old.Event.Source == r.Event.Source
		}), "the id %s comes twice", r.Event.Id)
		h.log = append(h.log, r)
	}
	for _, o := range b.Offsets {
		i := slices.IndexFunc(h.committed.Offsets, func(old *plugin.Offset) bool { return old.Partition == o.Partition })
		if i < 0 {
			h.committed.Offsets = append(h.committed.Offsets, o)
			continue
		}
		require.GreaterOrEqual(h.t, o.Position, h.committed.Offsets[i].Position, "an offset decreases")
		h.committed.Offsets[i] = o
	}
	if b.Checkpoint != nil {
		h.committed.Checkpoint, h.committed.SkipGap = b.Checkpoint, false
	}
	return h.source.Ack(h.ctx, &plugin.AckRequest{Offsets: b.Offsets})
}

// read commits at least one batch, and continues until it has n values.
func (h *host) read(n int) (values []string) {
	h.t.Helper()
	before := len(h.log)
	for first := true; first || len(h.log) < before+n; first = false {
		if err := h.step(); err != nil {
			require.False(h.t, plugin.IsGap(err), err)
			h.t.Log("opening again after:", err)
		}
	}
	for _, r := range h.log[before:] {
		values = append(values, string(r.Event.Data))
	}
	return values
}

// gap requires that the source reports a gap before any record, and again after a restart.
func (h *host) gap(want string) {
	h.t.Helper()
	for before, reports := len(h.log), 0; reports < 2; {
		err := h.step()
		require.Len(h.t, h.log, before, "the source has passed the gap")
		if plugin.IsGap(err) {
			require.ErrorContains(h.t, err, want)
			reports++
		}
	}
}

func TestLatestAppliesNeitherAfterARestartNorToNewPartitions(t *testing.T) {
	h := newHost(startBrokers(t))
	h.config = suite.Map{"start": "latest"}
	h.Produce(0, "old")
	require.Empty(t, h.read(0))
	h.close()
	h.Produce(1, "a")
	require.Equal(t, []string{"a"}, h.read(1))
	h.Produce(h.AddPartition(), "b")
	require.Equal(t, []string{"b"}, h.read(1))
}

func TestSourceSkipsAbortedRecordsAndTellsTheGroupItsOffsets(t *testing.T) {
	h := newHost(startBrokers(t))
	h.config = suite.Map{"group": h.Name}
	require.NoError(t, h.begin(h.Name, "aborted").EndTransaction(h.ctx, kgo.TryAbort))
	require.NoError(t, h.begin(h.Name, "a").EndTransaction(h.ctx, kgo.TryCommit))
	require.Equal(t, []string{"a"}, h.read(1))
	for at := int64(0); at != 4; time.Sleep(20 * time.Millisecond) {
		require.Empty(t, h.read(0))
		offsets, _ := h.Admin.FetchOffsets(h.ctx, h.Name)
		at = offsets[h.Name][0].At
	}
	require.NoError(t, h.open(), "the last record is the marker of a transaction")
}

func TestOffsetsWithoutACheckpointResumeUnderTheSameIDs(t *testing.T) {
	first := newHost(startBrokers(t))
	first.Produce(0, "a", "b", "c")
	first.read(3)
	second := newHost(first.brokers)
	second.config, second.committed.Offsets = suite.Map{"start": "latest"}, []*plugin.Offset{{Partition: first.Name + "/0", Position: 1}}
	require.Equal(t, []string{"b", "c"}, second.read(2))
	require.Equal(t, first.log[1].Event.Source+first.log[1].Event.Id, second.log[0].Event.Source+second.log[0].Event.Id)
}

// It is not parallel, because it sets the memory limit of the process.
func TestABatchThatWouldFillTheMemoryIsPoison(t *testing.T) {
	systems.Only(t)
	h := newHost(topicIn(t, kafkatest.Shared(t), 1))
	producer := h.Client(kgo.ProducerBatchCompression(kgo.ZstdCompression()), kgo.ProducerBatchMaxBytes(64<<20))
	h.Produce(0, "before")
	require.NoError(t, producer.ProduceSync(h.ctx, &kgo.Record{Value: make([]byte, 33<<20)}).FirstErr())
	restore := debug.SetMemoryLimit(96 << 20)
	defer debug.SetMemoryLimit(restore)
	h.read(2)
	require.Contains(t, h.log[1].Poison, "offsets 1 to 1 decompresses to more than 32 MiB")
	require.NotEmpty(t, h.log[1].Event.Data)
	require.NoError(t, h.open())
	require.NoError(t, producer.ProduceSync(h.ctx, &kgo.Record{Value: make([]byte, 33<<20)}).FirstErr())
	h.read(1)
	h.Produce(0, "after")
	require.Equal(t, []string{"after"}, h.read(1))
}
