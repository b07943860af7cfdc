package expr

import (
	"errors"
	"fmt"
	"math/big"
	"regexp"
	"slices"
	"strings"
	"unicode/utf8"

	"cel.dev/cel-go/common"
	"cel.dev/cel-go/common/ast"
	"cel.dev/cel-go/common/types"
	"cel.dev/cel-go/parser"

	"penstock/internal/spec"
)

// maxDepth limits how deep an expression nests.
const maxDepth = 32

// syntax is an expression that the CEL library has parsed. The library has three number types of limited size, so it is
// given a placeholder for each number, and the original text is kept in numbers.
type syntax struct {
	tree    *ast.AST
	numbers []literal // ascending by offset
}

// literal is a number in the text. Its offset counts characters.
type literal struct {
	offset int
	text   string
}

// parse parses an expression with the library's Pratt parser, which never backtracks. The default parser can take
// unbounded time.
func parse(text string) (*syntax, error) {
	// Check the length first, because hideNumbers takes quadratic time.
	if len(text) > spec.MaxFilterBytes {
		return nil, fmt.Errorf("the expression has %d bytes, more than %d", len(text), spec.MaxFilterBytes)
	}

	p, err := parser.NewParser(
		parser.EnablePrattParser(true),
		parser.EnableOptionalSyntax(true),
		parser.Macros(parser.AllMacros...),
		parser.MaxRecursionDepth(maxDepth),
		parser.ErrorRecoveryLimit(1),
	)
	if err != nil {
		return nil, fmt.Errorf("set up CEL: %w", err)
	}

	s := &syntax{}
	tree, issues := p.Parse(common.NewTextSource(s.hideNumbers(text)))
	if all := issues.GetErrors(); len(all) > 0 {
		at := all[0].Location
		if at.Line() < 1 { // the error concerns the whole text and has no position
			return nil, errors.New(all[0].Message)
		}
		return nil, errorAt(at, errors.New(all[0].Message+operatorHint(text, at)))
	}

	s.tree = tree
	return s, nil
}

var foreignOperator = regexp.MustCompile(`(?i)^(=|and\b|or\b)`)

// operatorHint explains a syntax error at an operator of another language, because the parser does not name the token.
func operatorHint(text string, at common.Location) string {
	line, _ := common.NewTextSource(text).Snippet(at.Line())
	characters := []rune(line)
	if at.Column() < 0 || at.Column() > len(characters) || !foreignOperator.MatchString(string(characters[at.Column():])) {
		return ""
	}
	return "; write == to compare, && for and, || for or"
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

			// Turn a leading dot into a space, or else data.a.0 would become the field a7.
			if number[0] == '.' {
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

// Error is a mistake at a known place in an expression. Line and Column count from 1.
type Error struct {
	Line, Column int
	Err          error
}

func (e *Error) Error() string { return fmt.Sprintf("%d:%d: %v", e.Line, e.Column, e.Err) }
func (e *Error) Unwrap() error { return e.Err }

func errorAt(at common.Location, err error) error {
	return &Error{Line: at.Line(), Column: at.Column() + 1, Err: err}
}

func (s *syntax) location(e ast.Expr) common.Location {
	return s.tree.SourceInfo().GetStartLocation(e.ID())
}

// position returns line:column.
func (s *syntax) position(e ast.Expr) string {
	at := s.location(e)
	return fmt.Sprintf("%d:%d", at.Line(), at.Column()+1)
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
