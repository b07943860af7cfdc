package fsm

import (
	"math"
	"testing"

	"github.com/stretchr/testify/require"

	"penstock/fsm/command"
	"penstock/internal/delivery"
	"penstock/internal/spec"
)

func TestBatchesOfChangingLengthsSpanRowsThatGoOnceTheyAreResolved(t *testing.T) {
	r := newHarness(t)
	c := r.put(channelOf("c", fileEmitter("e", 9, 0, 1)))
	e := r.own(r.emitter("c", 0))
	var want []Batch
	for last := uint64(0); len(want) < 2*pairsPerRow+3; {
		n := uint64(1 + len(want)%2)
		r.apply(requestOf(t, c.Index, c.Version, nil, make([]string, n)...))
		r.stamp++
		r.apply(command.Tick{})
		want, last = append(want, Batch{last + 1, last + n}), last+n
	}
	for _, step := range []struct{ resolved, rows int }{{1, 3}, {pairsPerRow - 1, 3}, {pairsPerRow, 2}, {2*pairsPerRow + 1, 1}} {
		r.report(e, command.Outcome{First: 1, Last: want[step.resolved-1].Last, Kind: delivery.Delivered})
		for _, m := range []*Machine{r.m, r.reopen()} {
			require.Equal(t, want[step.resolved:], m.Batches(e.EmitterRef, 0, math.MaxInt))
			require.Len(t, m.mu.emitter(e.EmitterRef).batches.chunks, step.rows)
		}
	}
}

func TestABatchMayFillItsBytesExactlyWhetherItsEventsAreNewOrOld(t *testing.T) {
	for under, want := range map[spec.Size][]Batch{0: {{1, 2}, {3, 4}}, 1: {{1, 1}, {2, 2}, {3, 3}, {4, 4}}} {
		r := newHarness(t)
		keeps := fileEmitter("keeps", 1, 0, 0)
		r.put(channelOf("c", keeps))
		r.send("c", "a")
		r.stamp += pointSpan
		r.send("c", "b")
		c, _ := r.m.Channel("c")
		late := fileEmitter("late", 9, spec.Size(c.Bytes)-under, 1)
		late.Start = "earliest"
		r.put(channelOf("c", keeps, late))
		r.send("c", "c", "d")
		r.stamp++
		r.apply(command.Tick{})
		require.Equal(t, want, r.batches(r.emitter("c", 1)))
	}
}
