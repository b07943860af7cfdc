package main

import (
	"bytes"
	"context"
	"encoding/json"
	"fmt"
	"go/ast"
	"go/importer"
	"go/parser"
	"go/token"
	"go/types"
	"io"
	"os"
	"os/exec"
	"path"
	"path/filepath"
)

// file is a source file of the product.
type file struct {
	dir, path string // from the root of the module
	abs, pkg  string
	text      []byte
}

// find returns every mutant of a package, in the order of the source. The types tell which changes would not compile.
func find(ctx context.Context, root, dir string) ([]*mutant, error) {
	pkg, exports, err := list(ctx, root, dir)
	if err != nil {
		return nil, err
	}

	set := token.NewFileSet()
	var files []*file
	var trees []*ast.File
	for _, name := range pkg.GoFiles {
		f := &file{dir: dir, path: path.Join(dir, name), abs: filepath.Join(pkg.Dir, name), pkg: pkg.Name}
		if f.text, err = os.ReadFile(f.abs); err != nil {
			return nil, err
		}
		tree, err := parser.ParseFile(set, f.abs, f.text, parser.SkipObjectResolution)
		if err != nil {
			return nil, err
		}
		files = append(files, f)
		trees = append(trees, tree)
	}

	info := &types.Info{
		Types: map[ast.Expr]types.TypeAndValue{},
		Uses:  map[*ast.Ident]types.Object{},
		Defs:  map[*ast.Ident]types.Object{},
	}
	config := types.Config{Importer: importer.ForCompiler(set, "gc", func(p string) (io.ReadCloser, error) { return os.Open(exports[p]) })}
	if _, err := config.Check(pkg.ImportPath, set, trees, info); err != nil {
		return nil, err
	}

	w := &walker{set: set, info: info}
	for i, tree := range trees {
		w.file = files[i]
		if !onlyReports(w.file.path) {
			w.walk(tree, nil)
		}
	}
	return w.found, nil
}

type listed struct {
	ImportPath, Name, Dir, Export string
	GoFiles                       []string
}

// list returns a package, and the files with the types of its imports.
func list(ctx context.Context, root, dir string) (pkg listed, exports map[string]string, _ error) {
	out, err := goCommand(ctx, root, "list", "-export", "-deps", "-json=ImportPath,Name,Dir,Export,GoFiles", "./"+dir)
	if err != nil {
		return pkg, nil, err
	}

	exports = map[string]string{}
	for d := json.NewDecoder(bytes.NewReader(out)); d.More(); { // the package itself comes last
		pkg = listed{}
		if err := d.Decode(&pkg); err != nil {
			return pkg, nil, fmt.Errorf("go list: %w", err)
		}
		exports[pkg.ImportPath] = pkg.Export
	}
	return pkg, exports, nil
}

func goCommand(ctx context.Context, root string, args ...string) ([]byte, error) {
	var complaints bytes.Buffer
	cmd := exec.CommandContext(ctx, "go", args...)
	cmd.Dir = root
	cmd.Stderr = &complaints

	out, err := cmd.Output()
	if err != nil {
		return nil, fmt.Errorf("go %s: %w\n%s", args[0], err, &complaints)
	}
	return out, nil
}
