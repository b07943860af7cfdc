package expr

import (
	"cmp"
	"crypto/sha256"
	"encoding/hex"
	"errors"
	"fmt"
	"maps"
	"math/big"
	"slices"
	"strings"

	"cel.dev/cel-go/common/ast"
	"cel.dev/cel-go/common/types"
)

// extra is a function that CEL's standard library lacks. Those for strings have the names of CEL's string extension.
type extra struct {
	global   bool         // it is called as f(a), not as a.f()
	operands []types.Kind // with the receiver
	optional int          // the number of operands at the end that may be left out
	result   types.Kind
	call     function
}

const (
	text = types.StringKind

	without = "without"
	toJSON  = "json"
)

var extras = map[string]extra{
	"lowerAscii": {operands: []types.Kind{text}, result: text, call: mapASCII('A', 'a')},
	"upperAscii": {operands: []types.Kind{text}, result: text, call: mapASCII('a', 'A')},
	"substring":  {operands: []types.Kind{text, number, number}, optional: 1, result: text, call: substring},
	"replace":    {operands: []types.Kind{text, text, text}, result: text, call: replace},
	"split":      {operands: []types.Kind{text, text}, result: types.ListKind, call: split},
	"join":       {operands: []types.Kind{types.ListKind, text}, optional: 1, result: text, call: join},
	"slice":      {operands: []types.Kind{types.ListKind, number, number}, result: types.ListKind, call: slice},
	"toFixed":    {operands: []types.Kind{number, number}, result: text, call: toFixed},
	"merge":      {operands: []types.Kind{types.MapKind, types.MapKind}, result: types.MapKind, call: merge},
	"sha256":     {global: true, operands: []types.Kind{text}, result: text, call: hash},
	toJSON:       {global: true, operands: []types.Kind{unknown}, result: text, call: jsonText},
}

// extraCall checks a call of one of the extras or of without. It returns false for any other call.
func (c *checker) extraCall(e ast.Expr, operands []types.Kind) (staticType, bool) {
	name, member := e.AsCall().FunctionName(), e.AsCall().IsMemberFunction()
	if name == without {
		if !member || len(operands) < 2 {
			return c.fail(e, errWithoutPaths), true
		}
		if !mayBe(operands[0], types.MapKind) && operands[0] != types.ListKind {
			return c.cannotTake(e, name, operands[0]), true
		}
		return scalar(operands[0]), true
	}

	f, ok := extras[name]
	switch {
	case !ok:
		return staticType{}, false
	case f.global && member:
		return c.fail(e, fmt.Errorf("write %s(x)", name)), true
	case !f.global && !member:
		return c.fail(e, fmt.Errorf("write x.%s(…)", name)), true
	case len(operands) > len(f.operands) || len(operands) < len(f.operands)-f.optional,
		!slices.EqualFunc(f.operands[:len(operands)], operands, mayBe):
		return c.cannotTake(e, name, operands...), true
	}
	return scalar(f.result), true
}

// checked wraps the function in a run-time check of its operands, whose types may depend on the event.
func (f extra) checked(name string) function {
	return func(m *meter, args []any) (any, error) {
		for i, arg := range args {
			if want := f.operands[i]; want != unknown && kindOf(arg) != kindNames[want] {
				return nil, mismatch(name, args...)
			}
		}
		return f.call(m, args)
	}
}

func mapASCII(from, to byte) function {
	return func(m *meter, args []any) (any, error) {
		if err := m.charge(len(args[0].(string)) / searchedPerUnit); err != nil {
			return nil, err
		}

		mapped := []byte(args[0].(string))
		for i, b := range mapped {
			if b >= from && b <= from+'z'-'a' {
				mapped[i] = b - from + to
			}
		}
		return string(mapped), nil
	}
}

// substring indexes by character. Unlike CEL's version, it clamps the indexes to the end of the string, so it can be used
// to truncate text.
func substring(m *meter, args []any) (any, error) {
	s := args[0].(string)
	if err := m.charge(len(s) / searchedPerUnit); err != nil {
		return nil, err
	}

	offsets := []int{0, len(s)}
	for i, arg := range args[1:] {
		n, ok := nonNegativeInt(arg)
		if !ok {
			return nil, problem("substring needs whole numbers from 0 on")
		}
		offsets[i] = offsetOf(s, n)
	}
	return s[offsets[0]:max(offsets[0], offsets[1])], nil
}

// nonNegativeInt converts an index or a count. It returns false unless the number is a non-negative int64.
func nonNegativeInt(operand any) (int64, bool) {
	n := operand.(*big.Rat)
	return n.Num().Int64(), n.IsInt() && n.Sign() >= 0 && n.Num().IsInt64()
}

// slice returns a part of a list. Like substring, it clamps the indexes to the end.
func slice(m *meter, args []any) (any, error) {
	list := args[0].([]any)
	var bounds [2]int64
	for i, arg := range args[1:] {
		n, ok := nonNegativeInt(arg)
		if !ok {
			return nil, problem("slice needs whole numbers from 0 on")
		}
		bounds[i] = min(n, int64(len(list)))
	}

	items := list[bounds[0]:max(bounds[0], bounds[1])]
	if err := m.charge(len(items)); err != nil {
		return nil, err
	}
	return append([]any{}, items...), nil
}

// toFixed formats a number with a fixed number of decimals, rounding halves away from zero.
func toFixed(m *meter, args []any) (any, error) {
	const maxDecimals = 18
	n := args[0].(*big.Rat)
	decimals, ok := nonNegativeInt(args[1])
	if !ok || decimals > maxDecimals {
		return nil, problem(fmt.Sprintf("toFixed needs a whole number from 0 to %d", maxDecimals))
	}

	if err := m.charge(fractionCost); err != nil {
		return nil, err
	}
	if err := m.chargeWords(2 * words(n)); err != nil {
		return nil, err
	}

	written := n.FloatString(int(decimals))
	if strings.Trim(written, "-0.") == "" { // avoid "-0.00"
		return strings.TrimPrefix(written, "-"), nil
	}
	return written, nil
}

// offsetOf returns the offset of a character in bytes, or the length of s if it has too few.
func offsetOf(s string, character int64) int {
	for offset := range s {
		if character == 0 {
			return offset
		}
		character--
	}
	return len(s)
}

// count charges for searching s, and returns the number of occurrences of part.
func (m *meter) count(s, part string) (int, error) {
	if err := m.charge(len(s) / searchedPerUnit * (1 + len(part)/bytesPerUnit)); err != nil {
		return 0, err
	}
	return strings.Count(s, part), nil
}

func replace(m *meter, args []any) (any, error) {
	s, old, with := args[0].(string), args[1].(string), args[2].(string)
	n, err := m.count(s, old)
	if err != nil {
		return nil, err
	}
	if err := m.charge(n/searchedPerUnit + n*len(with)/bytesPerUnit); err != nil {
		return nil, err
	}
	return strings.ReplaceAll(s, old, with), nil
}

func split(m *meter, args []any) (any, error) {
	s, separator := args[0].(string), args[1].(string)
	n, err := m.count(s, separator)
	if err != nil {
		return nil, err
	}
	if err := m.charge(n); err != nil {
		return nil, err
	}

	parts := make([]any, 0, n+1)
	for part := range strings.SplitSeq(s, separator) {
		parts = append(parts, part)
	}
	return parts, nil
}

func join(m *meter, args []any) (any, error) {
	list, separator := args[0].([]any), ""
	if len(args) > 1 {
		separator = args[1].(string)
	}
	if err := m.charge(len(list)); err != nil {
		return nil, err
	}

	parts, size := make([]string, len(list)), 0
	for i, item := range list {
		part, ok := item.(string)
		if !ok {
			return nil, problem("join needs a list of strings; convert its items with map(x, string(x))")
		}
		parts[i] = part
		size += len(part) + len(separator)
	}

	if err := m.charge(size / bytesPerUnit); err != nil {
		return nil, err
	}
	return strings.Join(parts, separator), nil
}

func hash(m *meter, args []any) (any, error) {
	if err := m.charge(1 + textCost(args[0])); err != nil {
		return nil, err
	}
	sum := sha256.Sum256([]byte(args[0].(string)))
	return hex.EncodeToString(sum[:]), nil
}

func jsonText(m *meter, args []any) (any, error) {
	affordable := int(MaxCost-min(m.spent, MaxCost)) * encodedPerUnit
	encoded, err := m.encode(args[0], affordable)
	if errors.Is(err, errTooLarge) {
		return nil, m.charge(MaxCost + 1)
	}
	if err != nil {
		return nil, cmp.Or(m.charge(failedJSONCost), err)
	}
	return string(encoded), m.charge(len(encoded) / encodedPerUnit)
}

// merge returns the entries of both maps. Those of the second win.
func merge(m *meter, args []any) (any, error) {
	merged, err := m.copyOf(args[0])
	if err != nil {
		return nil, err
	}

	second, err := m.copyOf(args[1])
	maps.Copy(merged, second)
	return merged, err
}

const errKeyNotString problem = "a key of a map is not a string; convert it with string()"

// copyOf returns a shallow copy of a map or a table.
func (m *meter) copyOf(v any) (map[string]any, error) {
	if err := m.charge(sizeOf(v)); err != nil {
		return nil, err
	}

	copied := make(map[string]any, sizeOf(v))
	switch v := v.(type) {
	case map[string]any:
		keyBytes := 0
		for key, item := range v {
			copied[key] = item
			keyBytes += len(key)
		}
		return copied, m.charge(keyBytes / bytesPerUnit)
	case table:
		// Go backwards, so that the first of two equal keys wins, as it does in a lookup.
		for i, key := range slices.Backward(v.keys) {
			name, ok := key.(string)
			if !ok {
				return nil, errKeyNotString
			}

			// Charge for every key, because a table can hold the same large key many times.
			if err := m.charge(textCost(key)); err != nil {
				return nil, err
			}
			copied[name] = v.values[i]
		}
	}
	return copied, nil
}
