package main

import (
	"fmt"
	"go/ast"
	"go/token"
	"go/types"
	"strings"
)

// mutant is one small change.
type mutant struct {
	file          *file
	line          int
	before, after string // for people
	wraps         []wrap
	// operator, if not 0, is the offset of an operator of that width. A comma replaces it.
	operator, width int
}

// wrap puts text around a range of bytes, so that mutants can nest. In open, "#" stands for the mutant's number.
type wrap struct {
	from, to    int
	open, close string
}

func (m *mutant) String() string {
	return fmt.Sprintf("%s:%d: %s → %s", m.file.path, m.line, m.before, m.after)
}

// walker finds the mutants of a package. It finds an outer mutant before those within it.
type walker struct {
	set   *token.FileSet
	info  *types.Info
	file  *file
	found []*mutant
}

// walk visits a tree within a function of the given signature, which is nil outside of functions.
func (w *walker) walk(tree ast.Node, in *types.Signature) {
	ast.Inspect(tree, func(n ast.Node) bool {
		if n == nil || w.exempt(n) {
			return false
		}

		switch n := n.(type) {
		case *ast.FuncDecl:
			if n.Body != nil {
				w.walk(n.Body, w.info.Defs[n.Name].Type().(*types.Signature))
			}
			return false
		case *ast.FuncLit:
			w.walk(n.Body, w.info.TypeOf(n).(*types.Signature))
			return false
		case *ast.CallExpr:
			if w.text(n.Fun) == "make" && len(n.Args) == 3 { // a capacity changes only the speed
				w.walk(n.Args[1], in)
				return false
			}
		}

		if in != nil {
			w.visit(n, in)
		}
		return true
	})
}

func (w *walker) visit(n ast.Node, in *types.Signature) {
	switch n := n.(type) {
	case *ast.BlockStmt:
		w.statements(n.List, in)
	case *ast.CaseClause:
		w.statements(n.Body, in)
	case *ast.CommClause:
		w.statements(n.Body, in)
	case *ast.IfStmt:
		w.negate(n.Cond)
	case *ast.ForStmt:
		w.negate(n.Cond)
	case *ast.SwitchStmt:
		for _, clause := range n.Body.List {
			for _, condition := range clause.(*ast.CaseClause).List {
				if n.Tag == nil {
					w.negate(condition)
				}
			}
		}
	case *ast.ReturnStmt:
		w.results(n, in.Results())
	case *ast.BinaryExpr:
		w.binary(n)
	}
}

var opposite = map[token.Token]token.Token{
	token.EQL:        token.NEQ,
	token.NEQ:        token.EQL,
	token.LAND:       token.LOR,
	token.LOR:        token.LAND,
	token.LSS:        token.LEQ,
	token.LEQ:        token.LSS,
	token.GTR:        token.GEQ,
	token.GEQ:        token.GTR,
	token.ADD:        token.SUB,
	token.SUB:        token.ADD,
	token.ADD_ASSIGN: token.SUB_ASSIGN,
	token.SUB_ASSIGN: token.ADD_ASSIGN,
	token.INC:        token.DEC,
	token.DEC:        token.INC,
}

// switches are the functions of switch.go.txt that stand for an operator.
var switches = map[token.Token]string{
	token.LSS: "mutantLess",
	token.LEQ: "mutantAtMost",
	token.GTR: "mutantMore",
	token.GEQ: "mutantAtLeast",
	token.ADD: "mutantPlus",
	token.SUB: "mutantMinus",
}

// binary adds a mutant that replaces the operator of e with its opposite. It skips constant expressions.
func (w *walker) binary(e *ast.BinaryExpr) {
	other, ok := opposite[e.Op]
	if !ok || w.info.Types[e].Value != nil {
		return
	}

	after := fmt.Sprint(w.text(e.X), " ", other, " ", w.text(e.Y))
	switch e.Op {
	case token.EQL, token.NEQ:
		w.add(e, after, w.not(e))
	case token.LAND, token.LOR: // De Morgan's law keeps the short circuit
		w.add(e, after, w.not(e), w.not(e.X), w.not(e.Y))
	case token.ADD, token.SUB:
		if !w.numeric(e) || w.untypedShift(e.X) || w.untypedShift(e.Y) {
			return
		}
		fallthrough
	default:
		m := w.add(e, after, w.around(e, switches[e.Op]+"(#, ", ")"))
		m.operator, m.width = w.offset(e.OpPos), len(e.Op.String())
	}
}

func (w *walker) negate(e ast.Expr) {
	// The method binary already makes this mutant for == and !=.
	b, isBinary := e.(*ast.BinaryExpr)
	isEquality := isBinary && (b.Op == token.EQL || b.Op == token.NEQ)
	if e == nil || isEquality {
		return
	}
	w.add(e, "!("+w.text(e)+")", w.not(e))
}

func (w *walker) results(r *ast.ReturnStmt, declared *types.Tuple) {
	if len(r.Results) != declared.Len() {
		return
	}

	for i, e := range r.Results {
		switch t := declared.At(i).Type(); {
		case t == types.Typ[types.Bool]:
			w.negate(e)
		case t == errorType && !w.info.Types[e].IsNil():
			w.add(e, "nil", w.around(e, "mutantError(#, ", ")"))
		}
	}
}

func (w *walker) statements(list []ast.Stmt, in *types.Signature) {
	for _, s := range list {
		if w.exempt(s) || !droppable(s, in) {
			continue
		}

		w.add(s, "(dropped)", w.around(s, "if !mutantOn(#) { ", " }"))
		if after := w.reversed(s); after != "" {
			w.add(s, after, w.around(s, "if mutantOn(#) { "+after+" } else { ", " }"))
		}
	}
}

func droppable(s ast.Stmt, in *types.Signature) bool {
	switch s := s.(type) {
	case *ast.ExprStmt, *ast.IncDecStmt, *ast.SendStmt, *ast.GoStmt, *ast.DeferStmt:
		return true
	case *ast.AssignStmt:
		return s.Tok != token.DEFINE
	case *ast.BranchStmt:
		return s.Tok == token.BREAK || s.Tok == token.CONTINUE
	case *ast.ReturnStmt:
		return in.Results().Len() == 0
	}
	return false
}

// reversed returns a statement that counts in the other direction, or "".
func (w *walker) reversed(s ast.Stmt) string {
	switch s := s.(type) {
	case *ast.IncDecStmt:
		return w.text(s.X) + opposite[s.Tok].String()
	case *ast.AssignStmt:
		if other, ok := opposite[s.Tok]; ok && w.numeric(s.Lhs[0]) {
			return fmt.Sprint(w.text(s.Lhs[0]), " ", other, " ", w.text(s.Rhs[0]))
		}
	}
	return ""
}

func (w *walker) numeric(e ast.Expr) bool {
	t, ok := w.info.TypeOf(e).Underlying().(*types.Basic)
	return ok && t.Info()&types.IsNumeric != 0
}

// untypedShift finds "1<<n", which takes its type from its surroundings and would lose it as an argument.
func (w *walker) untypedShift(e ast.Expr) bool {
	b, ok := ast.Unparen(e).(*ast.BinaryExpr)
	return ok && b.Op == token.SHL && w.info.Types[b.X].Value != nil && w.info.Types[b].Value == nil
}

func (w *walker) add(n ast.Node, after string, wraps ...wrap) *mutant {
	m := &mutant{
		file:   w.file,
		line:   w.set.Position(n.Pos()).Line,
		before: oneLine(w.text(n)),
		after:  oneLine(after),
		wraps:  wraps,
	}
	w.found = append(w.found, m)
	return m
}

func (w *walker) not(e ast.Expr) wrap { return w.around(e, "(mutantOn(#) != (", "))") }

func (w *walker) around(n ast.Node, open, close string) wrap {
	return wrap{w.offset(n.Pos()), w.offset(n.End()), open, close}
}

func (w *walker) offset(p token.Pos) int { return w.set.Position(p).Offset }

func (w *walker) text(n ast.Node) string {
	return string(w.file.text[w.offset(n.Pos()):w.offset(n.End())])
}

func oneLine(text string) string {
	return fmt.Sprintf("%.160s", strings.Join(strings.Fields(text), " "))
}
