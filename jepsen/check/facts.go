package check

import (
	"cmp"
	"net/http"
	"slices"
	"strconv"
	"strings"

	"penstock/jepsen/history"
)

// key names one event of a channel.
type key struct{ channel, source, id string }

// fate summarises the responses for one event.
type fate struct {
	ok, info, fail  int    // completed attempts by outcome
	open            int    // attempts without completion: unknown as well
	position        string // of the first acknowledgement
	sum             string // of the data that was written
	trait           history.Trait
	sentAt, ackedAt int64 // of the first attempt, and of the first acknowledgement
}

// facts indexes the histories by event and node.
type facts struct {
	fates map[key]*fate
	final map[string]map[string][]history.Seen // channel -> node -> what the final read showed
	live  map[string]map[string][]history.Seen // channel -> client -> pages of one reader, in order
	ops   []history.Op
	pairs map[opKey]pair
	tries map[string]tried // see triesOf

	// troubled is the set of keys, as "CHANNEL KEY", that have an event with Trait.Trouble.
	troubled map[string]bool
	dues     map[string][]history.Seen // the results of due

	// trimmed is set if resolved events below the horizon may be deleted.
	trimmed bool
	horizon uint64
	// horizonAt is an Op.T at which the committed log had reached the horizon.
	horizonAt int64
	// holes is set if the histories are truncated, so some sent events are unknown.
	holes bool
}

type opKey struct {
	client string
	seq    uint64
}

type pair struct{ invoke, complete *history.Op }

// gather pairs invocations with completions, and classifies their results.
func gather(ops []history.Op) *facts {
	f := &facts{
		fates:    map[key]*fate{},
		final:    map[string]map[string][]history.Seen{},
		live:     map[string]map[string][]history.Seen{},
		ops:      ops,
		pairs:    map[opKey]pair{},
		troubled: map[string]bool{},
		dues:     map[string][]history.Seen{},
	}

	for i := range ops {
		op := &ops[i]
		k := opKey{op.Client, op.Seq}
		p := f.pairs[k]
		if op.Type == history.Invoke {
			p.invoke = op
		} else {
			p.complete = op
		}
		f.pairs[k] = p
	}

	for i := range ops {
		op := &ops[i]
		if op.Type == history.Invoke && (op.F == history.Write || op.F == history.WriteOffset) {
			f.addWrite(f.pairs[opKey{op.Client, op.Seq}])
		}
		if op.Type == history.OK && op.F == history.FinalTail {
			addSeen(f.final, op.Channel, op.Node, op.Seen)
		}
		if op.Type == history.OK && op.F == history.Tail {
			addSeen(f.live, op.Channel, op.Client, op.Seen)
		}
	}

	return f
}

func addSeen(m map[string]map[string][]history.Seen, channel, who string, seen []history.Seen) {
	if m[channel] == nil {
		m[channel] = map[string][]history.Seen{}
	}
	m[channel][who] = append(m[channel][who], seen...)
}

func (f *facts) addWrite(p pair) {
	for i, id := range p.invoke.IDs {
		k := key{p.invoke.Channel, "/jepsen/" + p.invoke.Client, id}
		e := f.fates[k]
		if e == nil {
			e = &fate{sentAt: p.invoke.T}
			f.fates[k] = e
		}

		if i < len(p.invoke.Sums) {
			e.sum = p.invoke.Sums[i]
		}
		if i < len(p.invoke.Traits) {
			e.trait = p.invoke.Traits[i]
			if e.trait.Trouble != "" {
				f.troubled[k.channel+" "+e.trait.Key] = true
			}
		}

		switch {
		case p.complete == nil:
			e.open++
		case p.complete.Type == history.Fail:
			e.fail++
		case p.complete.Type == history.Info:
			e.info++
		default:
			e.ok++
			if e.ackedAt == 0 {
				e.ackedAt = p.complete.T
			}
			if i < len(p.complete.Acks) && e.position == "" {
				e.position = ackPosition(p.complete.Acks[i])
			}
		}
	}
}

// fateOf takes an event as "SOURCE ID". It returns nil for an event that was never sent.
func (f *facts) fateOf(channel, event string) *fate {
	source, id, _ := strings.Cut(event, " ")
	return f.fates[key{channel, source, id}]
}

// ackPosition returns the acknowledged position of an event. For a duplicate, it is the position of the original.
func ackPosition(a history.Ack) string { return cmp.Or(a.DuplicateOf, a.Position) }

// comparePositions orders INDEX.ORD as the log does.
func comparePositions(a, b string) int {
	ai, ao := splitPosition(a)
	bi, bo := splitPosition(b)
	return cmp.Or(cmp.Compare(ai, bi), cmp.Compare(ao, bo))
}

func splitPosition(s string) (index, ordinal uint64) {
	is, os, _ := strings.Cut(s, ".")
	index, _ = strconv.ParseUint(is, 10, 64)
	ordinal, _ = strconv.ParseUint(os, 10, 64)
	return index, ordinal
}

// stored returns the union of all final reads of a channel, in log order. In a trimmed run it includes
// earlier reads. checkDivergence verifies separately that the nodes agree.
func (f *facts) stored(channel string) []history.Seen {
	byPosition := f.shown(channel)
	if f.trimmed {
		for _, seen := range f.live[channel] {
			for _, s := range seen {
				byPosition[s.Position] = s
			}
		}
	}

	all := make([]history.Seen, 0, len(byPosition))
	for _, s := range byPosition {
		all = append(all, s)
	}
	slices.SortFunc(all, func(a, b history.Seen) int { return comparePositions(a.Position, b.Position) })
	return all
}

// shown returns the union of all final reads of a channel, by position.
func (f *facts) shown(channel string) map[string]history.Seen {
	byPosition := map[string]history.Seen{}
	for _, seen := range f.final[channel] {
		for _, s := range seen {
			byPosition[s.Position] = s
		}
	}
	return byPosition
}

// due returns the events that must be delivered: all stored ones and, in a trimmed run, all acknowledged
// ones. The caller must not change them.
func (f *facts) due(channel string) []history.Seen {
	if f.dues[channel] == nil {
		f.dues[channel] = f.findDue(channel)
	}
	return f.dues[channel]
}

func (f *facts) findDue(channel string) []history.Seen {
	all := f.stored(channel)
	if !f.trimmed {
		return all
	}

	have := map[key]bool{}
	for _, s := range all {
		have[key{channel, s.Source, s.ID}] = true
	}

	for k, e := range f.fates {
		if k.channel == channel && e.ok > 0 && !have[k] {
			all = append(all, history.Seen{Source: k.source, ID: k.id, Position: e.position, Sum: e.sum})
		}
	}

	slices.SortFunc(all, func(a, b history.Seen) int { return comparePositions(a.Position, b.Position) })
	return all
}

// counted returns bounds for a channel's accepted events. The upper bound includes events possibly deleted before
// any read.
func (f *facts) counted(channel string) (least, most uint64) {
	due := f.due(channel)
	have := map[key]bool{}
	for _, s := range due {
		have[key{channel, s.Source, s.ID}] = true
	}

	least = uint64(len(due))
	most = least
	for k := range f.fates {
		if k.channel == channel && !have[k] && f.mayBeGone(k) {
			most++
		}
	}
	return least, most
}

func sortedKeys[K cmp.Ordered, V any](m map[K]V) []K {
	keys := make([]K, 0, len(m))
	for k := range m {
		keys = append(keys, k)
	}
	slices.Sort(keys)
	return keys
}

// number returns the counter at the end of an event id: NAME-7 or SOURCE/PARTITION/7.
func number(id string) (uint64, bool) {
	i := strings.LastIndexAny(id, "-/")
	n, err := strconv.ParseUint(id[i+1:], 10, 64)
	return n, err == nil
}

// unbrokenFinal returns, by node, what the final read of a channel showed after its last 410. A read can find an old event that
// is still needed, and then a gap whose end depends on the time of the read.
func (f *facts) unbrokenFinal(channel string) map[string][]history.Seen {
	byNode := map[string][]history.Seen{}
	for _, op := range f.ops {
		if op.F != history.FinalTail || op.Channel != channel {
			continue
		}

		if op.Type == history.OK {
			byNode[op.Node] = append(byNode[op.Node], op.Seen...)
		} else if op.Status == http.StatusGone && len(byNode[op.Node]) > 0 {
			byNode[op.Node] = nil
		}
	}
	return byNode
}
