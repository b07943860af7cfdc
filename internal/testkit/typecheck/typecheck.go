// Package typecheck verifies that source files still compile with the edits that a build overlay would give them.
//
// A real build would recompile nearly the whole product. This package only type-checks the edited packages against their
// unedited dependencies, which are already in the build cache unless the tests were built for the race detector.
package typecheck

import (
	"bytes"
	"cmp"
	"encoding/json"
	"go/ast"
	"go/importer"
	"go/parser"
	"go/token"
	"go/types"
	"io"
	"maps"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"testing"

	"github.com/stretchr/testify/require"
)

// Edited returns the first error in the packages of the edited files, whose sources it takes by their absolute paths.
// newImport is the import path of a package that only the edits use.
func Edited(t *testing.T, edited map[string]string, newImport string) error {
	dirs := map[string]bool{}
	for path := range edited {
		dirs[filepath.Dir(path)] = true
	}
	packages := listWithDependencies(t, append(slices.Sorted(maps.Keys(dirs)), newImport))

	positions := token.NewFileSet()
	openExport := func(path string) (io.ReadCloser, error) { return os.Open(packages[path].Export) }
	checker := types.Config{Importer: importer.ForCompiler(positions, "gc", openExport)}

	for _, pkg := range packages {
		if !dirs[pkg.Dir] {
			continue
		}

		var files []*ast.File
		for _, name := range pkg.GoFiles {
			path := filepath.Join(pkg.Dir, name)
			original, err := os.ReadFile(path)
			require.NoError(t, err)

			file, err := parser.ParseFile(positions, path, cmp.Or(edited[path], string(original)), 0)
			if err != nil {
				return err
			}
			files = append(files, file)
		}

		if _, err := checker.Check(pkg.ImportPath, positions, files, nil); err != nil {
			return err
		}
		delete(dirs, pkg.Dir)
	}

	require.Empty(t, dirs, "these packages were not checked")
	return nil
}

type listedPackage struct {
	ImportPath, Dir, Export string
	GoFiles                 []string
}

// listWithDependencies returns the matching packages and all that they import, by import path.
func listWithDependencies(t *testing.T, patterns []string) map[string]listedPackage {
	args := append([]string{"list", "-deps", "-export", "-json=ImportPath,Dir,Export,GoFiles"}, patterns...)
	cmd := exec.CommandContext(t.Context(), cmp.Or(os.Getenv("GO"), "go"), args...)
	cmd.Stderr = t.Output()
	output, err := cmd.Output()
	require.NoError(t, err)

	packages := map[string]listedPackage{}
	for decoder := json.NewDecoder(bytes.NewReader(output)); decoder.More(); {
		var pkg listedPackage
		require.NoError(t, decoder.Decode(&pkg))
		packages[pkg.ImportPath] = pkg
	}
	return packages
}
