// Package specdoc reads the declarations of a channel's keys from the source of package spec, for the tests that generate
// documents from them.
package specdoc

import (
	"go/ast"
	"go/parser"
	"go/token"
	"path/filepath"
	"reflect"
	"regexp"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

// Key is one key of a spec. Description, Allowed and Default are Markdown.
type Key struct {
	Name        string
	Description string
	Allowed     string
	Default     string

	Required bool
	Values   []string
	Range    string
}

// Keys has the keys of each struct type, in the order of their declaration.
type Keys map[string][]Key

// Read parses the package spec in dir.
func Read(t testing.TB, dir string) Keys {
	paths, err := filepath.Glob(filepath.Join(dir, "*.go"))
	require.NoError(t, err)

	keys := Keys{}
	for _, path := range paths {
		file, err := parser.ParseFile(token.NewFileSet(), path, nil, parser.ParseComments)
		require.NoError(t, err)

		var owner string
		for node := range ast.Preorder(file) {
			switch node := node.(type) {
			case *ast.TypeSpec:
				owner = node.Name.Name
			case *ast.Field:
				if node.Tag != nil {
					keys[owner] = append(keys[owner], keyOf(node))
				}
			}
		}
	}

	require.NotEmpty(t, keys["Channel"], "%s is not the package spec", dir)
	return keys
}

func keyOf(field *ast.Field) Key {
	tag := reflect.StructTag(strings.Trim(field.Tag.Value, "`"))
	name, _, _ := strings.Cut(tag.Get("yaml"), ",")

	// Later paragraphs are only for readers of the code.
	text, _, _ := strings.Cut(field.Doc.Text(), "\n\n")
	text = strings.Join(strings.Fields(text), " ")
	text, byDefault, _ := strings.Cut(text, " Default: ")
	text, allowed, _ := strings.Cut(text, " Allowed: ")

	return Key{
		Name:        name,
		Description: text,
		Allowed:     strings.TrimSuffix(allowed, "."),
		Default:     strings.TrimSuffix(byDefault, "."),
		Required:    tag.Get("required") == "true",
		Values:      strings.Fields(tag.Get("values")),
		Range:       tag.Get("range"),
	}
}

// Find returns a key of a struct type, or the zero Key.
func (keys Keys) Find(owner, name string) Key {
	for _, key := range keys[owner] {
		if key.Name == name {
			return key
		}
	}
	return Key{}
}

var link = regexp.MustCompile(`\[([^\]]+)\]\([^)]+\)`)

// PlainText describes the key with its limits and its default, without Markdown.
func (k Key) PlainText() string {
	text := k.Description
	if k.Range != "" {
		text += " Range: " + k.Range + "."
	}
	if k.Allowed != "" {
		text += " Allowed: " + k.Allowed + "."
	}
	if k.Default != "" {
		text += " Default: " + k.Default + "."
	}
	return strings.ReplaceAll(link.ReplaceAllString(text, "$1"), "`", "")
}
