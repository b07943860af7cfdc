package spec

import (
	"reflect"
	"slices"
	"strings"

	"github.com/goccy/go-yaml/ast"
	"github.com/goccy/go-yaml/parser"
	"github.com/goccy/go-yaml/token"
)

// allowedAt returns a hint that lists the valid keys at the position of an unknown key. root is the type that
// the document was decoded into. The hint is empty if the position is not found, for example behind an alias.
func allowedAt(b []byte, at *token.Position, root reflect.Type) string {
	f, err := parser.ParseBytes(b, 0)
	if err != nil || len(f.Docs) == 0 {
		return ""
	}

	level, key := levelAt(f.Docs[0].Body, root, at)
	switch {
	case level == nil:
		return ""
	case level == reflect.TypeFor[document]() && slices.Contains(keysOf(reflect.TypeFor[Channel]()), key):
		return "; this key belongs inside a channel, in a list under the key channels"
	case level == reflect.TypeFor[Queue]() && slices.Contains(keysOf(reflect.TypeFor[Emitter]()), key):
		return "; this key belongs to the emitter, beside the key queue"
	}
	return ", want one of: " + strings.Join(keysOf(level), ", ")
}

// levelAt returns the key at a position, and the struct type of the mapping that contains it.
func levelAt(n ast.Node, t reflect.Type, at *token.Position) (level reflect.Type, key string) {
	for t.Kind() == reflect.Pointer {
		t = t.Elem()
	}

	if list, ok := n.(*ast.SequenceNode); ok && t.Kind() == reflect.Slice {
		for _, item := range list.Values {
			if level, key = levelAt(item, t.Elem(), at); level != nil {
				return level, key
			}
		}
	}

	pairs, ok := n.(ast.MapNode)
	if !ok || t.Kind() != reflect.Struct {
		return nil, ""
	}
	for i := pairs.MapRange(); i.Next(); {
		k := i.Key().GetToken()
		if k.Position.Line == at.Line && k.Position.Column == at.Column {
			return t, k.Value
		}
		if field, ok := fieldOf(t, k.Value); ok {
			if level, key = levelAt(i.Value(), field.Type, at); level != nil {
				return level, key
			}
		}
	}
	return nil, ""
}

func fieldOf(t reflect.Type, key string) (f reflect.StructField, ok bool) {
	for i := range t.NumField() {
		if f = t.Field(i); f.IsExported() && keyOf(f) == key {
			return f, true
		}
	}
	return f, false
}

// keysOf lists the keys of a struct, in the order of its fields.
func keysOf(t reflect.Type) (keys []string) {
	for i := range t.NumField() {
		if key := keyOf(t.Field(i)); key != "" && key != "-" {
			keys = append(keys, key)
		}
	}
	return keys
}

func keyOf(f reflect.StructField) string {
	key, _, _ := strings.Cut(f.Tag.Get("yaml"), ",")
	return key
}
