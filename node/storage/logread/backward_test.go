package logread

import (
	"fmt"
	"math"
	"math/rand/v2"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"penstock/event"
	"penstock/fsm/command"
	"penstock/internal/spec"
	"penstock/node/internal/testbed"
)

// lasting is a channel whose events stay readable during a test.
func lasting(name string) spec.Channel {
	c := stuck(name)
	c.Retention.Keep = spec.Duration(1000 * time.Hour)
	return c
}

type numberedEvent struct {
	at    event.Position
	seq   uint64
	stamp int64
}

// mixedLog fills a log with a busy and a sparse channel, duplicates, pauses and Raft's own entries. It returns the
// events of each channel, oldest first.
func mixedLog(t *testing.T, seed uint64) (*testbed.Bed, map[uint64][]numberedEvent) {
	b, random := testbed.New(t), rand.New(rand.NewPCG(seed, 1))
	all := map[uint64][]numberedEvent{b.Put(lasting("busy")).Index: nil, b.Put(lasting("sparse")).Index: nil}
	for i := range 400 {
		id := func(s string) string { return fmt.Sprint(s, i) }
		switch n := random.IntN(40); {
		case n == 0:
			b.Commit(b.Request("sparse", id("a")), b.Request("busy", id("a")), b.Request("sparse", id("a"), id("b")))
		case n < 3:
			b.Noop()
		case n < 6:
			b.Advance(time.Duration(random.IntN(90)) * time.Second)
		default:
			b.Send("busy", id("a"), id("a"), id("b"))
		}
	}
	applied, _ := b.Machine.Applied()
	for c := range all {
		require.NoError(t, New(b.Log, b.Machine, cacheBytes).Numbered(t.Context(), c, 1, applied, nil, func(n Numbered) bool {
			all[c] = append(all[c], numberedEvent{n.Position(), n.Seq, n.Request.StampOf(n.I)})
			return true
		}))
	}
	return b, all
}

// backwards returns the positions of a whole backward scan that lie in the range, oldest first.
func backwards(t *testing.T, r *Reader, in Range, from event.Position) (all []event.Position) {
	t.Helper()
	for !from.IsZero() {
		items, next, err := r.Before(t.Context(), in, from)
		require.NoError(t, err)
		require.Negative(t, next.Compare(from), "every step gets further")
		for _, it := range items {
			if it.Position().Index >= in.Lowest && it.Request.StampOf(it.I) <= in.Until {
				all = append(all, it.Position())
			}
		}
		from = next
	}
	slices.Reverse(all)
	return all
}

func TestABackwardScanSkipsNoEventOfItsRange(t *testing.T) {
	// The bits of a round's number choose its bounds, so that the rounds cover every combination.
	const (
		withLowest   = 1
		withUntil    = 2
		withFrom     = 4
		earlierUntil = 8 // also the nanoseconds by which Until then precedes an event's stamp
	)

	for seed := range uint64(3) {
		b, channels := mixedLog(t, seed)
		applied, _ := b.Machine.Applied()

		// Each seed deletes more of the log's beginning.
		first := 1 + seed*100
		b.Log.(*testbed.MemLog).DropBefore(first)
		r, random := New(b.Log, b.Machine, cacheBytes), rand.New(rand.NewPCG(seed, 2))

		for c, events := range channels {
			pick := func() numberedEvent { return events[random.IntN(len(events))] }
			for round := range 40 {
				in, from := Range{ChannelIndex: c, Lowest: 1, Until: math.MaxInt64}, event.Position{Index: applied + 1}
				if round&withLowest != 0 {
					in.Lowest = pick().at.Index
				}
				if round&withUntil != 0 {
					in.Until = pick().stamp - int64(round&earlierUntil)
				}
				if round&withFrom != 0 {
					from = pick().at
				}

				var want []event.Position
				for _, e := range events {
					if e.at.Index >= max(first, in.Lowest) && e.stamp <= in.Until && e.at.Compare(from) < 0 {
						want = append(want, e.at)
					}
				}

				require.Equal(t, want, backwards(t, r, in, from), "seed %d, %+v, from %s", seed, in, from)
			}
		}
	}
}

func TestAnEventKeepsItsNumberWhenTheLogBeforeItIsDeleted(t *testing.T) {
	b, channels := mixedLog(t, 1)
	r := New(b.Log, b.Machine, cacheBytes)
	for c, events := range channels {
		for _, e := range events {
			b.Log.(*testbed.MemLog).DropBefore(e.at.Index)
			seq, err := r.SeqAt(t.Context(), c, e.at)
			require.NoError(t, err)
			require.Equal(t, e.seq, seq, "%s", e.at)
		}
	}
}

func TestABackwardScanJumpsOverTheEntriesOfOtherChannels(t *testing.T) {
	const busyEntries, readLimit = 1000, 40

	b := testbed.New(t)
	b.Put(lasting("busy"))
	sparse := b.Put(lasting("sparse")).Index

	var want []event.Position
	for round := range 2 {
		want = append(want, event.Position{Index: b.Send("sparse", fmt.Sprint(round)).Index})
		for range busyEntries {
			b.Send("busy", "")
		}
		b.Advance(time.Minute)
	}

	applied, _ := b.Machine.Applied()
	in := Range{ChannelIndex: sparse, Lowest: 1, Until: math.MaxInt64}
	require.Equal(t, want, backwards(t, New(b.Log, b.Machine, cacheBytes), in, event.Position{Index: applied + 1}))
	require.Less(t, b.Log.(*testbed.MemLog).Reads(), readLimit)
}

func TestABackwardScanEndsWithTheCarriedEvents(t *testing.T) {
	b := testbed.New(t)
	c := b.Put(lasting("orders")).Index
	for i := range 3 {
		b.Send("orders", fmt.Sprint("a", i), fmt.Sprint("b", i))
	}
	cut, _ := b.Machine.Applied()
	var want []event.Position
	seqs := map[event.Position]uint64{}
	for _, run := range [][2]uint64{{1, 3}, {5, 6}} {
		carry := command.Carry{ChannelIndex: c, First: run[0]}
		var events event.Joiner
		require.NoError(t, New(b.Log, b.Machine, cacheBytes).Numbered(t.Context(), c, run[0], cut, nil, func(n Numbered) bool {
			require.NoError(t, events.Add(n.Request.Request, n.I))
			carry.Spans = append(carry.Spans, command.Span{Position: n.Position(), Count: 1, Stamp: n.Request.StampOf(n.I)})
			want, seqs[n.Position()] = append(want, n.Position()), n.Seq
			return n.Seq < run[1]
		}))
		carry.Body = events.Encode(c)
		b.Commit(carry)
	}
	last := b.Send("orders", "later").Index
	want, seqs[event.Position{Index: last}] = append(want, event.Position{Index: last}), 7

	in := Range{ChannelIndex: c, Lowest: 1, Until: math.MaxInt64}
	for _, first := range []uint64{cut, cut + 1} { // at first, two carried events are in the log too
		b.Log.(*testbed.MemLog).DropBefore(first)
		r := New(b.Log, b.Machine, cacheBytes)
		require.Equal(t, want, backwards(t, r, in, event.Position{Index: last + 1}))
		for i, at := range want {
			require.Equal(t, want[:i], append([]event.Position{}, backwards(t, r, in, at)...))
			seq, err := r.SeqAt(t.Context(), c, at)
			require.NoError(t, err)
			require.Equal(t, seqs[at], seq)
		}
	}
}

// changingState calls change just before each lookup of a channel's entry.
type changingState struct {
	State
	change func()
}

func (s changingState) EntryUpTo(channelIndex, index uint64, stamp int64) uint64 {
	s.change()
	return s.State.EntryUpTo(channelIndex, index, stamp)
}

func TestABackwardScanFindsCarriedEventsWhenTheHorizonPassesItDuringAStep(t *testing.T) {
	const events = 300 // each gets a point, and these fill more than a row
	b := testbed.New(t)
	c := b.Put(lasting("orders")).Index
	for i := range events {
		b.Advance(time.Minute)
		b.Send("orders", fmt.Sprint(i))
	}
	r := New(b.Log, b.Machine, cacheBytes)
	carry := command.Carry{ChannelIndex: c, First: 1}
	var all []event.Position
	var joined event.Joiner
	require.NoError(t, r.Numbered(t.Context(), c, 1, b.Applied(), nil, func(n Numbered) bool {
		require.NoError(t, joined.Add(n.Request.Request, n.I))
		carry.Spans = append(carry.Spans, command.Span{Position: n.Position(), Count: 1, Stamp: n.Request.StampOf(n.I)})
		all = append(all, n.Position())
		return true
	}))
	carry.Body = joined.Encode(c)
	carried, _ := b.Commit(carry)

	r = New(b.Log, changingState{b.Machine, sync.OnceFunc(func() { b.Commit(command.Yield{Index: carried}) })}, cacheBytes)
	require.Equal(t, all[:5], backwards(t, r, Range{ChannelIndex: c, Lowest: 1, Until: math.MaxInt64}, all[5]))
	require.Equal(t, carried, b.Machine.Horizon())
}
