package fsm

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"penstock/event"
	"penstock/fsm/command"
	"penstock/internal/delivery"
	"penstock/internal/spec"
)

func TestTheEstimateCountsEventsAboveTheFloorOnceAndWhereTheyAreNow(t *testing.T) {
	r := newHarness(t)
	r.put(channelOf("c", fileEmitter("e", 1, 0, 0)))
	r.put(channelOf("unread"))
	r.put(channelOf("empty"))
	e := r.own(r.emitter("c", 0))
	var at []event.Position
	for range 4 {
		r.send("unread", make([]string, 100)...)
		at = append(at, positions(r.send("c", make([]string, 100)...).Index, 0, 100)...)
	}
	c, _ := r.m.Channel("c")
	requests := func(below uint64, wantNeeded, wantTotal float64) {
		t.Helper()
		needed, total := r.m.NeededEstimate(below)
		require.InDelta(t, wantNeeded, float64(needed)/float64(c.Bytes/4), 0.2) // the mean size is rounded down
		require.InDelta(t, wantTotal, float64(total)/float64(c.Bytes/4), 0.15)
	}
	requests(r.index+1, 4, 7)
	requests(at[0].Index, 0, 0)

	r.report(e, command.Outcome{First: 1, Last: 100, Kind: delivery.Delivered}, command.Outcome{First: 101, Last: 400, Kind: delivery.Dead, Positions: at[100:]})
	requests(r.index+1, 3, 5)
	require.Equal(t, command.OK, r.carry(r.carryOf("c", 251, 350, 0, at)))
	requests(at[200].Index, 1, 2)
	requests(at[300].Index, 1.5, 3.5)
	requests(r.index, 2, 4)
	requests(r.index+1, 3, 5)
}

func TestTheRestOfAPartlyCarriedRangeOfLettersIsStillNeeded(t *testing.T) {
	for carried := uint64(1); carried < 4; carried++ {
		r := newHarness(t)
		r.put(channelOf("c", fileEmitter("e", 1, 0, 0)))
		e, at := r.own(r.emitter("c", 0)), positions(r.send("c", make([]string, 9)...).Index, 0, 9)
		r.report(e, command.Outcome{First: 5, Last: 8, Kind: delivery.Dead, Positions: at[4:8]}, command.Outcome{First: 1, Last: 9, Kind: delivery.Delivered})
		r.carry(r.carryOf("c", 5, 4+carried, 0, at))
		require.Equal(t, []Needed{{ChannelIndex: e.ChannelIndex, First: 5 + carried, Last: 8}}, r.m.NeededBelow(r.index, 9))
	}
}

func TestAnEmitterWithAFilterHoldsOnlyTheEventsThatItMayWant(t *testing.T) {
	r := newRouted(t, 1, "f")
	at := positions(r.accept(4).Index, 0, 4)
	needed := func() int64 { _, all := r.m.Holdings(); return all.Needed }
	all := needed()
	require.Positive(t, all)
	r.carry(r.carryOf("c", 1, 2, 0, at))
	r.decide(1, 4, 3)
	require.Zero(t, r.m.CarriedTotal())
	require.Equal(t, all/4, needed())
}

func TestALongRangeOfNeededEventsIsListedInPiecesWithoutAGap(t *testing.T) {
	for _, events := range []uint64{neededPiece, neededPiece + 1, 2*neededPiece + 1} {
		// Single events and batches of three are joined into pieces. The open batch is cut into them.
		for _, batchEvents := range []int{1, 3, 3 * neededPiece} {
			r := newHarness(t)
			r.put(channelOf("c", fileEmitter("e", batchEvents, 0, spec.Duration(time.Hour))))
			r.send("c", make([]string, events)...)

			next := uint64(1)
			for _, piece := range r.m.NeededBelow(r.index+1, 10) {
				require.Equal(t, next, piece.First)
				require.Less(t, piece.Last-piece.First, uint64(neededPiece))
				next = piece.Last + 1
			}
			require.Equal(t, events+1, next)
			require.Len(t, r.m.NeededBelow(r.index+1, 1), 1)
		}
	}
}
