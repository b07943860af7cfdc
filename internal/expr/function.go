package expr

import (
	"fmt"
	"math/big"
	"slices"
	"strings"
	"sync"

	"cel.dev/cel-go/common/decls"
	"cel.dev/cel-go/common/functions"
	"cel.dev/cel-go/common/operators"
	"cel.dev/cel-go/common/overloads"
	"cel.dev/cel-go/common/stdlib"
	"cel.dev/cel-go/common/types"
	"cel.dev/cel-go/common/types/ref"
)

// function computes a value from its operands. The caller has paid one unit.
type function func(m *meter, args []any) (any, error)

// declarations has the functions and operators of CEL's standard library, by name.
var declarations = sync.OnceValue(func() map[string]*decls.FunctionDecl {
	byName := map[string]*decls.FunctionDecl{}
	for _, f := range stdlib.Functions() {
		if !f.IsDeclarationDisabled() {
			byName[f.Name()] = f
		}
	}
	return byName
})

// shownName returns a function's name or an operator's symbol, as the user writes it.
func shownName(name string) string {
	switch name {
	case operators.Index:
		return "[]"
	case operators.Conditional:
		return "?:"
	}
	if symbol, ok := operators.FindReverse(name); ok {
		return symbol
	}
	return name
}

// functionNamed returns an extra, or a function or operator of CEL's standard library. Numbers, lists and maps are handled here,
// and all other operands by the library.
func functionNamed(name string) (function, error) {
	if f, ok := extras[name]; ok {
		return f.checked(name), nil
	}

	shown := shownName(name)
	fallback, err := libraryFunction(name, shown)
	if err != nil {
		return nil, err
	}
	if takesZone[name] {
		return inZone(fallback), nil
	}

	switch name {
	case operators.Equals, operators.NotEquals:
		return func(m *meter, args []any) (any, error) {
			same, err := m.equal(args[0], args[1])
			return same == (name == operators.Equals), err
		}, nil
	case operators.Less, operators.LessEquals, operators.Greater, operators.GreaterEquals:
		return comparison(shown, fallback), nil
	case operators.Add, operators.Subtract, operators.Multiply, operators.Divide, operators.Modulo:
		return arithmetic(name, fallback), nil
	case overloads.TypeConvertInt, overloads.TypeConvertUint, overloads.TypeConvertDouble:
		return conversion(name, fallback), nil
	case operators.Negate, overloads.TypeConvertString:
		return ofNumber(name, fallback), nil
	case operators.In:
		return contained, nil
	case overloads.Size:
		return size, nil
	case overloads.Contains:
		return search(fallback), nil
	case overloads.TypeConvertDyn:
		return func(_ *meter, args []any) (any, error) { return args[0], nil }, nil
	case overloads.TypeConvertType:
		return func(_ *meter, args []any) (any, error) { return typeValue(args[0]), nil }, nil
	}
	return fallback, nil
}

// both returns the first two operands, and reports whether both have the type T.
func both[T any](args []any) (a, b T, ok bool) {
	a, first := args[0].(T)
	b, second := args[1].(T)
	return a, b, first && second
}

func comparison(symbol string, fallback function) function {
	// holds has the operator's result for less, equal and greater, in that order.
	holds := [3]bool{symbol[0] == '<', strings.HasSuffix(symbol, "="), symbol[0] == '>'}
	return func(m *meter, args []any) (any, error) {
		a, b, ok := both[*big.Rat](args)
		if !ok {
			return fallback(m, args)
		}
		order, err := m.compareNumbers(a, b)
		return holds[order+1], err
	}
}

// arithmetic returns the function for an arithmetic operator. It handles numbers and the concatenation of lists, and passes
// other operands to fallback.
func arithmetic(operator string, fallback function) function {
	return func(m *meter, args []any) (any, error) {
		if a, b, ok := both[*big.Rat](args); ok {
			return m.compute(operator, a, b)
		}

		a, b, ok := both[[]any](args)
		if !ok || operator != operators.Add {
			return fallback(m, args)
		}
		if err := m.charge(len(a) + len(b)); err != nil {
			return nil, err
		}
		return slices.Concat(a, b), nil
	}
}

// conversion implements int, uint and double. The first two drop the fraction.
func conversion(name string, fallback function) function {
	return func(m *meter, args []any) (any, error) {
		var err error
		n, ok := args[0].(*big.Rat)
		if text, isText := args[0].(string); isText {
			n, err = m.parseNumber(text)
		} else if !ok {
			return fallback(m, args)
		}
		switch {
		case err != nil || name == overloads.TypeConvertDouble:
			return n, err
		case name == overloads.TypeConvertUint && n.Sign() < 0:
			return nil, problem("uint cannot take a negative number")
		}

		if err := m.chargeWords(words(n)); err != nil {
			return nil, err
		}
		return truncate(n), nil
	}
}

// ofNumber implements negation and string for numbers.
func ofNumber(name string, fallback function) function {
	return func(m *meter, args []any) (any, error) {
		n, ok := args[0].(*big.Rat)
		if !ok {
			return fallback(m, args)
		}
		if err := m.chargeWords(2 * words(n)); err != nil {
			return nil, err
		}

		if name == operators.Negate {
			return new(big.Rat).Neg(n), nil
		}
		return formatNumber(n), nil
	}
}

// contained implements the in operator.
func contained(m *meter, args []any) (any, error) {
	switch container := args[1].(type) {
	case []any:
		i, err := m.indexOf(container, args[0])
		return i >= 0, err
	case map[string]any, table:
		_, err := m.item(container, args[0])
		return err == nil, ignoreMissing(err)
	}
	return nil, mismatch("in", args...)
}

func size(m *meter, args []any) (any, error) {
	if err := m.charge(textCost(args[0])); err != nil {
		return nil, err
	}

	n := sizeOf(args[0])
	if n < 0 {
		return nil, mismatch(overloads.Size, args...)
	}
	return new(big.Rat).SetInt64(int64(n)), nil
}

// search wraps contains with a charge for its worst case, in which the substring is compared at every position.
func search(contains function) function {
	return func(m *meter, args []any) (any, error) {
		text, part, _ := both[string](args)
		if err := m.charge(len(text) / searchedPerUnit * (1 + len(part)/bytesPerUnit)); err != nil {
			return nil, err
		}
		return contains(m, args)
	}
}

// libraryFunction calls the library, for operands of a fixed or charged size. It drops the library's errors, because
// they quote values.
func libraryFunction(name, shown string) (function, error) {
	all, err := declarations()[name].Bindings()
	i := slices.IndexFunc(all, func(o *functions.Overload) bool { return o.Operator == name })
	if err != nil || i < 0 {
		return nil, fmt.Errorf("the function %s is not supported", shown)
	}

	return func(m *meter, args []any) (any, error) {
		operands := make([]ref.Val, len(args))
		for i, v := range args {
			if operands[i] = toLibrary(v); operands[i] == nil {
				return nil, mismatch(shown, args...)
			}
		}

		if err := m.charge(libraryCost(name, args)); err != nil {
			return nil, err
		}

		if result := fromLibrary(invoke(all[i], operands)); result != nil {
			return result, nil
		}
		return nil, mismatch(shown, args...)
	}, nil
}

func libraryCost(name string, args []any) (cost int) {
	for _, v := range args {
		cost += textCost(v)
	}
	switch {
	case name == overloads.StartsWith || name == overloads.EndsWith:
		return textCost(args[1])
	case name == overloads.TypeConvertDuration || name == overloads.TypeConvertTimestamp: // they parse, and quote on failure
		return cost * bytesPerUnit / searchedPerUnit
	}
	return cost
}

// invoke calls an overload. It returns nil if the overload does not take these operands.
func invoke(o *functions.Overload, operands []ref.Val) ref.Val {
	switch {
	case o.OperandTrait != 0 && !operands[0].Type().HasTrait(o.OperandTrait):
		return nil
	case len(operands) == 1 && o.Unary != nil:
		return o.Unary(operands[0])
	case len(operands) == 2 && o.Binary != nil:
		return o.Binary(operands[0], operands[1])
	case o.Function != nil:
		return o.Function(operands...)
	}
	return nil
}

// toLibrary converts a value to the CEL library's type. It returns nil for a value that no library function needs.
func toLibrary(v any) ref.Val {
	switch v := v.(type) {
	case bool:
		return types.Bool(v)
	case string:
		return types.String(v)
	case *big.Rat:
		if v.IsInt() && v.Num().IsInt64() {
			return types.Int(v.Num().Int64())
		}
	case ref.Val:
		return v
	}
	return nil
}

// fromLibrary converts a value from the CEL library's type. It returns nil for null and for an error.
func fromLibrary(v ref.Val) any {
	switch v := v.(type) {
	case types.Bool:
		return bool(v)
	case types.String:
		return string(v)
	case types.Int:
		return new(big.Rat).SetInt64(int64(v))
	case types.Timestamp:
		return withFixedOffset(v)
	case types.Bytes, types.Duration:
		return v
	}
	return nil
}
