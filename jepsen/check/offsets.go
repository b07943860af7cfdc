package check

import (
	"fmt"
	"math"
	"slices"
	"strings"
	"time"

	"github.com/anishathalye/porcupine"

	"penstock/jepsen/history"
	"penstock/jepsen/oracle"
)

// linearizableTimeout limits the search for one partition; past it the result is UNKNOWN.
const linearizableTimeout = 5 * time.Second

// checkOffsets verifies that the records of each source partition are numbered 1, 2, 3, … without gaps or duplicates, up to
// at least the highest offset that was acknowledged or read.
func checkOffsets(in Input, f *facts) *Result {
	r := newResult("source offsets")
	reached := map[string]uint64{} // source/partition -> highest certain offset
	for _, p := range f.pairs {
		if p.invoke == nil || p.complete == nil || p.complete.Type != history.OK {
			continue
		}

		o := p.invoke.Offset
		if readsOffset(p.invoke.F) {
			o = p.complete.Offset
		}
		if o != nil && (p.invoke.F == history.WriteOffset || readsOffset(p.invoke.F)) {
			name := p.invoke.Source + "/" + p.invoke.Partition
			reached[name] = max(reached[name], o.Position)
		}
	}
	if len(reached) == 0 {
		return r.compared(0, !writesOffsets(in), noOffsets)
	}

	channel := offsetsChannel(f)
	stored := map[string][]uint64{}
	for _, s := range f.stored(channel) {
		if n, ok := number(s.ID); ok && strings.Contains(s.ID, "/") { // not a probe, which carries no source offset
			name := s.ID[:strings.LastIndexByte(s.ID, '/')]
			stored[name] = append(stored[name], n)
		}
	}

	if len(f.final[channel]) == 0 {
		r.unknown("channel %s was not read whole", channel)
		return r
	}
	checkFinalOffsets(r, in, f, channel)

	for _, name := range sortedKeys(reached) {
		r.Numbers["partitions"]++
		numbers := slices.Clone(stored[name])
		source, _, _ := strings.Cut(name, "/")

		top := reached[name]
		for _, n := range numbers {
			top = max(top, n)
		}

		// Records that retention may have deleted do not count as gaps.
		for n := uint64(1); n <= top; n++ {
			if !slices.Contains(stored[name], n) && f.mayBeGone(key{channel, "/jepsen/" + source, fmt.Sprintf("%s/%d", name, n)}) {
				r.Numbers["may be gone"]++
				numbers = append(numbers, n)
			}
		}

		slices.Sort(numbers)
		for i, n := range numbers {
			if n != uint64(i)+1 {
				r.fail("%s: record %d where %d is due (gap or duplicate)", name, n, i+1)
				break
			}
		}
		if uint64(len(numbers)) < reached[name] {
			r.fail("%s: offset %d was committed, but only %d records are stored", name, reached[name], len(numbers))
		}
	}

	return r
}

// offsetsName is the channel whose writers commit source offsets.
const offsetsName = "offsets"

const noOffsets = "the workload has no source offsets"

func writesOffsets(in Input) bool { return slices.Contains(in.Expect.Channels, offsetsName) }

func readsOffset(f string) bool { return f == history.ReadOffset || f == history.FinalOffset }

// checkFinalOffsets verifies that each node's final offset for every partition matches the log and is at
// least the highest acknowledged one. Porcupine sees these reads too, but may time out.
func checkFinalOffsets(r *Result, in Input, f *facts, channel string) {
	acked := map[string]uint64{}
	read := map[string]map[string]*history.Offset{} // node -> partition
	for _, p := range f.pairs {
		if p.invoke == nil || p.complete == nil || p.complete.Type != history.OK {
			continue
		}
		name := p.invoke.Source + "/" + p.invoke.Partition
		switch p.invoke.F {
		case history.WriteOffset:
			acked[name] = max(acked[name], p.invoke.Offset.Position)
		case history.FinalOffset:
			if read[p.invoke.Node] == nil {
				read[p.invoke.Node] = map[string]*history.Offset{}
			}
			read[p.invoke.Node][name] = p.complete.Offset
		}
	}

	if len(read) < max(1, in.Expect.MinFinalRead) {
		r.unknown("the offsets of all partitions were read at the end on %d nodes", len(read))
	}

	logged := map[string]oracle.Offset{}
	if state := oracle.Apply(oracle.Union(in.Logs, committedIndex(in.Observations))); state.First <= 2 {
		logged = state.Offsets
	}

	for _, node := range sortedKeys(read) {
		for _, name := range sortedKeys(acked) {
			o, ok := read[node][name]
			if !ok {
				r.unknown("%s: the offset was not read on %s at the end", name, node)
				continue
			}

			r.Numbers["read at the end"]++
			source, partition, _ := strings.Cut(name, "/")
			says, known := logged[channel+" "+source+" "+partition]
			switch {
			case o == nil:
				r.fail("%s: offset %d was acknowledged, and %s knows of none at the end", name, acked[name], node)
			case o.Position < acked[name]:
				r.fail("%s: offset %d was acknowledged, and %s gives %d at the end", name, acked[name], node, o.Position)
			case known && o.Position != says.Position:
				r.fail("%s: %s gives offset %d at the end, the log says %d", name, node, o.Position, says.Position)
			case known && (o.Record != says.Record || o.Closed != says.Closed):
				r.fail("%s: %s gives record %d, closed %v at the end, the log says %d, %v", name, node, o.Record, o.Closed, says.Record, says.Closed)
			}
		}
	}
}

func offsetsChannel(f *facts) string {
	for _, p := range f.pairs {
		if p.invoke != nil && p.invoke.F == history.WriteOffset {
			return p.invoke.Channel
		}
	}
	return ""
}

// registerInput is a read or a write of the register.
type registerInput struct {
	write bool
	value int64
}

// register models the offset of one source partition as a number that only increases. It is -1 while there is no offset.
var register = porcupine.Model{
	Init: func() any { return int64(-1) },
	Step: func(state, input, output any) (bool, any) {
		at, in := state.(int64), input.(registerInput)
		if in.write {
			return true, max(at, in.value) // merge by maximum (I7)
		}
		return output.(int64) == at, at
	},
	Equal:             func(a, b any) bool { return a == b },
	DescribeOperation: func(in, out any) string { return fmt.Sprintf("%+v -> %v", in, out) },
}

// checkLinearizable verifies that each partition's commits and reads behave like a single register. A commit with an
// unknown outcome may take effect at any later time, or never.
func checkLinearizable(in Input, f *facts) *Result {
	r := newResult("linearizable offsets")
	partitions := map[string][]porcupine.Operation{}
	clients := map[string]int{}
	for _, k := range sortedOps(f) {
		p := f.pairs[k]
		op, ok := operation(p)
		if !ok {
			continue
		}

		if _, known := clients[p.invoke.Client]; !known {
			clients[p.invoke.Client] = len(clients)
		}
		op.ClientId = clients[p.invoke.Client]
		name := p.invoke.Source + "/" + p.invoke.Partition
		partitions[name] = append(partitions[name], op)
	}

	for _, name := range sortedKeys(partitions) {
		r.Numbers["partitions"]++
		r.Numbers["operations"] += int64(len(partitions[name]))
		switch porcupine.CheckOperationsTimeout(register, partitions[name], linearizableTimeout) {
		case porcupine.Illegal:
			r.fail("%s: %d operations are not linearizable", name, len(partitions[name]))
		case porcupine.Unknown:
			r.unknown("%s: no response for %d operations within %v", name, len(partitions[name]), linearizableTimeout)
		}
	}

	return r.compared(len(partitions), !writesOffsets(in), noOffsets)
}

func sortedOps(f *facts) []opKey {
	keys := make([]opKey, 0, len(f.pairs))
	for k, p := range f.pairs {
		if p.invoke != nil && (p.invoke.F == history.WriteOffset || readsOffset(p.invoke.F)) {
			keys = append(keys, k)
		}
	}
	slices.SortFunc(keys, func(a, b opKey) int { return int(f.pairs[a].invoke.T - f.pairs[b].invoke.T) })
	return keys
}

// operation converts a request for Porcupine. It returns false if the request neither changed nor observed the register.
func operation(p pair) (porcupine.Operation, bool) {
	op := porcupine.Operation{Call: p.invoke.T, Return: math.MaxInt64}
	if p.invoke.F == history.WriteOffset {
		if p.complete != nil && p.complete.Type == history.Fail {
			return op, false
		}
		op.Input = registerInput{write: true, value: int64(p.invoke.Offset.Position)}
		op.Output = int64(0)
		if p.complete != nil && p.complete.Type == history.OK {
			op.Return = p.complete.T
		}
		return op, true
	}

	if p.complete == nil || p.complete.Type != history.OK {
		return op, false
	}

	op.Input, op.Return = registerInput{}, p.complete.T
	op.Output = int64(-1)
	if p.complete.Offset != nil {
		op.Output = int64(p.complete.Offset.Position)
	}
	return op, true
}
