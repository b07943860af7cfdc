package kafka

import (
	"cmp"
	"fmt"
	"os"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kgo"

	"penstock/connect/internal/kafkatest"
	"penstock/connect/internal/suite"
	"penstock/connect/internal/systems"
	"penstock/plugin"
	"penstock/plugin/pluginv1"
)

func TestDeletedRecordsOfANewPartitionAreAGap(t *testing.T) {
	h := newHost(startBrokers(t))
	h.read(0)
	h.close()
	p := h.AddPartition()
	h.Produce(p, "a", "b", "c")
	h.DeleteBefore(p, 2)
	h.gap("deleted the unread offsets 0 to 1")
	h.committed.SkipGap = true
	require.Equal(t, []string{"c"}, h.read(1))

	h.close()
	h.Produce(p, "d", "e")
	h.DeleteBefore(p, 4)
	h.gap("deleted the unread offsets 3 to 3")
	h.config = suite.Map{"on_gap": "skip"}
	require.Equal(t, []string{"e"}, h.read(1))
}

// An operator who lets a new source start over need not know where each partition begins.
func TestASkipOverDeletedRecordsKeepsTheHistoryOfTheStartOffsets(t *testing.T) {
	h := newHost(startBrokers(t))
	h.Produce(0, "deleted", "kept")
	h.DeleteBefore(0, 1)
	h.committed.Offsets = []*plugin.Offset{{Partition: h.Name + "/0@2"}}
	h.gap("deleted the unread offsets 0 to 0")

	h.committed.SkipGap = true
	require.Equal(t, []string{"kept"}, h.read(1))
	require.Equal(t, h.Name+"/0@2/1", h.log[0].Event.Id)
}

func TestOneSkipPassesTheGapsOfAllPartitions(t *testing.T) {
	parallel(t)
	h := newHost(topicIn(t, kafkatest.Shared(t), maxVerifyPartitions+2))
	h.read(0)
	h.close()
	for _, p := range []int32{0, maxVerifyPartitions + 1} {
		h.Produce(p, "lost", "kept")
		h.DeleteBefore(p, 1)
	}
	h.gap("deleted the unread")
	h.committed.SkipGap = true
	require.Equal(t, []string{"kept", "kept"}, h.read(2))
}

func TestAGapNamesTheDeletedRecordsOfAllPartitions(t *testing.T) {
	parallel(t)
	h := newHost(topicIn(t, kafkatest.Shared(t), maxVerifyPartitions+2))
	h.read(0)
	h.close()

	h.Produce(0, "lost", "kept")
	h.DeleteBefore(0, 1)
	h.Produce(maxVerifyPartitions+1, "lost", "lost", "lost", "kept")
	h.DeleteBefore(maxVerifyPartitions+1, 3)

	h.gap(fmt.Sprintf("offsets 0 to 0 of %[1]s/0, 0 to 2 of %[1]s/17", h.Name))
}

func TestRetentionThatPassesARunningSourceIsAGap(t *testing.T) {
	h := newHost(startBrokers(t))
	h.Produce(0, "a")
	h.read(1)
	// The node does not read, and the client fetches ahead only once.
	for range 5 {
		h.Produce(0, string(noise(900_000)))
	}
	h.Set("retention.ms", "1")
	suite.Eventually(t, "retention", func() error {
		starts, err := h.Admin.ListStartOffsets(h.ctx, h.Name)
		if start := starts[h.Name][0].Offset; start < 6 {
			err = fmt.Errorf("the partition starts at %d", start)
		}
		return err
	})
	running, err := h.source, h.step()
	for ; err == nil; err = h.step() {
		require.Same(t, running, h.source)
	}
	require.True(t, plugin.IsGap(err), err)
	require.ErrorContains(t, err, fmt.Sprintf("deleted the unread offsets %d to 5", len(h.log)))
}

func TestARecreatedTopicIsAGap(t *testing.T) {
	h := newHost(startBrokers(t))
	h.config = suite.Map{"on_gap": "skip"}
	h.Produce(0, "a", "b")
	h.read(2)
	h.Recreate()
	h.Produce(0, "c")
	h.gap("was created again")
	h.committed.SkipGap = true
	require.Equal(t, []string{"c"}, h.read(1))
	h.close()
	h.Produce(0, "d")
	require.Equal(t, []string{"d"}, h.read(1))
}

// newSourceExample matches the start_offsets with which the manual replaces the source "shop".
var newSourceExample = regexp.MustCompile(`name: shop-2\s+start_offsets: (.*)`)

// successor returns a new source in the same channel, whose partitions have the names that the manual gives them.
// A partition without a position starts at 0.
func (h *host) successor(t *testing.T, positions map[int32]uint64) *host {
	const page = "docs/reference/connectors.md"
	text, err := os.ReadFile("../../" + page)
	require.NoError(t, err)
	example := newSourceExample.FindSubmatch(text)
	require.NotNil(t, example, "%s has no example of a new source", page)

	next := newHost(&brokers{h.Topic, t, h.ctx})
	next.log = slices.Clone(h.log) // step fails at an id that the channel already has
	for _, name := range regexp.MustCompile(`orders/[^:]+`).FindAllString(string(example[1]), -1) {
		name = strings.Replace(name, "orders", h.Name, 1)
		p, _, ok := parseName(name)
		require.True(t, ok, name)
		next.committed.Offsets = append(next.committed.Offsets, &plugin.Offset{Partition: name, Position: positions[p.number]})
	}

	require.Len(t, next.committed.Offsets, int(h.Partitions), "the example must list every partition")
	return next
}

// The snapshot and the restart repeat the leader epoch too, so only the last record tells the histories apart.
func TestARestoredBrokerThatHasGrownPastTheOffsetIsAGap(t *testing.T) {
	parallel(t)
	b := topicIn(t, kafkatest.Start(t, kafkatest.Options{}), 2)
	broker, snapshot := b.Brokers[0], t.TempDir()
	restart := func(meanwhile func() error) {
		broker.Stop()
		require.NoError(t, meanwhile())
		broker.Start(t)
		b.AwaitLeaders()
	}
	b.Produce(0, "a")
	restart(func() error { return os.CopyFS(snapshot, os.DirFS(broker.DataDir())) })
	b.Produce(0, "lost")
	paused, upgraded := newHost(b), newHost(b)
	paused.read(2)
	paused.close()
	upgraded.committed.Offsets = slices.Clone(paused.committed.Offsets)
	upgraded.committed.Checkpoint = suite.JSON(t, suite.Map{"topics": suite.Map{b.Name: paused.log[0].Event.Source}})
	upgraded.read(0) // and stays open

	restart(func() error {
		return cmp.Or(os.RemoveAll(broker.DataDir()), os.CopyFS(broker.DataDir(), os.DirFS(snapshot)))
	})
	paused.gap("it ends at offset 1")
	b.Produce(0, "b", "c")
	paused.gap("offset 1 is another record now")
	upgraded.gap("offset 1 is another record now")

	// These share the restore, because it takes most of the test's time. Only partition 0 has diverged, at offset 1.
	t.Run("a new source at the fork reuses no id", func(t *testing.T) {
		h := paused.successor(t, map[int32]uint64{0: 1})
		require.Equal(t, []string{"b", "c"}, h.read(2))
	})
	t.Run("a new source that starts over reuses no id", func(t *testing.T) {
		h := paused.successor(t, nil)
		require.Equal(t, []string{"a", "b", "c"}, h.read(3))
	})

	paused.committed.SkipGap = true
	require.Equal(t, []string{"a", "b", "c"}, paused.read(3))
	require.Equal(t, b.Name+"/0@1/1", paused.log[3].Event.Id)
	require.NoError(t, paused.open())
}

func TestAnUncleanElectionIsAGap(t *testing.T) {
	if parallel(t); !systems.Full() {
		systems.RunsWith(t, "soak, because it needs three brokers")
	}
	h := newHost(topicIn(t, kafkatest.Start(t, kafkatest.Options{Brokers: 3}), 1, "unclean.leader.election.enable=true"))
	h.Move(0, 1, 2)
	h.Produce(0, "a")
	h.Brokers[2].Stop()
	h.Await(0, func(d kadm.PartitionDetail) bool { return len(d.ISR) == 1 })
	h.Produce(0, "lost")
	h.read(2)
	h.close()
	h.Brokers[1].Stop()
	h.Brokers[2].Start(t)
	h.Await(0, func(d kadm.PartitionDetail) bool { return d.Leader == 2 })
	h.Produce(0, "b", "c")
	h.gap("offset 1 is another record now")

	s, err := newSource(&h.committed)
	require.NoError(t, err)
	defer s.client.Close()
	require.NoError(t, s.rewind(h.ctx))
	evidence, err := s.findDivergence(h.ctx, s.unverified[0], nil) // as if compaction had removed the record
	require.NoError(t, err)
	require.Contains(t, evidence, "no longer reaches offset 1")
}

func TestMovedAndLeaderlessPartitionsLoseAndDuplicateNothing(t *testing.T) {
	parallel(t)
	h := newHost(topicIn(t, kafkatest.Start(t, kafkatest.Options{Brokers: 2}), 2))
	h.Produce(1, "a", "b", "c")
	got := h.read(1)
	h.Move(1, 1)
	h.Produce(1, "d")
	require.Equal(t, []string{"a", "b", "c", "d"}, append(got, h.read(4-len(got))...))

	running := h.source
	h.Brokers[1].Stop()
	h.Await(1, func(d kadm.PartitionDetail) bool { return d.Leader < 0 })
	h.Produce(0, "e")
	require.Equal(t, []string{"e"}, h.read(1))
	require.Same(t, running, h.source, "no Read has failed")
	require.Contains(t, suite.Problems(t, Source{}, h.sourceConfig()), "LEADER_NOT_AVAILABLE")
	h.close()
	h.Produce(0, "f")
	require.Equal(t, []string{"f"}, h.read(1))
	fresh, latest := newHost(h.brokers), newHost(h.brokers)
	require.Equal(t, []string{"e", "f"}, fresh.read(2))
	fresh.close()
	latest.config = suite.Map{"start": "latest"}
	require.ErrorContains(t, latest.open(), "LEADER_NOT_AVAILABLE")

	h.Brokers[1].Start(t)
	h.Produce(1, "g")
	require.Equal(t, []string{"g"}, h.read(1))
	h.DeleteBefore(1, 4)
	require.Equal(t, []string{"g"}, fresh.read(1), "the partition is not new, so its later start is no gap")
}

func TestCheckpointKeepsItsFormatAndItsLimit(t *testing.T) {
	const stored = `{"topics":{"t":"kafka://c/t/1"},"last":"AAQiBg4="}`
	cursors := cursorsOf([]*plugin.Offset{{Partition: "t/2@1", Position: 17}, {Partition: "t/2", Position: 99}})
	k, err := decodeCheckpoint([]byte(stored), cursors)
	require.NoError(t, err)
	require.Equal(t, &identity{epoch: 3, sum: 7}, cursors[partition{"t", 2}].last)
	encoded, _ := k.encode(cursors)
	require.Equal(t, stored, string(encoded))

	for n := range int32(16384) {
		topic := fmt.Sprintf("%s%02d", strings.Repeat("t", 247), n%maxTopics)
		k.URIs[topic] = "kafka://" + strings.Repeat("c", 56) + topic
		cursors[partition{topic, n}] = &cursor{next: 1 << 40, last: &identity{1000, 1 << 31}}
	}
	encoded, complete := k.encode(cursors)
	require.False(t, complete)
	require.LessOrEqual(t, len(encoded), pluginv1.MaxCheckpointBytes)
}

func TestLatestIsCommittedEvenIfAPartitionCannotBeVerifiedYet(t *testing.T) {
	s := &source{cfg: sourceConfig{Start: "latest"}, cursors: map[partition]*cursor{}, moved: map[*cursor]bool{}}
	s.checkpoint.URIs = map[string]string{}
	p := partition{"t", 0}
	require.NoError(t, s.adopt(&layout{uris: map[string]string{"t": "kafka://c/t/1"}, partitions: map[partition]bounds{p: {end: 7}}}))
	s.unverified = nil // as after a lost leader
	s.monitor = &monitor{}
	s.fetched = []*kgo.Record{{}} // so that Read does not poll
	b, err := s.Read(t.Context(), &plugin.ReadRequest{})
	require.NoError(t, err)
	require.Len(t, b.Offsets, 1)
	require.EqualValues(t, 7, b.Offsets[0].Position)
}

func TestMarkersAndTheDeletionOfReadRecordsAreNoGap(t *testing.T) {
	h := newHost(startBrokers(t))
	reach := func(next uint64) {
		for !slices.ContainsFunc(h.committed.Offsets, func(o *plugin.Offset) bool { return o.Position == next }) {
			h.read(0)
		}
		require.NoError(t, h.open())
	}
	require.NoError(t, h.begin(h.Name, "aborted").EndTransaction(h.ctx, kgo.TryAbort))
	reach(2)
	require.NoError(t, h.begin(h.Name, "committed").EndTransaction(h.ctx, kgo.TryCommit))
	reach(4)
	h.DeleteBefore(0, 4)
	require.NoError(t, h.open())
	h.Produce(0, "a")
	require.Equal(t, []string{"a"}, h.read(1))
	require.Len(t, h.log, 2)
}
