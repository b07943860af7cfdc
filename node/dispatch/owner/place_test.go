package owner

import (
	"fmt"
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"pgregory.net/rapid"

	"penstock/internal/delivery"
)

func live(ids ...string) (nodes []Node) {
	for _, id := range ids {
		nodes = append(nodes, Node{ID: id, Live: true, Eligible: true})
	}
	return nodes
}

// placeUntilStable applies assignments until there are none.
func placeUntilStable(t require.TestingT, emitters []placement, nodes []Node) (moves int) {
	for range 1000 {
		as := place(emitters, nodes)
		if len(as) == 0 {
			return moves
		}
		for _, a := range as {
			for i := range emitters {
				if e := &emitters[i]; e.ChannelIndex == a.ChannelIndex && e.EmitterIndex == a.EmitterIndex {
					require.Equal(t, e.Epoch, a.IfEpoch)
					e.Owner, e.Epoch = a.Node, e.Epoch+1
					moves++
				}
			}
		}
	}
	require.Fail(t, "placement does not settle")
	return 0
}

func loads(emitters []placement) map[string]int {
	m := map[string]int{}
	for _, e := range emitters {
		m[e.Owner]++
	}
	return m
}

func emitters(n int) (out []placement) {
	for i := range n {
		out = append(out, placement{EmitterRef: delivery.EmitterRef{ChannelIndex: uint64(i/3 + 1), EmitterIndex: uint64(i%3 + 1)}})
	}
	return out
}

func TestEmittersAreSpreadEvenlyAndStay(t *testing.T) {
	es := emitters(10)
	placeUntilStable(t, es, live("a", "b", "c"))
	require.Equal(t, map[string]int{"a": 4, "b": 3, "c": 3}, loads(es))
	require.Empty(t, place(es, live("a", "b", "c")))
}

func TestEmittersOfASilentOwnerMoveAndOnlyThose(t *testing.T) {
	es := emitters(9)
	placeUntilStable(t, es, live("a", "b", "c"))
	before := append([]placement(nil), es...)
	nodes := live("b", "c")
	require.Empty(t, place(es, append(nodes, Node{ID: "a", Silent: moveAfter - 1})), "no move before the owner was silent long enough")
	placeUntilStable(t, es, append(nodes, Node{ID: "a", Silent: moveAfter}))
	for i := range es {
		if before[i].Owner != "a" {
			require.Equal(t, before[i], es[i])
		}
	}
	require.Zero(t, loads(es)["a"])
}

func TestReturningNodeGetsItsShareOfEmittersInOnePlan(t *testing.T) {
	es := emitters(9)
	placeUntilStable(t, es, live("a", "b"))
	require.Len(t, place(es, live("a", "b", "c")), 3)
	moves := placeUntilStable(t, es, live("a", "b", "c"))
	require.Equal(t, 3, moves)
	require.Equal(t, map[string]int{"a": 3, "b": 3, "c": 3}, loads(es))
}

func TestNodeThatGaveUpKeepsItsEmittersIfNoOtherIsEligible(t *testing.T) {
	es := emitters(3)
	placeUntilStable(t, es, live("a"))
	require.Empty(t, place(es, []Node{{ID: "a", Live: true}, {ID: "b", Live: true}}), "held")
	placeUntilStable(t, es, []Node{{ID: "a", Live: true}, {ID: "b", Live: true, Eligible: true}})
	require.Equal(t, map[string]int{"b": 3}, loads(es))
}

func TestPlacementSettlesAndIsEven(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		var nodes []Node
		eligible := 0
		for i := range rapid.IntRange(1, 6).Draw(t, "nodes") {
			n := Node{
				ID:       fmt.Sprintf("n%d", i),
				Live:     rapid.Bool().Draw(t, "live"),
				Eligible: rapid.Bool().Draw(t, "eligible"),
				Silent:   time.Duration(rapid.IntRange(0, 10).Draw(t, "silent")) * time.Second,
			}
			if n.Live && n.Eligible {
				eligible++
			}
			nodes = append(nodes, n)
		}

		es := emitters(rapid.IntRange(0, 20).Draw(t, "emitters"))
		for i := range es {
			es[i].Owner = rapid.SampledFrom([]string{"", "n0", "n1", "n2", "gone"}).Draw(t, "owner")
		}

		placeUntilStable(t, es, nodes)
		if eligible == 0 {
			return
		}

		lowest, highest := 1<<30, 0
		l := loads(es)
		for _, n := range nodes {
			if n.Live && n.Eligible {
				lowest, highest = min(lowest, l[n.ID]), max(highest, l[n.ID])
			}
		}
		require.LessOrEqual(t, highest-lowest, 1)
	})
}

// A live owner is asked to hand over, for any kind of move. There is no handover if the owner is dead or the emitter
// has none.
func TestEveryMoveFromALiveOwnerIsAHandover(t *testing.T) {
	es := []placement{{EmitterRef: delivery.EmitterRef{ChannelIndex: 1, EmitterIndex: 1}, Owner: "a"}, {EmitterRef: delivery.EmitterRef{ChannelIndex: 1, EmitterIndex: 2}, Owner: "a"}}
	plan := place(es, live("a", "b"))
	require.Equal(t, []move{{EmitterRef: delivery.EmitterRef{ChannelIndex: 1, EmitterIndex: 2}, Node: "b", Handover: true, Rebalance: true}}, plan)
	es[1].NextOwner = "b"
	require.Empty(t, place(es, live("a", "b")), "a moving emitter counts for its heir")
	require.Equal(t, []move{{EmitterRef: delivery.EmitterRef{ChannelIndex: 1, EmitterIndex: 2}, Node: "c", Handover: true}}, place(es, live("a", "c")), "its heir is gone")
	require.Equal(t, []move{{EmitterRef: delivery.EmitterRef{ChannelIndex: 1, EmitterIndex: 2}, Node: "a", Handover: true}}, place(es, live("a")), "with no other node left, the emitter stays in its epoch")

	leaving := []Node{{ID: "a", Live: true}, {ID: "b", Live: true, Eligible: true}}
	for _, a := range place(emittersOf("a", 3), leaving) {
		require.True(t, a.Handover, a)
		require.False(t, a.Rebalance, a)
		require.Equal(t, "b", a.Node, a)
	}
	dead := []Node{{ID: "a", Silent: moveAfter}, {ID: "b", Live: true, Eligible: true}}
	for _, a := range append(place(emittersOf("a", 3), dead), place(emittersOf("", 3), dead)...) {
		require.False(t, a.Handover, a)
	}
}

// A vacated node gets no emitter while it stops its own, neither for balance nor from a dead node.
func TestANodeThatIsVacatedIsGivenNothing(t *testing.T) {
	es := emittersOf("a", 7)
	for i, owner := range []string{"a", "b", "b", "b", "c", "c", "c"} {
		es[i].Owner = owner
	}

	es[0].NextOwner = "b"
	for _, a := range place(es, live("a", "b", "c")) {
		require.NotEqual(t, "a", a.Node)
	}

	for i := range 3 { // b has died
		es[1+i].NextOwner = ""
	}
	nodes := live("a", "c", "d")
	es[0].NextOwner = "c"
	nodes = append(nodes, Node{ID: "b", Silent: moveAfter})

	plan := place(es, nodes)
	require.Len(t, plan, 3)
	for _, a := range plan {
		require.Contains(t, []string{"c", "d"}, a.Node)
	}

	third := placement{EmitterRef: delivery.EmitterRef{ChannelIndex: 1, EmitterIndex: 3}} // no owner
	one, two := emittersOf("a", 2)[0], emittersOf("a", 2)[1]
	one.NextOwner = "c"
	require.Equal(t, "a", place([]placement{one, two, third}, live("a", "c"))[0].Node, "the node keeps an emitter, so it may get more")

	two.Owner, two.NextOwner = "c", "a"
	require.Equal(t, "a", place([]placement{one, two, third}, live("a", "c"))[0].Node, "no other node is available")
}

func emittersOf(owner string, n int) []placement {
	es := emitters(n)
	for i := range es {
		es[i].Owner = owner
	}
	return es
}

func TestAReturningNodeGetsItsShareOfEveryChannel(t *testing.T) {
	es := make([]placement, 18)
	for i := range es {
		es[i].EmitterRef = delivery.EmitterRef{ChannelIndex: uint64(i/6 + 1), EmitterIndex: uint64(i + 1)}
	}
	placeUntilStable(t, es, live("a", "b", "c"))
	placeUntilStable(t, es, live("a", "b"))
	require.Equal(t, 6, placeUntilStable(t, es, live("a", "b", "c")))
	for channel := range slices.Chunk(es, 6) {
		require.Equal(t, map[string]int{"a": 2, "b": 2, "c": 2}, loads(channel))
	}
}

func TestOnePlanMovesTheWholeSurplusAndNoMore(t *testing.T) {
	es := make([]placement, 9000)
	for i := range es {
		es[i] = placement{EmitterRef: delivery.EmitterRef{ChannelIndex: uint64(i + 1)}, Owner: []string{"a", "b"}[i/4500]}
	}
	require.Len(t, place(es, live("a", "b", "c")), 3000)
}

func TestOnePlanSpreadsChannelsAndBusyEmittersForGood(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		const channels = 8
		ids := []string{"a", "b", "c", "d", "e"}[:rapid.IntRange(1, 5).Draw(t, "nodes")]
		es := make([]placement, rapid.IntRange(0, 40).Draw(t, "emitters"))
		for i := range es {
			es[i] = placement{
				EmitterRef: delivery.EmitterRef{ChannelIndex: rapid.Uint64Range(1, channels).Draw(t, "channel"), EmitterIndex: uint64(i)},
				Owner:      rapid.SampledFrom(ids).Draw(t, "owner"),
				Busy:       rapid.Bool().Draw(t, "busy"),
			}
		}

		for _, m := range place(es, live(ids...)) {
			es[m.EmitterIndex].Owner = m.Node
		}
		require.Empty(t, place(es, live(ids...)))

		requireEven := func(in func(placement) bool) {
			load := loads(slices.DeleteFunc(slices.Clone(es), func(p placement) bool { return !in(p) }))
			for _, a := range ids {
				for _, b := range ids {
					require.LessOrEqual(t, load[a]-load[b], 1)
				}
			}
		}
		requireEven(func(p placement) bool { return p.Busy })
		for channel := range uint64(channels + 1) {
			requireEven(func(p placement) bool { return p.ChannelIndex == channel })
		}
	})
}
