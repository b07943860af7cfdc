package expr

import (
	"errors"
	"fmt"

	"cel.dev/cel-go/common/ast"
	"cel.dev/cel-go/common/operators"
	"cel.dev/cel-go/common/types"
)

// Optional fields have CEL's syntax, but no type of their own. From the first ? on, a path such as data.?a.b is null where
// it would be missing. orValue replaces that null, and a ? before an entry of a map or list leaves the entry out.

const orValue = "orValue"

var errNotOptional = errors.New(`orValue needs an optional field before it, as in data.?note.orValue("")`)

// isOptional reports whether e is a path with a ? in it.
func isOptional(e ast.Expr) bool {
	switch {
	case isCall(e, operators.OptSelect), isCall(e, operators.OptIndex):
		return true
	case isCall(e, operators.Index):
		return isOptional(e.AsCall().Args()[0])
	case isCall(e, orValue): // its fallback may be optional too
		return len(e.AsCall().Args()) == 1 && isOptional(e.AsCall().Args()[0])
	}
	return e.Kind() == ast.SelectKind && !e.AsSelect().IsTestOnly() && isOptional(e.AsSelect().Operand())
}

// optionalCall checks a.?b, a[?b] and a.orValue(b). It returns false for any other call.
func (c *checker) optionalCall(e ast.Expr, operands []types.Kind) (staticType, bool) {
	call := e.AsCall()
	switch call.FunctionName() {
	case operators.OptSelect:
		if !mayBe(operands[0], types.MapKind) {
			return c.fail(e, fmt.Errorf("a %s has no fields", kindNames[operands[0]])), true
		}
	case operators.OptIndex:
		if !mayBe(operands[0], types.MapKind) && operands[0] != types.ListKind {
			return c.cannotTake(e, "[]", operands...), true
		}
	case orValue:
		if !call.IsMemberFunction() || len(operands) != 2 || !isOptional(call.Target()) {
			return c.fail(e, errNotOptional), true
		}
	default:
		return staticType{}, false
	}
	return scalar(unknown), true
}

// element compiles container[key], which is the last step of path.
func (c *compiler) element(path, container ast.Expr, key node) node {
	optional := isOptional(path)
	wasGuarded := c.guarded
	c.guarded = wasGuarded || (optional && container.Kind() == ast.IdentKind)
	outer := c.container(container)
	c.guarded = wasGuarded

	lookUp := c.lookUpFor(optional)
	return func(r *run) (any, error) {
		from, err := outer(r)
		if err != nil {
			return nil, err
		}
		name, err := key(r)
		if err != nil {
			return nil, err
		}

		v, err := lookUp(r, from, name)
		if optional {
			return v, ignoreMissing(err)
		}
		return v, err
	}
}

func withFallback(optional, fallback node) node {
	return func(r *run) (any, error) {
		if v, err := optional(r); v != nil || err != nil {
			return v, err
		}
		return fallback(r)
	}
}
