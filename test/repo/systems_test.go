package repo

import (
	"go/ast"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

// If test/run.sh missed a call of systems.Only, neither "make test" nor "make test-systems" would run that test.
func TestSystemsTestsCanBeFound(t *testing.T) {
	for _, s := range sources(t) {
		if s.dir == "test/repo" || s.dir == "internal/testkit/systems" || under(s.dir, "connect") { // make test-connect runs all its tests
			continue
		}

		require.False(t, strings.Contains(s.text, `"PENSTOCK_SYSTEMS"`),
			"%s: call systems.Only instead of reading the variable", s.path)
		for _, i := range s.file.Imports {
			if i.Path.Value == `"penstock/internal/testkit/systems"` {
				require.True(t, i.Name == nil, "%s: import systems under its own name", s.path)
			}
		}

		lines := strings.Split(s.text, "\n")
		for _, d := range s.file.Decls {
			f, isFunc := d.(*ast.FuncDecl)
			isTest := isFunc && f.Recv == nil && strings.HasPrefix(f.Name.Name, "Test")
			for n := range ast.Preorder(d) {
				if !isSystemsOnly(n) {
					continue
				}
				at := s.set.Position(n.Pos())
				require.True(t, isTest && strings.HasPrefix(lines[at.Line-1], "\tsystems.Only(t)"),
					"%s: call systems.Only(t) directly in a top-level test, not in a helper, subtest or branch", at)
			}
		}
	}
}

func isSystemsOnly(n ast.Node) bool {
	selector, ok := n.(*ast.SelectorExpr)
	if !ok {
		return false
	}
	pkg, ok := selector.X.(*ast.Ident)
	return ok && pkg.Name == "systems" && selector.Sel.Name == "Only"
}
