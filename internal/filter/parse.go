package filter

import (
	"fmt"
	"maps"
	"math/big"
	"regexp"
	"slices"
	"strings"
	"sync"
	"unicode/utf8"

	"cel.dev/cel-go/cel"
	"cel.dev/cel-go/common/ast"
	"cel.dev/cel-go/common/overloads"
	"cel.dev/cel-go/common/types"

	"penstock/internal/spec"
)

var environment = sync.OnceValues(func() (*cel.Env, error) {
	options := []cel.EnvOption{
		cel.Variable(varData, cel.DynType),
		cel.Variable(varExtensions, cel.MapType(cel.StringType, cel.StringType)),
		cel.ParserExpressionSizeLimit(spec.MaxFilterBytes),
		cel.ParserRecursionLimit(32),
		cel.ASTValidators(cel.ValidateTimestampLiterals(), cel.ValidateDurationLiterals()),
	}
	for name := range attributes {
		options = append(options, cel.Variable(name, cel.StringType))
	}
	return cel.NewEnv(options...)
})

// syntax is an expression that the library has parsed and checked. The library has three types of numbers and does
// not mix them. So it sees only int, and the fields keep what the text says.
type syntax struct {
	tree        *ast.AST
	numbers     []literal        // ascending by offset
	conversions map[int64]string // the true names of the calls of int, by expression
}

// literal is a number in the text. Its offset counts characters.
type literal struct {
	offset int
	text   string
}

func parse(text string) (*syntax, error) {
	env, err := environment()
	if err != nil {
		return nil, fmt.Errorf("set up CEL: %w", err)
	}
	s := &syntax{conversions: map[int64]string{}}
	tree, issues := env.Parse(s.hideNumbers(text))
	if issues.Err() == nil {
		if typeSize(tree.NativeRep().Expr(), nil) > maxTypeSize {
			return nil, fmt.Errorf("it builds lists and maps whose type has more than %d parts", maxTypeSize)
		}
		s.hideConversions(tree.NativeRep())
		tree, issues = env.Check(tree)
	}
	if issues.Err() != nil {
		first := issues.Errors()[0]
		return nil, fmt.Errorf("%d:%d: %s; a filter reads data and attributes such as event.type",
			first.Location.Line(), first.Location.Column()+1, first.Message)
	}
	if t := tree.OutputType(); !t.IsExactType(cel.BoolType) && !t.IsExactType(cel.DynType) {
		return nil, fmt.Errorf("the result is of type %s; want true or false", t)
	}
	s.tree = tree.NativeRep()
	return s, nil
}

// tokens finds the numbers of an expression, as its only group. The other alternatives skip the tokens in which
// digits mean something else: raw strings, strings, comments and names.
var tokens = regexp.MustCompile(`(?s)(?:[bB]?[rR]|[rR][bB])(?:""".*?"""|'''.*?'''|"[^"]*"|'[^']*')` +
	`|"""(?:\\.|[^\\])*?"""|'''(?:\\.|[^\\])*?'''|"(?:\\.|[^"\\])*"|'(?:\\.|[^'\\])*'` +
	"|//[^\n]*|`[^`]*`|[a-zA-Z_]\\w*" +
	`|(0x[0-9a-fA-F]+[uU]?|\d+[uU]|(?:\d*\.)?\d+(?:[eE][+-]?\d+)?)`)

// placeholder stands for every number of the text. It differs from 0 and 1, which macros add to the tree.
const placeholder = 7

// hideNumbers replaces the numbers, because the library would round or reject long ones. Positions do not change.
func (s *syntax) hideNumbers(text string) string {
	hidden := []byte(text)
	for _, at := range tokens.FindAllStringSubmatchIndex(text, -1) {
		if from, to := at[2], at[3]; from >= 0 {
			number := text[from:to]
			if number[0] == '.' { // or data.a.0 would become the field a7
				hidden[from] = ' '
				from++
			}
			s.numbers = append(s.numbers, literal{utf8.RuneCountInString(text[:from]), number})
			copy(hidden[from:to], fmt.Sprintf("%-*d", to-from, placeholder))
		}
	}
	return string(hidden)
}

// number returns the value of an int in the tree.
func (s *syntax) number(e ast.Expr, n types.Int, m *meter) (*big.Rat, error) {
	if n != placeholder && n != -placeholder {
		return big.NewRat(int64(n), 1), nil
	}
	at, _ := s.tree.SourceInfo().GetOffsetRange(e.ID()) // it may begin at the sign
	i := slices.IndexFunc(s.numbers, func(l literal) bool { return l.offset >= int(at.Start) })
	if i < 0 {
		return nil, errNotANumber
	}
	text := strings.TrimRight(s.numbers[i].text, "uU")
	if digits, ok := strings.CutPrefix(text, "0x"); ok {
		whole, _ := new(big.Int).SetString(digits, 16) // tokens has checked the digits
		text = whole.String()
	}
	if n < 0 {
		text = "-" + text
	}
	return m.parseNumber(text)
}

func (s *syntax) hideConversions(tree *ast.AST) {
	for _, e := range ast.MatchDescendants(ast.NavigateAST(tree), ast.KindMatcher(ast.CallKind)) {
		call := e.AsCall()
		if name := call.FunctionName(); !call.IsMemberFunction() && (name == overloads.TypeConvertDouble || name == overloads.TypeConvertUint) {
			s.conversions[e.ID()] = name
			e.SetKindCase(ast.NewExprFactory().NewCall(e.ID(), overloads.TypeConvertInt, call.Args()...))
		}
	}
}

// position returns line:column.
func (s *syntax) position(e ast.Expr) string {
	at := s.tree.SourceInfo().GetStartLocation(e.ID())
	return fmt.Sprintf("%d:%d", at.Line(), at.Column()+1)
}

// maxTypeSize limits the work of the library's type check. Each map(a, {a: a}) doubles the size of a type.
const maxTypeSize = 100

// typeSize returns a bound for the parts of any type in e, or a number above maxTypeSize. variables has those of the
// enclosing loops.
func typeSize(e ast.Expr, variables map[string]int) int {
	largest := func(all ...ast.Expr) (size int) {
		for _, x := range all {
			size = max(size, typeSize(x, variables))
		}
		return min(size, maxTypeSize+1)
	}
	switch e.Kind() {
	case ast.IdentKind:
		return max(variables[e.AsIdent()], 1)
	case ast.SelectKind:
		return largest(e.AsSelect().Operand())
	case ast.ListKind:
		return 1 + largest(e.AsList().Elements()...)
	case ast.CallKind:
		if e.AsCall().FunctionName() == overloads.TypeConvertType {
			return 1 + largest(operandsOf(e.AsCall())...)
		}
		return largest(operandsOf(e.AsCall())...)
	case ast.MapKind:
		keys, values := entriesOf(e.AsMap())
		return 1 + largest(keys...) + largest(values...)
	case ast.StructKind: // compile rejects it, but the type check comes first
		var values []ast.Expr
		for _, field := range e.AsStruct().Fields() {
			values = append(values, field.AsStructField().Value())
		}
		return largest(values...)
	case ast.ComprehensionKind:
		loop := e.AsComprehension()
		inner := map[string]int{}
		maps.Copy(inner, variables)
		inner[loop.IterVar()] = largest(loop.IterRange())
		return max(inner[loop.IterVar()], typeSize(loop.LoopStep(), inner))
	default:
		return 1
	}
}

// operandsOf returns the arguments of a call, after its receiver if it has one.
func operandsOf(call ast.CallExpr) []ast.Expr {
	if call.IsMemberFunction() {
		return append([]ast.Expr{call.Target()}, call.Args()...)
	}
	return call.Args()
}

func entriesOf(m ast.MapExpr) (keys, values []ast.Expr) {
	for _, entry := range m.Entries() {
		keys = append(keys, entry.AsMapEntry().Key())
		values = append(values, entry.AsMapEntry().Value())
	}
	return keys, values
}
