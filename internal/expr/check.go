package expr

import (
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"

	"cel.dev/cel-go/common/ast"
	"cel.dev/cel-go/common/decls"
	"cel.dev/cel-go/common/operators"
	"cel.dev/cel-go/common/types"
)

// staticType is what the expression's text alone says about a value. Unlike the types of the CEL library, it does not nest
// and is never inferred from a later use, so the checker visits each part of an expression only once.
type staticType struct {
	kind types.Kind // unknown if it depends on the event; number for every number
	item types.Kind // of a list's items or a map's values; otherwise unknown
}

const (
	unknown = types.DynKind
	number  = types.IntKind
)

func scalar(kind types.Kind) staticType { return staticType{kind: kind, item: unknown} }

// kindNames has every kind that an expression can have.
var kindNames = map[types.Kind]string{
	unknown:             "value",
	number:              "number",
	types.BoolKind:      "bool",
	types.StringKind:    "string",
	types.BytesKind:     "bytes",
	types.ListKind:      "list",
	types.MapKind:       "map",
	types.NullTypeKind:  "null",
	types.TypeKind:      "type",
	types.TimestampKind: "timestamp",
	types.DurationKind:  "duration",
}

// kindIn returns the kind of a type in the library's declarations.
func kindIn(t *types.Type) types.Kind {
	switch t.Kind() {
	case types.UintKind, types.DoubleKind:
		return number
	case types.TypeParamKind:
		return unknown
	}
	return t.Kind()
}

// mayBe reports whether one value can have both kinds.
func mayBe(a, b types.Kind) bool { return a == b || a == unknown || b == unknown }

// commonKind returns the kind that all have, or unknown.
func commonKind(all ...types.Kind) types.Kind {
	if len(all) == 0 || slices.ContainsFunc(all, func(k types.Kind) bool { return k != all[0] }) {
		return unknown
	}
	return all[0]
}

var errMessage = errors.New("an expression cannot build a message")

// checker finds the mistakes that would show for every event: an unknown name, and an operation that cannot take its
// operands. It also turns a name with dots, such as event.type, into one identifier.
type checker struct {
	*syntax
	shape Shape
	scope []loopVariable // of the enclosing loops, outermost first
	err   error          // the first error found
}

type loopVariable struct {
	name string
	staticType
}

// check returns the first mistake, with its position. If it returns nil, every call has the right number of operands.
func check(s *syntax, shape Shape) error {
	c := &checker{syntax: s, shape: shape}
	result := c.typeOf(s.tree.Expr())
	if shape == responseClass && c.err == nil {
		c.checkClasses(s.tree.Expr())
	}

	if c.err != nil {
		return c.err
	}
	return shape.check(result.kind)
}

// fail records a mistake. It returns a type that fits everywhere.
func (c *checker) fail(e ast.Expr, err error) staticType {
	if c.err == nil {
		c.err = errorAt(c.location(e), err)
	}
	return scalar(unknown)
}

// cannotTake records that an operation cannot take operands of these kinds.
func (c *checker) cannotTake(e ast.Expr, operation string, operands ...types.Kind) staticType {
	const maxShown = 3
	names := []string{}
	for _, kind := range operands[:min(len(operands), maxShown)] {
		names = append(names, kindNames[kind])
	}

	if len(operands) == 0 || len(operands) > maxShown {
		return c.fail(e, fmt.Errorf("%s cannot take %d operands", operation, len(operands)))
	}
	return c.fail(e, cannotTake(operation, names))
}

func (c *checker) typeOf(e ast.Expr) staticType {
	switch e.Kind() {
	case ast.LiteralKind:
		return scalar(kindIn(e.AsLiteral().Type().(*types.Type)))
	case ast.IdentKind:
		return c.identifier(e)
	case ast.SelectKind:
		return c.field(e)
	case ast.CallKind:
		return c.call(e)
	case ast.ComprehensionKind:
		return c.loop(e)
	case ast.ListKind:
		return staticType{kind: types.ListKind, item: commonKind(c.kindsOf(e.AsList().Elements())...)}
	case ast.MapKind:
		keys, values := entriesOf(e.AsMap())
		c.checkKeys(keys)
		return staticType{kind: types.MapKind, item: commonKind(c.kindsOf(values)...)}
	}
	return c.fail(e, errMessage)
}

func (c *checker) kindsOf(all []ast.Expr) []types.Kind {
	kinds := make([]types.Kind, len(all))
	for i, e := range all {
		kinds[i] = c.typeOf(e).kind
	}
	return kinds
}

// checkKeys checks the keys of a map literal. An unquoted key gets its own error message, because people are used to
// writing those in JavaScript and YAML.
func (c *checker) checkKeys(keys []ast.Expr) {
	for _, key := range keys {
		if key.Kind() == ast.IdentKind {
			if _, found := c.lookup(key.AsIdent()); !found {
				c.fail(key, fmt.Errorf("unknown name %s; write a key in quotes, as in {%[1]q: …}", key.AsIdent()))
			}
		}
		c.typeOf(key)
	}
}

// lookup returns the type of a variable or of a type's name, and whether the name is known. A loop variable hides all
// dotted names that begin with it, unless they are written with a leading dot.
func (c *checker) lookup(name string) (staticType, bool) {
	first, _, dotted := strings.Cut(name, ".")
	for _, v := range slices.Backward(c.scope) {
		if v.name == first {
			return v.staticType, !dotted
		}
	}

	name = strings.TrimPrefix(name, ".")
	switch {
	case typeNames[name] != nil:
		return scalar(types.TypeKind), true
	case c.shape == responseClass:
		t, found := responseVariables[name]
		return t, found
	case attributes[name] != nil:
		return scalar(types.StringKind), true
	case name == varExtensions, name == varStoredHeaders:
		return staticType{kind: types.MapKind, item: types.StringKind}, true
	}
	return scalar(unknown), name == varData
}

func (c *checker) identifier(e ast.Expr) staticType {
	t, found := c.lookup(e.AsIdent())
	if !found && c.shape == responseClass {
		return c.fail(e, fmt.Errorf("unknown name %s; this expression reads %s, %s and %s", e.AsIdent(), varStatus, varHeaders, varBody))
	}
	if !found {
		return c.fail(e, fmt.Errorf("unknown name %s; an expression reads data and attributes such as event.type", e.AsIdent()))
	}
	return t
}

// dottedName returns the text of e, if it has the form a.b.c. Otherwise it returns "".
func dottedName(e ast.Expr) string {
	if e.Kind() == ast.IdentKind {
		return e.AsIdent()
	}
	if e.Kind() != ast.SelectKind || e.AsSelect().IsTestOnly() {
		return ""
	}
	operand := dottedName(e.AsSelect().Operand())
	if operand == "" {
		return ""
	}
	return operand + "." + e.AsSelect().FieldName()
}

// field checks a.b or has(a.b). If a.b is a single dotted name, such as event.type, it becomes an identifier.
func (c *checker) field(e ast.Expr) staticType {
	s := e.AsSelect()
	if name := dottedName(e); name != "" {
		_, found := c.lookup(name)
		_, operandFound := c.lookup(dottedName(s.Operand()))

		// A misspelt name becomes an identifier too, so that the error shows all of it.
		misspelt := s.Operand().Kind() == ast.IdentKind && !operandFound
		if found || misspelt {
			e.SetKindCase(ast.NewExprFactory().NewIdent(e.ID(), name))
			return c.identifier(e)
		}
	}

	container := c.typeOf(s.Operand())
	switch {
	case !mayBe(container.kind, types.MapKind):
		return c.fail(e, fmt.Errorf("a %s has no fields", kindNames[container.kind]))
	case s.IsTestOnly():
		return scalar(types.BoolKind)
	}
	return scalar(container.item)
}

// loop checks the expansion of a macro, which has a variable for the item and one for the result so far.
func (c *checker) loop(e ast.Expr) staticType {
	macro := e.AsComprehension()
	over := c.typeOf(macro.IterRange())
	item := scalar(unknown) // a loop over a map visits its keys
	if over.kind == types.ListKind {
		item = scalar(over.item)
	} else if !mayBe(over.kind, types.MapKind) {
		return c.cannotTake(e, "a loop", over.kind)
	}

	outer := c.scope
	defer func() { c.scope = outer }()
	c.scope = append(c.scope, loopVariable{macro.AccuVar(), c.typeOf(macro.AccuInit())}, loopVariable{macro.IterVar(), item})
	c.typeOf(macro.LoopStep())
	return c.typeOf(macro.Result())
}

// call type-checks a call of a function or operator, and returns the type of its result.
func (c *checker) call(e ast.Expr) staticType {
	name := e.AsCall().FunctionName()
	var operands []staticType
	var kinds []types.Kind
	for _, operand := range operandsOf(e.AsCall()) {
		t := c.typeOf(operand)
		operands = append(operands, t)
		kinds = append(kinds, t.kind)
	}

	if t, ok := c.optionalCall(e, kinds); ok {
		return t
	}
	if t, ok := c.extraCall(e, kinds); ok {
		return t
	}

	declaration := declarations()[name]
	if declaration == nil {
		added := append(slices.Sorted(maps.Keys(extras)), without)
		return c.fail(e, fmt.Errorf("unknown function %s; besides the standard functions of CEL, there are %s", name, strings.Join(added, ", ")))
	}

	var results []types.Kind
	for _, overload := range declaration.OverloadDecls() {
		if overload.IsMemberFunction() == e.AsCall().IsMemberFunction() && takes(overload, kinds) {
			results = append(results, kindIn(overload.ResultType()))
		}
	}
	if len(results) == 0 {
		return c.cannotTake(e, shownName(name), kinds...)
	}

	// The declarations of these operators have type parameters, which takes ignores.
	switch name {
	case operators.Equals, operators.NotEquals:
		if !mayBe(kinds[0], kinds[1]) {
			return c.cannotTake(e, shownName(name), kinds...)
		}
	case operators.In:
		if kinds[1] == types.ListKind && !mayBe(kinds[0], operands[1].item) {
			return c.fail(e, fmt.Errorf("in cannot find a %s in a list of %s items", kindNames[kinds[0]], kindNames[operands[1].item]))
		}
	case operators.Index:
		return scalar(operands[0].item)
	case operators.Conditional:
		return scalar(commonKind(kinds[1], kinds[2]))
	}
	return scalar(commonKind(results...))
}

// takes reports whether the overload may accept operands of these kinds.
func takes(overload *decls.OverloadDecl, operands []types.Kind) bool {
	return slices.EqualFunc(overload.ArgTypes(), operands, func(want *types.Type, got types.Kind) bool { return mayBe(kindIn(want), got) })
}
