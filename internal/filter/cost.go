package filter

import (
	"cel.dev/cel-go/common/operators"
	"cel.dev/cel-go/common/overloads"
	"cel.dev/cel-go/common/types"
	"cel.dev/cel-go/common/types/ref"
	"cel.dev/cel-go/common/types/traits"
)

// sizeCosts charges calls for the size of their arguments. The library charges 1 for many calls on values of unknown
// type, which all JSON data has. One large event could then keep a loop with "in" busy for minutes.
type sizeCosts struct{}

// bytesPerUnit is the text that one unit of cost pays for.
const bytesPerUnit = 100

// CallCost returns nil where the library's own cost is right.
func (sizeCosts) CallCost(function, _ string, args []ref.Val, _ ref.Val) *uint64 {
	var cost uint64
	switch function {
	case overloads.Matches, overloads.Contains:
		return nil
	case operators.In:
		if args[1].Type() == types.ListType {
			cost = weigh(args[1], 0)
		}
	case operators.Equals, operators.NotEquals:
		if t := args[0].Type(); t == args[1].Type() && (t == types.ListType || t == types.MapType) {
			cost = weigh(args[0], 0)
		}
	}
	for _, arg := range args {
		cost += textCost(arg)
	}
	if cost == 0 {
		return nil
	}
	return new(cost)
}

// weigh adds the size of v, with all nested values, to sum. It stops above MaxCost.
func weigh(v ref.Val, sum uint64) uint64 {
	sum += 1 + textCost(v)
	container, ok := v.(traits.Iterable)
	if !ok {
		return sum
	}
	for it := container.Iterator(); sum <= MaxCost && it.HasNext() == types.True; {
		item := it.Next()
		sum = weigh(item, sum)
		if m, ok := v.(traits.Mapper); ok {
			sum = weigh(m.Get(item), sum)
		}
	}
	return sum
}

func textCost(v ref.Val) uint64 {
	switch text := v.(type) {
	case types.String:
		return uint64(len(text)) / bytesPerUnit
	case types.Bytes:
		return uint64(len(text)) / bytesPerUnit
	}
	return 0
}
