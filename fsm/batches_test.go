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

func TestResolvedBatchesBehindAPendingOneAreForgotten(t *testing.T) {
	for name, resolve := range map[string]func(r *routed, b Batch) command.Status{
		"delivered": func(r *routed, b Batch) command.Status {
			r.decide(b.First, b.Last, b.First)
			return r.deliver(b.First, b.Last)
		},
		"filtered": func(r *routed, b Batch) command.Status { return r.decide(b.First, b.Last) },
	} {
		t.Run(name, func(t *testing.T) {
			r := newRouted(t, 9, "f")
			ref := r.info.EmitterRef
			var all, pending []Batch
			for i, last := 0, uint64(0); i < 8*pairsPerRow; i++ {
				size := 2 + i%2 // equal lengths would share a pair
				r.accept(size)
				r.stamp += second
				r.apply(command.Tick{})
				b := Batch{last + 1, last + uint64(size)}
				all, last = append(all, b), b.Last

				if i == 0 || i == 4*pairsPerRow {
					require.Equal(t, command.OK, r.decide(b.First, b.Last, b.First))
					pending = append(pending, b)
					continue
				}
				require.Equal(t, command.OK, resolve(r, b))
			}

			// Each pending batch keeps its chunk, and a single one stands for all the resolved chunks after it.
			check := func(chunks int) {
				for _, m := range []*Machine{r.m, r.reopen()} {
					require.Equal(t, chunks, len(m.mu.emitter(ref).batches.chunks))
					require.Equal(t, pending, m.Batches(ref, 0, math.MaxInt))
					_, known := m.BatchOf(ref, all[2*pairsPerRow].First)
					require.False(t, known)
				}
			}
			check(5)
			require.Equal(t, command.OK, r.deliver(pending[1].First, pending[1].Last))
			pending = pending[:1]
			check(3)
		})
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
