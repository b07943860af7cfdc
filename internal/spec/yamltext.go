package spec

import (
	"reflect"

	"github.com/goccy/go-yaml/ast"
)

// keepText turns the numbers and booleans that will be decoded into strings into string nodes. Otherwise the
// YAML library would parse and reformat them, so that 1.10 became 1.1 and 0123 became 83. t is the type that
// n will be decoded into.
func keepText(n ast.Node, t reflect.Type) ast.Node {
	if t.Kind() == reflect.Pointer {
		t = t.Elem()
	}

	switch n := n.(type) {
	case *ast.IntegerNode, *ast.FloatNode, *ast.BoolNode, *ast.InfinityNode, *ast.NanNode:
		if t.Kind() == reflect.String {
			return ast.String(n.GetToken())
		}
	case *ast.AnchorNode:
		n.Value = keepText(n.Value, t)
	case *ast.TagNode:
		n.Value = keepText(n.Value, t)
	case *ast.SequenceNode:
		if t.Kind() == reflect.Slice { // otherwise a list of mappings to merge
			t = t.Elem()
		}
		for i, item := range n.Values {
			n.Values[i] = keepText(item, t)
		}
	case *ast.MappingNode:
		for _, pair := range n.Values {
			keepTextOfPair(pair, t)
		}
	}
	return n
}

func keepTextOfPair(pair *ast.MappingValueNode, t reflect.Type) {
	switch {
	case pair.Key.IsMergeKey():
		pair.Value = keepText(pair.Value, t)
	case t.Kind() == reflect.Map:
		pair.Key = keepText(pair.Key, t.Key()).(ast.MapKeyNode)
		pair.Value = keepText(pair.Value, t.Elem())
	case t.Kind() == reflect.Struct:
		if field, ok := fieldOf(t, pair.Key.GetToken().Value); ok {
			pair.Value = keepText(pair.Value, field.Type)
		}
	}
}
