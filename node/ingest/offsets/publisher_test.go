package offsets

import (
	"context"
	"errors"
	"log/slog"
	"strconv"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/stretchr/testify/require"

	"penstock/cluster"
	"penstock/event"
	"penstock/fsm"
)

// memoryTable implements Table. Package dynamo tests the real fence.
type memoryTable struct {
	mu           sync.Mutex
	items        map[Key]Item
	puts         int
	limit        int // if set, writes fail once puts has reached it
	loseResponse bool
}

func (m *memoryTable) Put(_ context.Context, item Item) (Item, error) {
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.limit > 0 && m.puts >= m.limit {
		return Item{}, errors.New("throttled")
	}
	m.puts++
	if old := m.items[item.Key]; old.Writer.Generation < item.Writer.Generation || (old.Writer == item.Writer && old.Index < item.Index) {
		m.items[item.Key] = item
	}
	if m.loseResponse {
		return Item{}, errors.New("timeout")
	}
	return m.items[item.Key], nil
}

func (m *memoryTable) Owner(context.Context) (Item, error) { return m.items[Through], nil }

func (m *memoryTable) Scan(_ context.Context, visit func(Item)) error {
	for _, item := range m.items {
		visit(item)
	}
	return nil
}

func keyOf(partition string) Key { return Key{"orders", "in", partition} }

func (m *memoryTable) positions() map[string]uint64 {
	all := map[string]uint64{}
	for key, item := range m.items {
		if key != Through && !item.Removed {
			all[key.Partition] = item.Offset.Position
		}
	}
	return all
}

type at = map[string]uint64

// leader implements Machine and Cluster for a node with at most the channel "orders".
type leader struct {
	handler func(context.Context, string, []byte) ([]byte, error)
	*Publisher
	status   cluster.Status
	follows  bool
	view     fsm.OffsetsView
	unlearnt uint64 // committed entries that this node has not applied
}

func lead(table *memoryTable, clusterID string) *leader {
	l := &leader{status: cluster.Status{ClusterID: clusterID}}
	l.Publisher = New(Deps{Table: table, Machine: l, Cluster: l, Metrics: prometheus.NewRegistry(), Logger: slog.New(slog.DiscardHandler)})
	return l
}

func (l *leader) Applied() (uint64, uint64)                 { return l.view.Index, 1 }
func (l *leader) Stamp() int64                              { return 0 }
func (l *leader) OffsetsView(string) fsm.OffsetsView        { return l.view }
func (l *leader) IsLeader() bool                            { return !l.follows }
func (l *leader) Status() cluster.Status                    { return l.status }
func (l *leader) ReadIndex(context.Context) (uint64, error) { return l.view.Index + l.unlearnt, nil }

func (l *leader) Handle(_ string, serve func(context.Context, string, []byte) ([]byte, error)) {
	l.handler = serve
}

func (l *leader) Call(ctx context.Context, _, _ string, body []byte) ([]byte, error) {
	return l.handler(ctx, "", body)
}

func (l *leader) OffsetsVersions() map[string]fsm.OffsetsVersion {
	if l.view.Offsets == nil {
		return nil
	}
	return map[string]fsm.OffsetsVersion{"orders": l.view.Version}
}

// apply replaces all offsets. nil deletes the channel.
func (l *leader) apply(index uint64, positions at) *leader {
	l.view = fsm.OffsetsView{Index: index}
	for partition, position := range positions {
		l.view.Version = fsm.OffsetsVersion{ChannelIndex: 1, Edits: index}
		l.view.Offsets = append(l.view.Offsets, fsm.SourceOffset{Source: "in", Partition: partition, Offset: event.SourceOffset{Position: position}})
	}
	return l
}

func (l *leader) run(rounds time.Duration) *leader {
	ctx, cancel := context.WithTimeout(context.Background(), rounds*interval+interval/2)
	defer cancel()
	l.Run(ctx)
	return l
}

// published runs test after the leader of cluster "a" has written two offsets at index 10.
func published(t *testing.T, test func(*testing.T, *memoryTable, *leader)) {
	synctest.Test(t, func(t *testing.T) {
		table := &memoryTable{items: map[Key]Item{}}
		l := lead(table, "a").apply(10, at{"p": 1, "q": 1}).run(2)
		require.Equal(t, at{"p": 1, "q": 1}, table.positions())
		test(t, table, l)
	})
}

func TestOnlyTheLeaderWritesAndOnlyChanges(t *testing.T) {
	published(t, func(t *testing.T, table *memoryTable, l *leader) {
		table.puts = 0
		l.run(600).apply(11, at{"p": 2, "q": 1}).follows = true
		l.run(5)
		require.Zero(t, table.puts)
		lead(table, "a").apply(11, at{"p": 2, "q": 1}).run(5)
		require.Equal(t, 2, table.puts, "one offset and the progress item")
		require.EqualValues(t, 11, table.items[Through].Index)
	})
}

func TestAReelectedLeaderRemovesOffsetsThatItNeverSaw(t *testing.T) {
	published(t, func(t *testing.T, table *memoryTable, l *leader) {
		lead(table, "a").apply(11, at{"r": 1}).run(1)
		l.status.Term += 2
		l.apply(12, nil).run(2)
		require.Empty(t, table.positions())
		require.Empty(t, l.mirror.channels)
	})
}

func TestADeposedLeaderChangesNothingAndRaisesNoAlarm(t *testing.T) {
	published(t, func(t *testing.T, table *memoryTable, l *leader) {
		lead(table, "a").apply(12, at{"p": 3}).run(1)
		l.unlearnt = 1
		l.apply(11, at{"p": 2, "q": 2}).run(5)
		require.Equal(t, at{"p": 3}, table.positions())
		require.NotErrorIs(t, l.failure, errConflict)
		require.ErrorContains(t, l.failure, "a newer leader")
	})
}

func TestAWriteWithALostResponseIsUndoneWhenItsOffsetGoes(t *testing.T) {
	published(t, func(t *testing.T, table *memoryTable, l *leader) {
		table.loseResponse = true
		l.apply(11, at{"p": 1, "q": 1, "r": 9}).run(1)
		table.loseResponse = false
		l.apply(12, at{"p": 1, "q": 1}).run(1)
		require.Equal(t, at{"p": 1, "q": 1}, table.positions())
	})
}

func TestAThrottledTableCatchesUpAndClaimsNoProgressBefore(t *testing.T) {
	published(t, func(t *testing.T, table *memoryTable, l *leader) {
		many := at{}
		for i := range 95 {
			many[strconv.Itoa(i)] = 1
		}

		// The table accepts no writes for 600 rounds, and then ten in each round.
		table.limit = table.puts
		l.apply(11, many).run(600)

		for range 10 {
			require.Greater(t, l.metrics.lag(), 599.0)
			require.EqualValues(t, 10, table.items[Through].Index)
			table.limit += 10
			l.run(1)
		}

		require.Equal(t, many, table.positions())
		require.Zero(t, l.metrics.lag())
	})
}

func TestARescanRepairsADeletedItem(t *testing.T) {
	published(t, func(t *testing.T, table *memoryTable, l *leader) {
		delete(table.items, keyOf("p"))
		l.run(rescanAfter / interval)
		require.Equal(t, at{"p": 1, "q": 1}, table.positions())
	})
}

func TestAnotherHistoryIsOverwrittenOnlyByATakeOver(t *testing.T) {
	for want, c := range map[string]struct {
		clusterID string
		index     uint64
	}{"another cluster": {"b", 20}, "ahead of the log": {"a", 9}, "another value": {"a", 10}} {
		published(t, func(t *testing.T, table *memoryTable, old *leader) {
			l := lead(table, c.clusterID).apply(c.index, at{"p": 5, "q": 1}).run(1).apply(30, at{"p": 6}).run(5)
			require.Contains(t, l.serve(t.Context(), Request{All: true}).result.Rejection, want)
			require.Equal(t, at{"p": 1, "q": 1}, table.positions())

			require.Equal(t, Result{Generation: 2, Through: 30}, l.serve(t.Context(), Request{TakeOver: true}).result)
			require.ErrorIs(t, old.apply(99, at{"p": 9, "q": 9}).run(1).failure, errConflict)
			require.Equal(t, at{"p": 6}, table.positions())
		})
	}
}

func TestAFormerClusterAddsNoOffsets(t *testing.T) {
	published(t, func(t *testing.T, table *memoryTable, old *leader) {
		lead(table, "b").apply(1, at{"p": 1, "q": 1}).serve(t.Context(), Request{TakeOver: true})
		require.ErrorIs(t, old.apply(11, at{"p": 1, "q": 1, "new": 9}).run(1).failure, errConflict)
		require.Equal(t, at{"p": 1, "q": 1}, table.positions())
	})
}

func TestPublishRemovesALateWriteOfAFormerCluster(t *testing.T) {
	published(t, func(t *testing.T, table *memoryTable, _ *leader) {
		l := lead(table, "b").apply(1, at{"p": 1})
		l.serve(t.Context(), Request{TakeOver: true})
		table.items[keyOf("late")] = Item{Key: keyOf("late"), Writer: Writer{1, "a"}, Index: 11}
		require.NoError(t, l.serve(t.Context(), Request{}).err)
		require.Equal(t, at{"p": 1}, table.positions())
	})
}

func TestATakeOverKeepsOffsetsUntilTheirChannelExists(t *testing.T) {
	published(t, func(t *testing.T, table *memoryTable, _ *leader) {
		l := lead(table, "b").apply(1, nil)
		require.EqualValues(t, 2, l.serve(t.Context(), Request{TakeOver: true}).result.Generation)
		require.Equal(t, at{"p": 1, "q": 1}, table.positions())
		l.apply(2, at{"p": 1}).run(1)
		require.Equal(t, at{"p": 1}, table.positions())
		require.Equal(t, Writer{2, "b"}, table.items[keyOf("p")].Writer)
	})
}

func TestEveryPartOfAnOffsetIsPublishedAndCompared(t *testing.T) {
	for _, offset := range []event.SourceOffset{{Position: 1, Record: 1}, {Position: 1, Closed: true}} {
		published(t, func(t *testing.T, table *memoryTable, l *leader) {
			l.apply(11, at{"p": 1}).view.Offsets[0].Offset = offset
			l.run(1)
			require.Equal(t, Item{Key: keyOf("p"), Writer: Writer{1, "a"}, Index: 11, Offset: offset}, table.items[keyOf("p")])
			require.ErrorContains(t, lead(table, "a").apply(11, at{"p": 1}).run(1).failure, "another value")
		})
	}
	published(t, func(t *testing.T, table *memoryTable, l *leader) {
		l.apply(11, at{"p": 1}).run(1)
		require.ErrorContains(t, lead(table, "a").apply(11, at{"p": 1, "q": 0}).run(1).failure, "another value", "a tombstone is no offset")
	})
}

func TestARecreatedChannelWithAsManyEditsIsPublished(t *testing.T) {
	published(t, func(t *testing.T, table *memoryTable, l *leader) {
		l.apply(11, at{"p": 7}).view.Version = fsm.OffsetsVersion{ChannelIndex: 11, Edits: 10}
		l.run(1)
		require.Equal(t, at{"p": 7}, table.positions())
	})
}

func TestAnOffsetThatReturnsIsWrittenAgain(t *testing.T) {
	for _, lost := range []bool{false, true} {
		published(t, func(t *testing.T, table *memoryTable, l *leader) {
			table.loseResponse = lost
			l.apply(11, at{"p": 1}).run(1)
			table.loseResponse = false
			l.apply(12, at{"p": 1, "q": 1}).run(1)
			require.Equal(t, at{"p": 1, "q": 1}, table.positions())
			l.apply(13, at{"p": 1}).run(1)
			lead(table, "a").apply(14, at{"p": 1, "q": 0}).run(1)
			require.Equal(t, at{"p": 1, "q": 0}, table.positions())
		})
	}
}

func TestALeaderRetriesAFailedWriteOfTheProgressAlone(t *testing.T) {
	published(t, func(t *testing.T, table *memoryTable, l *leader) {
		table.limit = table.puts + 1
		require.Error(t, l.apply(11, at{"p": 2, "q": 1}).run(1).failure)
		table.limit = 0
		l.run(1)
		require.EqualValues(t, 11, table.items[Through].Index)
	})
}

func TestOnlyAClusterRecoveredFromTheOwnerTakesTheTableByItself(t *testing.T) {
	for from, want := range map[string]at{"a": {"p": 5}, "c": {"p": 1, "q": 1}} {
		for _, withProgress := range []bool{true, false} {
			published(t, func(t *testing.T, table *memoryTable, _ *leader) {
				if !withProgress {
					delete(table.items, Through)
				}
				l := lead(table, "b").apply(20, at{"p": 5})
				l.status.Supersedes = []string{"older", from}

				require.Equal(t, from != "a", errors.Is(l.run(1).failure, errConflict))
				require.Equal(t, want, table.positions())
			})
		}
	}
}

func TestALeaderThatFindsAnotherWriterInOneItemStops(t *testing.T) {
	for _, writer := range []Writer{{1, "b"}, {2, "a"}} {
		published(t, func(t *testing.T, table *memoryTable, l *leader) {
			table.items[keyOf("p")] = Item{Key: keyOf("p"), Writer: writer, Index: 11, Offset: event.SourceOffset{Position: 2}}
			require.ErrorIs(t, l.apply(11, at{"p": 2, "q": 1}).run(1).failure, errConflict)
			require.EqualValues(t, 10, table.items[Through].Index)
		})
	}
}

func TestAnOperatorLearnsWhetherTheLeaderHasPublished(t *testing.T) {
	published(t, func(t *testing.T, table *memoryTable, l *leader) {
		publish := func(req Request) (Result, error) {
			ctx, cancel := context.WithCancel(t.Context())
			var running sync.WaitGroup
			defer running.Wait()
			defer cancel()
			running.Go(func() { l.Run(ctx) })
			return l.Publish(ctx, req)
		}
		l.apply(11, at{"p": 1, "q": 1})
		got, err := publish(Request{All: true})
		require.NoError(t, err)
		require.Equal(t, Result{Generation: 1, Through: 11}, got)
		require.EqualValues(t, 11, table.items[keyOf("p")].Index)

		table.limit = table.puts
		_, err = publish(Request{})
		require.ErrorContains(t, err, "throttled")
		table.limit, l.follows = 0, true
		_, err = publish(Request{TakeOver: true})
		require.ErrorContains(t, err, "the leader has changed")
		require.EqualValues(t, 1, table.items[Through].Writer.Generation)
	})
}
