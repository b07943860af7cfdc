package expr

import (
	"errors"
	"fmt"
	"slices"
	"strings"

	"cel.dev/cel-go/common/ast"
	"cel.dev/cel-go/common/operators"
	"cel.dev/cel-go/common/overloads"
	"cel.dev/cel-go/common/types"

	"penstock/internal/fields"
)

// node evaluates one part of an expression. The value means nothing if there is an error.
type node func(*run) (any, error)

// run is the state of one evaluation.
type run struct {
	missing string // the name of the last field that was missing or null
	strict  bool   // see strict.go
	meter
	in       *Input
	response *responseInput // only for the shape responseClass
	items    []any          // the current item of each enclosing loop, outermost first
	// removed collects the paths for which without has removed something, unless it is nil.
	removed map[string]bool
}

// compiler turns a checked expression into nodes.
type compiler struct {
	*syntax
	shape        Shape
	removedPaths []string // of all calls of without
	loops        []string // the variables of the enclosing loops, outermost first
	literals     meter    // the cost of the numbers in the text
	patternsCost int      // see maxPatternsCost
	readsBody    bool     // whether the expression mentions response.body
	guarded      bool     // whether the operand of has(), or the variable before a ?, is being compiled
	err          error    // the first error found
}

// program is a compiled expression.
type program struct {
	root         node
	position     string // of the root
	patternsCost int
	removedPaths []string
	readsBody    bool
	// endsWithSlash is set for a path whose author has written "" as its last segment.
	endsWithSlash bool
}

// compile parses, checks and compiles an expression. The program's patternsCost is valid even if there is an error.
func compile(text string, shape Shape) (program, error) {
	s, err := parse(text)
	if err != nil {
		return program{}, err
	}
	if err := check(s, shape); err != nil {
		return program{}, err
	}

	c := &compiler{syntax: s, shape: shape}
	var p program
	if shape == verdict {
		p.root = c.value(s.tree.Expr())
	} else {
		p.root = c.copied(s.tree.Expr())
	}

	p.position = s.position(s.tree.Expr())
	p.patternsCost = min(c.patternsCost, maxPatternsCost)
	p.removedPaths = c.removedPaths
	p.readsBody = c.readsBody
	p.endsWithSlash = shape == TextList && endsWithEmptyLiteral(s.tree.Expr())
	return p, c.err
}

func (c *compiler) fail(e ast.Expr, err error) {
	if c.err == nil && err != nil {
		c.err = errorAt(c.location(e), err)
	}
}

// An operand is compiled in one of four ways: by value if it is computed with, by nullable if it is compared with null, by
// copied if it only goes into the result, and by container if a field or an item is looked up in it.

// value is like nullable, but a null field counts as missing.
func (c *compiler) value(e ast.Expr) node { return c.required(e, c.nullable(e)) }

// container compiles the a of a.b or a[b]. It leaves an object of the event undecoded, so that the lookup decodes only
// the field that it wants. A null field counts as missing, unless the path is optional.
func (c *compiler) container(e ast.Expr) node {
	n := c.operand(e, (*meter).loadNumber)
	if isOptional(e) {
		return n
	}
	return c.required(e, n)
}

// required makes n, the node of e, treat a null field as missing.
func (c *compiler) required(e ast.Expr, n node) node {
	if !readsField(e) {
		return n
	}

	missing := c.missing(e)
	return func(r *run) (any, error) {
		v, err := n(r)
		if err == nil && v == nil {
			return nil, missing
		}
		return v, err
	}
}

// readsField reports whether a null that e gives comes from the event.
func readsField(e ast.Expr) bool {
	if isCall(e, operators.Conditional) {
		branches := e.AsCall().Args()[1:]
		return slices.ContainsFunc(branches, readsField) && !slices.ContainsFunc(branches, asksForNull)
	}
	return e.Kind() == ast.SelectKind || isCall(e, operators.Index) || isOptional(e)
}

// missing returns the error for a field that is missing or null at e.
func (c *compiler) missing(e ast.Expr) error {
	switch {
	case c.shape == verdict:
		return errMissing
	case e.Kind() == ast.SelectKind && !isOptional(e):
		name := e.AsSelect().FieldName()
		return &missingAt{fmt.Sprintf("%s: the field %.64s is missing or null; if it is optional, write .?%.64s.orValue(…)", c.position(e), name, name)}
	case e.Kind() == ast.IdentKind:
		return &missingAt{c.position(e) + ": the event has no data with fields"}
	}
	return &missingAt{c.position(e) + ": " + errMissing.Error()}
}

// nullable returns a node whose value may be null.
func (c *compiler) nullable(e ast.Expr) node { return c.operand(e, (*meter).load) }

// copied is like nullable, but a number of the event keeps its text.
func (c *compiler) copied(e ast.Expr) node {
	return c.operand(e, func(_ *meter, v any) (any, error) { return fields.Expand(v), nil })
}

// operand compiles e into a node that charges one unit, passes its value through finish, and adds the position of e to any
// problem.
func (c *compiler) operand(e ast.Expr, finish func(*meter, any) (any, error)) node {
	if c.err != nil {
		return nil
	}
	if v, ok := c.constant(e); ok {
		return func(*run) (any, error) { return v, nil }
	}

	evaluate := c.operation(e)
	position := c.position(e)
	missing := c.missing(e)
	return func(r *run) (any, error) {
		if err := r.charge(1); err != nil {
			return nil, err
		}

		v, err := evaluate(r)
		if err == nil {
			v, err = finish(&r.meter, v)
		}

		if p, ok := err.(problem); ok { //nolint:errorlint // a problem is never wrapped
			return nil, errors.New(position + ": " + string(p))
		}
		if err == errMissing { //nolint:errorlint // one that is wrapped has its position
			return nil, missing
		}
		return v, err
	}
}

// constant returns the value of a literal, or of a list of literals.
func (c *compiler) constant(e ast.Expr) (any, bool) {
	if e.Kind() == ast.LiteralKind {
		n, ok := e.AsLiteral().(types.Int)
		if !ok {
			return fromLibrary(e.AsLiteral()), true
		}
		v, err := c.number(e, n, &c.literals)
		c.fail(e, err)
		return v, true
	}

	computed := func(item ast.Expr) bool { return item.Kind() != ast.LiteralKind }
	if e.Kind() != ast.ListKind || slices.ContainsFunc(e.AsList().Elements(), computed) {
		return nil, false
	}

	list := []any{}
	for _, item := range e.AsList().Elements() {
		v, _ := c.constant(item)
		list = append(list, v)
	}
	return list, true
}

func (c *compiler) operation(e ast.Expr) node {
	switch e.Kind() {
	case ast.IdentKind:
		return c.variable(e)
	case ast.SelectKind:
		return c.field(e)
	case ast.CallKind:
		return c.call(e)
	case ast.ComprehensionKind:
		return c.loop(e)
	case ast.ListKind:
		return c.listOf(e.AsList())
	case ast.MapKind:
		return c.mapOf(e.AsMap())
	default: // check has rejected it
		c.fail(e, errMessage)
		return nil
	}
}

func (c *compiler) listOf(list ast.ListExpr) node {
	items := each(list.Elements(), c.copied) // one null item must not hide the others
	optional := list.OptionalIndices()
	return func(r *run) (any, error) {
		values, err := r.list(items)
		if err != nil {
			return nil, err
		}

		for _, i := range slices.Backward(optional) {
			if values[i] == nil {
				values = slices.Delete(values, int(i), int(i)+1)
			}
		}
		return values, nil
	}
}

const errDuplicateKey problem = "the map has a key twice"

// mapOf compiles a map literal. Except in a filter it rejects duplicate keys, because receivers disagree about which one
// wins.
func (c *compiler) mapOf(m ast.MapExpr) node {
	keys, values := entriesOf(m)
	entries := slices.Concat(each(keys, c.value), each(values, c.copied))

	// Literal keys are checked for duplicates now. Computed keys can only be checked during evaluation.
	optional := make([]bool, len(keys))
	literals := map[types.String]bool{}
	mayRepeat := false
	for i, entry := range m.Entries() {
		optional[i] = entry.AsMapEntry().IsOptional()
		literal, isLiteral := keys[i].AsLiteral().(types.String)
		switch {
		case c.shape == verdict:
		case !isLiteral:
			mayRepeat = true
		case literals[literal]:
			c.fail(keys[i], errDuplicateKey)
		default:
			literals[literal] = true
		}
	}

	size := len(keys)
	return func(r *run) (any, error) {
		all, err := r.list(entries)
		if err != nil {
			return nil, err
		}

		t := table{all[:0:size], all[size:size]} // the entries that stay move up in place
		for i := range size {
			key, value := all[i], all[size+i]
			if optional[i] && value == nil {
				continue
			}
			if mayRepeat {
				if err := r.requireNew(t.keys, key); err != nil {
					return nil, err
				}
			}
			t.keys = append(t.keys, key)
			t.values = append(t.values, value)
		}
		return t, nil
	}
}

func (m *meter) requireNew(keys []any, key any) error {
	i, err := m.indexOf(keys, key)
	if err == nil && i >= 0 {
		return errDuplicateKey
	}
	return err
}

func each(all []ast.Expr, compile func(ast.Expr) node) []node {
	nodes := make([]node, len(all))
	for i, e := range all {
		nodes[i] = compile(e)
	}
	return nodes
}

func (r *run) list(items []node) ([]any, error) {
	if err := r.charge(len(items)); err != nil {
		return nil, err
	}
	return r.evaluate(items)
}

func (r *run) evaluate(nodes []node) (values []any, err error) {
	values = make([]any, len(nodes))
	for i, n := range nodes {
		if values[i], err = n(r); err != nil {
			return nil, err
		}
	}
	return values, nil
}

// typeNames are the names that type(x) can be compared with.
var typeNames = map[string]*types.Type{
	"int":                       types.IntType,
	"uint":                      types.IntType,
	"double":                    types.DoubleType,
	"bool":                      types.BoolType,
	"string":                    types.StringType,
	"bytes":                     types.BytesType,
	"list":                      types.ListType,
	"map":                       types.MapType,
	"null_type":                 types.NullType,
	"type":                      types.TypeType,
	"google.protobuf.Timestamp": types.TimestampType,
	"google.protobuf.Duration":  types.DurationType,
}

// variable compiles an identifier. Loop variables shadow all other names, innermost first.
func (c *compiler) variable(e ast.Expr) node {
	for depth, name := range slices.Backward(c.loops) {
		if name == e.AsIdent() {
			return func(r *run) (any, error) { return r.items[depth], nil }
		}
	}

	name := strings.TrimPrefix(e.AsIdent(), ".")
	switch get, t := attributes[name], typeNames[name]; {
	case get != nil:
		return func(r *run) (any, error) { return get(&r.in.event), nil }
	case t != nil:
		return func(*run) (any, error) { return t, nil }
	case c.shape == responseClass:
		c.readsBody = c.readsBody || name == varBody
		return func(r *run) (any, error) { return r.response.variable(name) }
	case name == varStoredHeaders:
		return func(r *run) (any, error) { return r.in.headerMap(), nil }
	case name == varExtensions:
		return func(r *run) (any, error) { return r.in.extensionMap(), nil }
	}

	// The checker has rejected every other name, so this is varData.
	if c.guarded {
		return func(r *run) (any, error) { return r.in.parsedData() }
	}
	return (*run).data
}

// field compiles a.b or has(a.b). The latter is false if b is missing or null.
func (c *compiler) field(e ast.Expr) node {
	s := e.AsSelect()
	name := any(s.FieldName())
	if s.IsTestOnly() && !c.guarded {
		c.guarded = true
		defer func() { c.guarded = false }()
	}

	if isOptional(s.Operand()) {
		element := c.element(s.Operand(), s.Operand(), func(*run) (any, error) { return name, nil })
		if !s.IsTestOnly() {
			return element
		}
		return func(r *run) (any, error) {
			v, err := element(r)
			return v != nil, err
		}
	}

	operand := c.container(s.Operand())
	testOnly := s.IsTestOnly()
	lookUp := c.lookUpFor(false)
	return func(r *run) (any, error) {
		container, err := operand(r)
		if err != nil {
			return nil, err
		}

		v, err := lookUp(r, container, name)
		if testOnly {
			return v != nil, ignoreMissing(err)
		}
		if v == nil {
			r.missing, _ = name.(string)
		}
		return v, err
	}
}

func isCall(e ast.Expr, name string) bool {
	return e.Kind() == ast.CallKind && e.AsCall().FunctionName() == name
}

// call compiles a call of a function or operator.
func (c *compiler) call(e ast.Expr) node {
	name, operands := e.AsCall().FunctionName(), operandsOf(e.AsCall())

	var f function
	var err error
	switch name {
	case operators.LogicalAnd, operators.LogicalOr:
		return logical(name == operators.LogicalOr, each(operands, c.value))
	case operators.Conditional:
		return conditional([]node{c.value(operands[0]), c.copied(operands[1]), c.copied(operands[2])})
	case operators.Index, operators.OptIndex, operators.OptSelect:
		return c.element(e, operands[0], c.value(operands[1]))
	case orValue:
		return withFallback(c.copied(operands[0]), c.copied(operands[1]))
	case without:
		return c.without(operands)
	case overloads.Matches:
		f, err = c.pattern(operands[1])
		c.fail(operands[1], err)
	default:
		f, err = functionNamed(name)
		c.fail(e, err)
	}

	if err == nil && (name == overloads.TypeConvertTimestamp || name == overloads.TypeConvertDuration) {
		c.tryLiteral(name, f, operands[0])
	}
	if err == nil && takesZone[name] && len(operands) == 2 {
		c.tryZone(f, operands[1])
	}

	compile := c.value
	switch {
	case name == toJSON:
		compile = c.copied
	case name == overloads.TypeConvertType || slices.ContainsFunc(operands, asksForNull):
		compile = c.nullable
	}
	nodes := each(operands, compile)

	return func(r *run) (any, error) {
		args, err := r.evaluate(nodes)
		if err != nil {
			return nil, err
		}
		return f(&r.meter, args)
	}
}

// tryLiteral runs a conversion at compile time if its operand is constant. A failure is a compile error, because it would
// recur for every event.
func (c *compiler) tryLiteral(name string, convert function, operand ast.Expr) {
	v, ok := c.constant(operand)
	if !ok || c.err != nil {
		return
	}
	if _, err := convert(&meter{}, []any{v}); err != nil {
		c.fail(operand, fmt.Errorf("invalid %s argument%s", name, literalHints[name]))
	}
}

var literalHints = map[string]string{
	"duration":  `; want the units h, m, s or ms, such as "24h" for a day`,
	"timestamp": `; want RFC 3339, such as "2027-01-05T14:00:00Z"`,
}

// asksForNull reports whether e is null, or a list with null.
func asksForNull(e ast.Expr) bool {
	return e.AsLiteral() == types.NullValue || (e.Kind() == ast.ListKind && slices.ContainsFunc(e.AsList().Elements(), asksForNull))
}
