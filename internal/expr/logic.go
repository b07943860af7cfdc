package expr

import (
	"errors"

	"cel.dev/cel-go/common/ast"
	"cel.dev/cel-go/common/operators"
)

// junction combines the terms of || or &&, and likewise the items of exists or all. Their order does not matter.
//
// One decisive term settles the result, whatever the others are. Otherwise || prefers a failure to a missing field,
// because the failed term might be true. && prefers the missing field, because no other term can make it true.
type junction struct {
	decisive bool // true for ||
	err      error
}

// settledBy adds a term, and reports whether that term decides the result.
func (j *junction) settledBy(v any, err error) bool {
	b, err := asBool(v, err)
	if err == nil {
		return b == j.decisive
	}

	if j.err == nil || errors.Is(j.err, errMissing) == j.decisive {
		j.err = err
	}
	return false
}

func logical(decisive bool, terms []node) node {
	return func(r *run) (any, error) {
		j := junction{decisive: decisive}
		for _, term := range terms {
			if j.settledBy(term(r)) {
				return decisive, nil
			}
		}
		return !decisive, j.err
	}
}

func conditional(parts []node) node {
	return func(r *run) (any, error) {
		holds, err := asBool(parts[0](r))
		if err != nil {
			return nil, err
		}
		if holds {
			return parts[1](r)
		}
		return parts[2](r)
	}
}

// loop compiles a macro. The parser has expanded it, and the step of the expansion tells which one it was:
//
//	all, exists          result && test, result || test
//	exists_one           test ? result + 1 : result
//	filter, map          test ? result + [item] : result, or without the test
func (c *compiler) loop(e ast.Expr) node {
	macro := e.AsComprehension()
	over, step := c.value(macro.IterRange()), macro.LoopStep()

	c.loops = append(c.loops, macro.IterVar())
	defer func() { c.loops = c.loops[:len(c.loops)-1] }()

	args := step.AsCall().Args()
	if exists := isCall(step, operators.LogicalOr); exists || isCall(step, operators.LogicalAnd) {
		return quantifier(over, exists, c.value(args[1]))
	}

	test := node(func(*run) (any, error) { return true, nil })
	if isCall(step, operators.Conditional) {
		test, args = c.value(args[0]), args[1].AsCall().Args()
	}
	if args[1].Kind() == ast.ListKind {
		return collect(over, test, c.copied(args[1].AsList().Elements()[0]))
	}

	matching := collect(over, test, func(*run) (any, error) { return nil, nil })
	return func(r *run) (any, error) {
		list, err := matching(r)
		return sizeOf(list) == 1, err
	}
}

// forEach calls body with each item as the innermost variable, until it returns false.
func (r *run) forEach(over node, body func() bool) error {
	v, err := over(r)
	if err != nil {
		return err
	}
	items, err := r.meter.items(v)
	if err != nil {
		return err
	}

	depth := len(r.items)
	defer func() { r.items = r.items[:depth] }()
	for _, item := range items {
		if err := r.charge(1); err != nil {
			return err
		}
		r.items = append(r.items[:depth], item)
		if !body() {
			break
		}
	}
	return nil
}

// quantifier implements exists if decisive is true, and all otherwise.
func quantifier(over node, decisive bool, test node) node {
	return func(r *run) (any, error) {
		j := junction{decisive: decisive}
		settled := false
		err := r.forEach(over, func() bool {
			settled = j.settledBy(test(r))
			return !settled
		})
		if err != nil || settled {
			return decisive, err
		}
		return !decisive, j.err
	}
}

// collect lists the results for the items that pass the test. An item with a missing field does not pass.
func collect(over, test, result node) node {
	return func(r *run) (any, error) {
		list := []any{}
		var failed error
		err := r.forEach(over, func() bool {
			passes, err := asBool(test(r))
			failed = ignoreMissing(err)
			if passes {
				var v any
				v, failed = result(r)
				list = append(list, v)
			}
			return failed == nil
		})
		if err != nil {
			return nil, err
		}
		return list, failed
	}
}
