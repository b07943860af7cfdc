package storage

import (
	"errors"
	"fmt"
	"log/slog"
	"path/filepath"
	"testing"
	"time"

	"github.com/hashicorp/raft"
	"github.com/stretchr/testify/require"

	"penstock/cluster/rescue"
	"penstock/event"
	"penstock/fsm"
	"penstock/fsm/command"
	"penstock/internal/delivery"
	"penstock/internal/spec"
	"penstock/node/internal/testbed"
	"penstock/node/storage/logread"
	"penstock/wal"
)

// holed is a log with some unreadable entries.
type holed struct {
	testbed.Log
	holes []rescue.LostEntries
}

func (h holed) GetLog(index uint64, out *raft.Log) error {
	if lostIn(h.holes, index) {
		return &wal.DamageError{Index: index, Kind: wal.DamageHole}
	}
	return h.Log.GetLog(index, out)
}

// rewrite is the log of the bed rewritten, with these entries lost.
func rewrite(t *testing.T, b *testbed.Bed, terms map[uint64]uint64, holes ...rescue.LostEntries) *wal.Log {
	to, err := wal.Open(filepath.Join(t.TempDir(), "wal"), wal.Config{SegmentBytes: wal.MinSegmentBytes, Logger: slog.New(slog.DiscardHandler)})
	require.NoError(t, err)
	t.Cleanup(func() { require.NoError(t, to.Close()) })
	last, err := b.Log.LastIndex()
	require.NoError(t, err)
	a := logRewrite{to: to, from: holed{b.Log, holes}, last: last, needed: b.Machine.Horizon(), holes: holes, terms: terms}
	require.NoError(t, a.copy())
	return to
}

func ordersInFives() spec.Channel {
	return spec.Channel{
		Name:      "orders",
		Semantics: spec.AtLeastOnce,
		Order:     spec.OrderNone,
		Retention: spec.Retention{Keep: spec.Duration(time.Hour)},
		Emitters: []spec.Emitter{{
			Name:   "out",
			Kind:   spec.KindStdout,
			Stdout: &spec.Stdout{},
			Batch:  spec.Batch{Events: 5, Linger: spec.Duration(time.Minute)},
		}},
	}
}

// sent is a batch as an emitter would send it: its id, and each event with its number and position.
type sent struct {
	id     string
	events []string
}

// pendingOf reads every pending batch of the emitter by its first number, as the owner does. Unreadable batches yield
// an error.
func pendingOf(t *testing.T, b *testbed.Bed, log logread.Log, e fsm.EmitterInfo) (read map[uint64]sent, failed map[uint64]error) {
	r := logread.New(log, b.Machine, 1<<20)
	read, failed = map[uint64]sent{}, map[uint64]error{}
	applied, _ := b.Machine.Applied()
	for _, run := range b.Machine.Batches(e.EmitterRef, 0, 1000) {
		s, first, last := sent{}, event.Position{}, event.Position{}
		err := r.Numbered(t.Context(), e.ChannelIndex, run.First, applied, nil, func(n logread.Numbered) bool {
			ev, err := n.Request.Event(n.I)
			require.NoError(t, err)
			if last = n.Position(); n.Seq == run.First {
				first = last
			}
			s.events = append(s.events, fmt.Sprintf("%d %s@%s", n.Seq, ev.ID, last))
			return n.Seq < run.Last
		})
		if err != nil {
			failed[run.First] = err
			continue
		}
		s.id = b.Machine.BatchID(e.EmitterRef, first, last)
		read[run.First] = s
	}
	return read, failed
}

// Numbers are counted from sparse points. The events of a lost entry cannot be counted, so no later event may be
// numbered from an earlier point. A misnumbered event would be sent as another event or in the wrong batch, or be
// treated as delivered.
func TestNothingIsNumberedAcrossAnEntryThatIsLost(t *testing.T) {
	b, _ := testbed.NewOnWAL(t)
	c := b.Put(ordersInFives())
	e := b.Own(b.Emitter("orders", "out"), "n1")
	var at []uint64
	for i := range 20 { // 200 events, ten in an entry: a point at each seventh entry
		var ids []string
		for k := range 10 {
			ids = append(ids, fmt.Sprintf("%d-%d", i, k))
		}
		at = append(at, b.Send("orders", ids...).Index)
	}
	// The second entry is delivered, and lost. Before it and behind it there is something pending.
	require.Equal(t, command.OK, b.Report(e, command.Outcome{First: 11, Last: 20, Kind: delivery.Delivered, Attempts: 1, At: 1}))
	hole := rescue.LostEntries{First: at[1], Last: at[1]}
	truth, failed := pendingOf(t, b, b.Log, e)
	require.Empty(t, failed)
	require.Len(t, truth, 38)

	log := rewrite(t, b, nil, hole)
	read, failed := pendingOf(t, b, log, e)
	for first, s := range read {
		require.Equal(t, truth[first], s, "compaction from %d on", first)
	}
	next, ok := b.Machine.Point(c.Index, 100)
	require.True(t, ok)
	require.Greater(t, next.Seq, uint64(30))
	for first := range truth {
		var lost *logread.LostError
		if first > 20 && first < next.Seq {
			require.ErrorAs(t, failed[first], &lost, "compaction from %d on", first)
			require.Equal(t, hole.First, lost.Index)
			require.ErrorContains(t, lost, fmt.Sprintf("entry %d is lost", hole.First))
		} else {
			require.NoError(t, failed[first], "compaction from %d on", first)
		}
	}
	require.Contains(t, read, uint64(1), "a batch before the lost entry is readable")
	require.Contains(t, read, next.Seq, "from the next point on")

	// Tail shows all events except the lost ones.
	r, shown := logread.New(log, b.Machine, 1<<20), 0
	applied, _ := b.Machine.Applied()
	_, err := r.Resume(t.Context(), c.Index, event.Position{}, applied, func(it logread.Item) bool {
		require.NotEqual(t, hole.First, it.Position().Index)
		shown++
		return true
	})
	require.NoError(t, err)
	require.Equal(t, 190, shown)
	_, err = r.At(c.Index, event.Position{Index: hole.First})
	var lost *logread.LostError
	require.ErrorAs(t, err, &lost)
}

// If an emitter is stuck before a lost entry, the operator removes it with its undeliverable events, and declares it
// again.
func TestEmitterStuckAtALostEntryCanBeRemovedAndRedeclared(t *testing.T) {
	b, _ := testbed.NewOnWAL(t)
	c := b.Put(ordersInFives())
	b.Own(b.Emitter("orders", "out"), "n1")
	var lost uint64
	for i := range 4 {
		index := b.Send("orders", fmt.Sprint(i, "a"), fmt.Sprint(i, "b"), fmt.Sprint(i, "c"), fmt.Sprint(i, "d"), fmt.Sprint(i, "e")).Index
		if i == 1 {
			lost = index
		}
	}
	require.LessOrEqual(t, b.Machine.Floor(), lost, "the log is pinned")
	without := ordersInFives()
	without.Emitters = nil
	without.ApplyDefaults()
	put := func(discard bool) command.Status {
		_, results := b.Commit(command.ChannelPut{Spec: without.Canonical(), Discard: discard})
		res, err := command.DecodeChannelResult(results[0])
		require.NoError(t, err)
		return res.Status
	}
	require.NotEqual(t, command.OK, put(false))
	require.Equal(t, command.OK, put(true))
	ledger, ok := b.Machine.LedgerOf("orders")
	require.True(t, ok)
	require.True(t, ledger.Rows[0].Balanced())
	require.EqualValues(t, 20, ledger.Rows[0].Discarded)
	require.Greater(t, b.Machine.Floor(), lost, "nothing holds the log any more")

	again := ordersInFives()
	again.Emitters[0].Start = "latest"
	b.Put(again)
	e := b.Own(b.Emitter("orders", "out"), "n1")
	b.Send("orders", "v", "w", "x", "y", "z")
	read, failed := pendingOf(t, b, rewrite(t, b, nil, rescue.LostEntries{First: lost, Last: lost}), e)
	require.Empty(t, failed)
	require.Len(t, read, 1)
	require.Len(t, read[21].events, 5)
	require.Equal(t, c.Index, e.ChannelIndex)
}

// Other nodes receive the term of a lost entry if a snapshot ends there, or if it precedes the first entry sent. The
// rewritten log takes that term from the states and from the remains of the entry.
func TestLostEntryKeepsItsKnownTerm(t *testing.T) {
	b, _ := testbed.NewOnWAL(t)
	b.Put(ordersInFives())
	for i := range 8 {
		b.Send("orders", fmt.Sprint(i))
	}

	// The entries 4 to 6 are lost. The remains of entry 4 have term 2, a state gives entry 6 term 3, and the term of entry 5
	// is unknown. The intact entries have term 1 before the hole, and term 4 after it.
	known := lostTerms([]wal.Damage{{First: 4, Last: 4, Known: true, Term: 2}, {First: 5, Last: 6}}, map[uint64]uint64{6: 3, 9: 3})
	log := rewrite(t, raised{Bed: b, from: 7, term: 4}.bed(), known, rescue.LostEntries{First: 4, Last: 6})

	var terms []uint64
	for i := uint64(3); i <= 7; i++ {
		var e raft.Log
		require.NoError(t, log.GetLog(i, &e))
		terms = append(terms, e.Term)
	}
	require.Equal(t, []uint64{1, 2, 2, 3, 4}, terms)
}

// raised is a test bed whose entries have a later term from a given index on.
type raised struct {
	*testbed.Bed
	from, term uint64
}

func (r raised) bed() *testbed.Bed {
	r.Bed.Log = raisedLog{r.Bed.Log, r.from, r.term}
	return r.Bed
}

type raisedLog struct {
	testbed.Log
	from, term uint64
}

func (l raisedLog) GetLog(index uint64, out *raft.Log) error {
	err := l.Log.GetLog(index, out)
	if err == nil && index >= l.from {
		out.Term = l.term
	}
	return err
}

// A log with lost entries must not begin at 1. A new node would receive the whole log without a snapshot, and would
// miss the effects of those entries.
func TestARewrittenLogIsNeverSentWithoutASnapshot(t *testing.T) {
	b, _ := testbed.NewOnWAL(t)
	b.Put(ordersInFives())
	for i := range 8 {
		b.Send("orders", fmt.Sprint(i))
	}

	for _, hole := range []rescue.LostEntries{{First: 5, Last: 6}, {First: 1, Last: 4}} {
		log := rewrite(t, b, nil, hole)
		base, term := log.Base()
		require.EqualValues(t, 2, base)
		require.EqualValues(t, 1, term)

		var e raft.Log
		require.ErrorIs(t, log.GetLog(1, &e), raft.ErrLogNotFound, "Raft sends a snapshot then")

		last, err := log.LastIndex()
		require.NoError(t, err)
		applied, _ := b.Machine.Applied()
		require.Equal(t, applied, last)
		require.NoError(t, log.GetLog(last, &e))
	}
}

// A node that ran for a year may lose its whole log. Recovery writes nothing for entries that no reader needs.
func TestARewrittenLogBeginsWhereItIsNeeded(t *testing.T) {
	begin := func(base, last, needed uint64, holes ...rescue.LostEntries) uint64 {
		a := logRewrite{last: last, needed: needed, holes: holes}
		return a.begin(base)
	}
	require.EqualValues(t, 898, begin(0, 1000, 900, rescue.LostEntries{First: 1, Last: 1000}))
	require.EqualValues(t, 898, begin(50, 1000, 900, rescue.LostEntries{First: 51, Last: 1000}))
	require.EqualValues(t, 500, begin(0, 1000, 900, rescue.LostEntries{First: 1, Last: 500}), "readable entries stay")
	require.EqualValues(t, 2, begin(0, 1000, 900, rescue.LostEntries{First: 4, Last: 1000}))
	require.EqualValues(t, 2, begin(0, 1000, 0, rescue.LostEntries{First: 1, Last: 1000}))
}

func TestRewriteFailsOnDamageMissingFromTheReport(t *testing.T) {
	b, log := testbed.NewOnWAL(t)
	b.Put(ordersInFives())
	b.Send("orders", "a")
	b.Send("orders", "b")
	a := logRewrite{to: log, from: holed{b.Log, []rescue.LostEntries{{First: 3, Last: 4}}}, last: 5, holes: []rescue.LostEntries{{First: 4, Last: 4}}}
	var damage *wal.DamageError
	require.True(t, errors.As(a.copy(), &damage))
	require.EqualValues(t, 3, damage.Index)
}
