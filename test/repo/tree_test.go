package repo

import (
	"go/ast"
	"go/parser"
	"go/token"
	"io/fs"
	"maps"
	"os"
	"path"
	"reflect"
	"slices"
	"strconv"
	"strings"
	"sync"
	"testing"
	"unicode/utf8"

	"github.com/stretchr/testify/require"
)

// root is the repository. All paths in this package are relative to it.
var root = os.DirFS("../..")

// module is the path in go.mod, which "make module-path" changes.
var module = strings.TrimSuffix(reflect.TypeFor[source]().PkgPath(), "/test/repo")

// readTree returns the content of every file in the repository by its path, except for build output. The tests share
// the result, so they must not change it.
var readTree = sync.OnceValues(func() (map[string]string, error) {
	files := map[string]string{}
	err := fs.WalkDir(root, ".", func(name string, entry fs.DirEntry, err error) error {
		if err != nil {
			return err
		}
		if entry.IsDir() && slices.Contains([]string{".git", "bin", "dist", "demo-data"}, name) {
			return fs.SkipDir
		}
		if !entry.Type().IsRegular() {
			return nil
		}

		content, err := fs.ReadFile(root, name)
		files[name] = string(content)
		return err
	})
	return files, err
})

// allFiles returns the content of every file by its path, in all modules.
func allFiles(t *testing.T) map[string]string {
	t.Helper()
	files, err := readTree()
	require.NoError(t, err)
	require.Contains(t, files, "README.md")
	return files
}

// textFiles is like allFiles, without the binary ones.
func textFiles(t *testing.T) map[string]string {
	t.Helper()
	files := maps.Clone(allFiles(t))
	maps.DeleteFunc(files, func(_, content string) bool { return !utf8.ValidString(content) })
	return files
}

// readFile returns the content of a file that must exist.
func readFile(t *testing.T, name string) string {
	t.Helper()
	content, ok := allFiles(t)[name]
	require.True(t, ok, "%s does not exist", name)
	return content
}

// exists reports whether the repository has a file or folder with that path.
func exists(name string) bool {
	_, err := fs.Stat(root, path.Clean(name))
	return err == nil
}

// source is one parsed Go file.
type source struct {
	path string
	dir  string // "." is the root
	test bool
	file *ast.File
	set  *token.FileSet
	text string
}

// parseTree parses the files that sources returns. The tests share the result, so they must not change it.
var parseTree = sync.OnceValues(func() ([]source, error) {
	files, err := readTree()
	if err != nil {
		return nil, err
	}

	// The rules do not cover the other modules, such as bench.
	var otherModules []string
	for name := range files {
		dir := path.Dir(name)
		if path.Base(name) == "go.mod" && !slices.Contains([]string{".", "client", "connect"}, dir) {
			otherModules = append(otherModules, dir)
		}
	}

	var parsed []source
	set := token.NewFileSet()
	for _, name := range slices.Sorted(maps.Keys(files)) {
		ignoredByGo := strings.Contains("/"+name, "/testdata/") || strings.Contains("/"+name, "/.")
		if !strings.HasSuffix(name, ".go") || ignoredByGo || under(name, otherModules...) {
			continue
		}

		file, err := parser.ParseFile(set, name, files[name], parser.ParseComments|parser.SkipObjectResolution)
		if err != nil {
			return nil, err
		}
		parsed = append(parsed, source{
			path: name,
			dir:  path.Dir(name),
			test: strings.HasSuffix(name, "_test.go"),
			file: file,
			set:  set,
			text: files[name],
		})
	}
	return parsed, nil
})

// sources returns the Go files of the main module, the client and the connectors, sorted by path.
func sources(t *testing.T) []source {
	t.Helper()
	parsed, err := parseTree()
	require.NoError(t, err)
	require.NotEmpty(t, parsed)
	return parsed
}

func (s source) imports(t *testing.T) []string {
	t.Helper()
	var paths []string
	for _, spec := range s.file.Imports {
		imported, err := strconv.Unquote(spec.Path.Value)
		require.NoError(t, err)
		paths = append(paths, imported)
	}
	return paths
}

// under reports whether name is one of the folders, or lies below one.
func under(name string, folders ...string) bool {
	return slices.ContainsFunc(folders, func(folder string) bool {
		return name == folder || strings.HasPrefix(name, folder+"/")
	})
}
