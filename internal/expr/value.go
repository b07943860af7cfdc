package expr

import (
	"bytes"
	"encoding/json"
	"errors"
	"math/big"
	"slices"
	"strings"

	"cel.dev/cel-go/common/types"
	"cel.dev/cel-go/common/types/ref"

	"penstock/internal/fields"
)

// A value is nil, a bool, a string, a number, a []any, a map[string]any or a table. Bytes, timestamps, durations and
// types are a ref.Val of the library. Inside lists and maps, a number of the event is still a json.Number: see load.
//
// An object of the event stays a *fields.Object for as long as the expression only looks up fields in it. Every other
// operand gets it as a map: see compiler.container.

// table is a map that the expression has built. Its keys may have any type.
type table struct{ keys, values []any }

// errMissing is the result of using a missing or null field. It spreads like an error, and ends as NoMatch.
var errMissing = errors.New("a field is missing or null")

// missingAt is errMissing with its position, for an expression that builds a value.
type missingAt struct{ message string }

func (e *missingAt) Error() string { return e.message }
func (e *missingAt) Unwrap() error { return errMissing }

// problem is an evaluation error to which no position has been added yet. It must not quote the event.
type problem string

func (p problem) Error() string { return string(p) }

// mismatch is the error for operands that an operation cannot take. It names only their types.
func mismatch(operation string, operands ...any) error {
	kinds := make([]string, len(operands))
	for i, v := range operands {
		if v == nil {
			return errMissing
		}
		kinds[i] = kindOf(v)
	}
	return cannotTake(operation, kinds)
}

func cannotTake(operation string, kinds []string) problem {
	message := operation + " cannot take this " + strings.Join(kinds, " and ")
	for _, other := range []string{"number", "bool"} {
		if operation == "+" && slices.Contains(kinds, "string") && slices.Contains(kinds, other) {
			message += "; convert the " + other + " with string()"
		}
	}
	return problem(message)
}

func kindOf(v any) string {
	switch v.(type) {
	case *big.Rat, json.Number:
		return "number"
	case types.Timestamp:
		return "timestamp"
	case types.Duration:
		return "duration"
	}
	return typeOf(v).TypeName()
}

// wholeType is the result of type(x) for a whole number. It equals both int and double.
var wholeType = types.NewOpaqueType("whole number")

// typeValue implements type(v).
func typeValue(v any) ref.Type {
	if n, ok := v.(*big.Rat); ok && n.IsInt() {
		return wholeType
	}
	return typeOf(v)
}

func wholeEquals(a, b any) bool {
	return a == wholeType && (b == types.IntType || b == types.DoubleType)
}

// typeOf returns the CEL type of v. Every number is a double, as it is in CEL's mapping of JSON.
func typeOf(v any) ref.Type {
	switch v := v.(type) {
	case bool:
		return types.BoolType
	case string:
		return types.StringType
	case *big.Rat:
		return types.DoubleType
	case []any:
		return types.ListType
	case map[string]any, table:
		return types.MapType
	case ref.Val:
		return v.Type()
	}
	return types.NullType
}

func asBool(v any, err error) (bool, error) {
	if b, ok := v.(bool); ok || err != nil {
		return b && err == nil, err
	}
	if v == nil {
		return false, errMissing
	}
	return false, problem("got " + kindOf(v) + ", want true or false")
}

// load turns an item of a list or map into a value. Only the numbers that an expression uses cost anything.
func (m *meter) load(item any) (any, error) {
	return m.loadNumber(fields.Expand(item))
}

// loadNumber is like load, but it does not decode an object of the event.
func (m *meter) loadNumber(item any) (any, error) {
	if text, ok := item.(json.Number); ok {
		return m.parseNumber(string(text))
	}
	return item, nil
}

// textCost is the cost of reading v once, if it is a string or bytes.
func textCost(v any) int {
	switch v := v.(type) {
	case string:
		return len(v) / bytesPerUnit
	case types.Bytes:
		return len(v) / bytesPerUnit
	}
	return 0
}

// item returns container[key], or errMissing. Only a map has fields, and only a list has indexes.
func (m *meter) item(container, key any) (any, error) {
	item, err := m.unloadedItem(container, key)
	if err != nil {
		return nil, err
	}
	return m.load(item)
}

// unloadedItem is like item, but does not pass the result through load.
func (m *meter) unloadedItem(container, key any) (any, error) {
	switch c := container.(type) {
	case *fields.Object:
		if err := m.charge(textCost(key)); err != nil {
			return nil, err
		}
		if name, ok := key.(string); ok {
			if v, ok := c.Get(name); ok {
				return v, nil
			}
		}
	case map[string]any:
		if err := m.charge(textCost(key)); err != nil {
			return nil, err
		}
		if name, ok := key.(string); ok {
			if v, ok := c[name]; ok {
				return v, nil
			}
		}
	case table:
		if i, err := m.indexOf(c.keys, key); err != nil || i >= 0 {
			return c.values[max(i, 0)], err
		}
	case []any:
		n, ok := key.(*big.Rat)
		if ok && !n.IsInt() {
			return nil, problem("the index is not a whole number")
		}
		if ok && n.Sign() >= 0 && n.Num().IsInt64() && n.Num().Int64() < int64(len(c)) {
			return c[n.Num().Int64()], nil
		}
	}
	return nil, errMissing
}

// indexOf returns the index of v in the list, or -1 if it is not there.
func (m *meter) indexOf(list []any, v any) (int, error) {
	if len(list) == 0 {
		return -1, nil
	}
	if err := m.charge(len(list)); err != nil {
		return -1, err
	}

	for i, item := range list {
		if same, err := m.equal(item, v); same || err != nil {
			return i, err
		}
	}
	return -1, nil
}

// items returns the items of a list, or the keys of a map. Sorting keeps the cost of a loop the same on every node.
func (m *meter) items(v any) ([]any, error) {
	switch v := v.(type) {
	case []any:
		return v, nil
	case table:
		return v.keys, nil
	case map[string]any:
		if err := m.charge(len(v)); err != nil {
			return nil, err
		}
		keys, size := make([]any, 0, len(v)), 0
		for key := range v {
			keys = append(keys, key)
			size += len(key)
		}

		if err := m.charge(size / bytesPerUnit); err != nil {
			return nil, err
		}
		slices.SortFunc(keys, func(a, b any) int { return strings.Compare(a.(string), b.(string)) })
		return keys, nil
	}
	return nil, mismatch("a loop", v)
}

// equal compares two values or items. Values of different types are not equal.
func (m *meter) equal(a, b any) (same bool, err error) {
	if a, err = m.load(a); err != nil {
		return false, err
	}
	if b, err = m.load(b); err != nil {
		return false, err
	}

	if typeOf(a).TypeName() != typeOf(b).TypeName() {
		return false, nil
	}

	if err := m.charge(min(textCost(a), textCost(b))); err != nil {
		return false, err
	}
	switch a := a.(type) {
	case *big.Rat:
		order, err := m.compareNumbers(a, b.(*big.Rat))
		return order == 0, err
	case []any:
		return m.equalLists(a, b.([]any))
	case map[string]any, table:
		return m.equalMaps(a, b)
	case types.Bytes:
		return bytes.Equal(a, b.(types.Bytes)), nil
	case ref.Val:
		return a.Equal(b.(ref.Val)) == types.True || wholeEquals(a, b) || wholeEquals(b, a), nil
	}
	return a == b, nil
}

func (m *meter) equalLists(a, b []any) (bool, error) {
	if len(a) != len(b) {
		return false, nil
	}
	if err := m.charge(len(a)); err != nil {
		return false, err
	}

	for i := range a {
		if same, err := m.equal(a[i], b[i]); !same || err != nil {
			return false, err
		}
	}
	return true, nil
}

func (m *meter) equalMaps(a, b any) (bool, error) {
	if sizeOf(a) != sizeOf(b) {
		return false, nil
	}

	keys, err := m.items(a)
	if err != nil {
		return false, err
	}
	for _, key := range keys {
		x, err := m.item(a, key)
		if err != nil {
			return false, err
		}
		y, err := m.item(b, key)
		if err != nil {
			return false, ignoreMissing(err)
		}
		if same, err := m.equal(x, y); !same || err != nil {
			return false, err
		}
	}
	return true, nil
}

// sizeOf implements size(v), which counts the characters of a string. It returns -1 for a value without a size.
func sizeOf(v any) int {
	switch v := v.(type) {
	case string:
		return len([]rune(v))
	case types.Bytes:
		return len(v)
	case []any:
		return len(v)
	case map[string]any:
		return len(v)
	case table:
		return len(v.keys)
	}
	return -1
}

func ignoreMissing(err error) error {
	if errors.Is(err, errMissing) {
		return nil
	}
	return err
}
