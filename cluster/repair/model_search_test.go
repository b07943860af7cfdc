package repair_test

import (
	"fmt"
	"hash/maphash"
	"slices"
	"strings"
)

// A step is one thing that may happen next.
type step struct {
	name string
	take func(w *world) bool
}

// steps lists every step within the model's bounds.
func (m *model) steps() []step {
	var steps []step
	for a := range 3 {
		steps = append(steps, m.stepsOfNode(a)...)
		for b := range 3 {
			if a != b {
				steps = append(steps, m.stepsOfPair(a, b)...)
			}
		}
	}
	return steps
}

func (m *model) stepsOfNode(a int) (steps []step) {
	add := func(what string, take func(w *world, n *node) bool) {
		steps = append(steps, step{
			name: fmt.Sprintf("n%d %s", a+1, what),
			take: func(w *world) bool { return take(w, &w.nodes[a]) },
		})
	}

	add("appends an entry", func(_ *world, n *node) bool { return m.propose(n) })
	add("restarts", func(_ *world, n *node) bool { return m.restart(n) })
	add("restarts without its state", func(_ *world, n *node) bool { return m.restartWithoutState(n) })
	add("appends its own barrier", func(_ *world, n *node) bool { return m.askBarrier(n, n) })
	add("ends its doubt", m.endDoubt)

	for term := range m.terms {
		add(fmt.Sprintf("falls back to term %d", term), func(w *world, n *node) bool { return m.loseVote(w, n, term) })
	}

	for index := uint8(1); index <= m.entries; index++ {
		add(fmt.Sprintf("has the payload of entry %d damaged", index), func(w *world, n *node) bool {
			return m.damageEntry(w, n, index, payloadLost)
		})
		add(fmt.Sprintf("has the header of entry %d damaged", index), func(w *world, n *node) bool {
			return m.damageEntry(w, n, index, headerLost)
		})
		add(fmt.Sprintf("restarts and cuts its log at entry %d", index), func(_ *world, n *node) bool {
			return m.restartAndCut(n, index)
		})
		add(fmt.Sprintf("loses its log from entry %d", index), func(w *world, n *node) bool {
			return m.loseEnd(w, n, index)
		})
		for term := range m.terms {
			add(fmt.Sprintf("loses its log from entry %d and falls back to term %d", index, term), func(w *world, n *node) bool {
				return m.loseEndAndVote(w, n, index, term)
			})
		}
	}
	return steps
}

func (m *model) stepsOfPair(a, b int) (steps []step) {
	add := func(what string, take func(w *world, n, peer *node) bool) {
		steps = append(steps, step{
			name: fmt.Sprintf("n%d %s n%d", a+1, what, b+1),
			take: func(w *world) bool { return take(w, &w.nodes[a], &w.nodes[b]) },
		})
	}

	add("replicates to", m.replicate)
	add("learns the term of", func(_ *world, n, peer *node) bool { return m.learnTerm(n, peer) })
	add("asks for a barrier from", func(_ *world, n, peer *node) bool { return m.askBarrier(n, peer) })
	add("repairs its lost end from", func(_ *world, n, peer *node) bool { return m.repairEnd(n, peer) })

	for term := uint8(1); term <= m.terms; term++ {
		add(fmt.Sprintf("wins term %d with the vote of", term), func(w *world, n, peer *node) bool {
			return m.elect(w, n, peer, term)
		})
	}
	for index := uint8(1); index <= m.entries; index++ {
		add(fmt.Sprintf("repairs entry %d from", index), func(_ *world, n, peer *node) bool {
			return m.repair(n, peer, index)
		})
	}
	return steps
}

// A result is what a search has found.
type result struct {
	states    int
	violation outcome  // running if there is none
	run       []string // the names of the steps that lead to the violation
}

// search visits every reachable world, until one breaks a promise. It goes breadth first, so it finds a shortest run.
func (m *model) search() result {
	// An arrival says how a world was first reached. The first one belongs to the empty world.
	type arrival struct{ from, step int32 }
	type visit struct {
		world   world
		arrival int32
	}

	steps := m.steps()
	arrivals := []arrival{{}}
	seen := map[uint64]struct{}{new(world).fingerprint(): {}}
	next := new(world)

	for queue := []visit{{}}; len(queue) > 0; queue = queue[1:] {
		current := queue[0]
		for i, s := range steps {
			*next = current.world
			if !s.take(next) || *next == current.world {
				continue
			}
			next.checkApplied()

			fingerprint := next.fingerprint()
			if _, ok := seen[fingerprint]; ok {
				continue
			}
			seen[fingerprint] = struct{}{}
			arrivals = append(arrivals, arrival{current.arrival, int32(i)})
			newest := int32(len(arrivals) - 1)

			if next.outcome == running {
				queue = append(queue, visit{*next, newest})
				continue
			}
			if next.outcome == lostWithAlarm {
				continue
			}

			var run []string
			for at := newest; at > 0; at = arrivals[at].from {
				run = append(run, steps[arrivals[at].step].name)
			}
			slices.Reverse(run)
			return result{
				states:    len(seen),
				violation: next.outcome,
				run:       run,
			}
		}
	}
	return result{states: len(seen)}
}

var fingerprintSeed = maphash.MakeSeed()

// fingerprint identifies a world. It adds up the hashes of the nodes, so that worlds which differ only in the names of
// their nodes count as one.
func (w *world) fingerprint() uint64 {
	sum := maphash.Comparable(fingerprintSeed, w.history)
	for _, n := range w.nodes {
		sum += maphash.Comparable(fingerprintSeed, n)
	}
	return sum
}

// replay takes the named steps. It returns the last world, and a trace with a line for each step.
func (m *model) replay(run []string) (world, string, error) {
	steps := m.steps()
	var w world
	var trace strings.Builder
	for _, name := range run {
		i := slices.IndexFunc(steps, func(s step) bool { return s.name == name })
		if i < 0 || w.outcome != running || !steps[i].take(&w) {
			return w, trace.String(), fmt.Errorf("the step %q is not possible", name)
		}
		w.checkApplied()
		fmt.Fprintf(&trace, "%-56s %-30v %-30v %v\n", name, w.nodes[0], w.nodes[1], w.nodes[2])
	}
	return w, trace.String(), nil
}

// String shows a node like "t2 [1* 2?] leads". The brackets hold the terms of its entries. A star marks those that it knows
// to be committed, and a question mark those that are damaged.
func (n node) String() string {
	var entries []string
	for index := uint8(1); index <= n.last; index++ {
		text := fmt.Sprint(n.log[index].term)
		if index <= n.committed {
			text += "*"
		}
		if !n.canRead(index) {
			text += "?"
		}
		entries = append(entries, text)
	}

	text := fmt.Sprintf("t%d %v", n.term, entries)
	if n.leads {
		text += " leads"
	}
	if n.inDoubt {
		text += " in doubt"
	}
	return text
}

func (o outcome) String() string {
	return [...]string{
		running:       "no promise is broken",
		lostWithAlarm: "an election of last resort loses a committed entry",
		twoLeaders:    "a term has two leaders",
		entryLost:     "a leader lacks a committed entry",
		entryReplaced: "a node applies another entry in the place of a committed one",
	}[o]
}
