package api

import (
	"cmp"
	"encoding"
	"encoding/json"
	"go/ast"
	"go/parser"
	"go/token"
	"maps"
	"path/filepath"
	"reflect"
	"strings"
	"testing"
	"time"

	"penstock/internal/testkit/specdoc"

	"github.com/stretchr/testify/require"
)

// schemas makes the OpenAPI schemas of Go types.
type schemas struct {
	t        *testing.T
	named    map[string]object
	comments map[string]string // by TYPE and by TYPE.FIELD
	specKeys specdoc.Keys
	refine   map[string]object // by SCHEMA and by SCHEMA.PROPERTY
}

func newSchemas(t *testing.T, d described) *schemas {
	s := &schemas{t: t, named: maps.Clone(d.Schemas), comments: map[string]string{}, refine: d.Refine}
	s.specKeys = specdoc.Read(t, "../../internal/spec")

	files, err := filepath.Glob("../../client/apitype/*.go")
	require.NoError(t, err)
	for _, name := range files {
		file, err := parser.ParseFile(token.NewFileSet(), name, nil, parser.ParseComments)
		require.NoError(t, err)
		for _, decl := range file.Decls {
			if decl, ok := decl.(*ast.GenDecl); ok && decl.Tok == token.TYPE {
				s.noteComments(decl)
			}
		}
	}
	return s
}

func (s *schemas) noteComments(decl *ast.GenDecl) {
	oneLine := func(text string) string { return strings.Join(strings.Fields(text), " ") }
	declared := decl.Specs[0].(*ast.TypeSpec)
	s.comments[declared.Name.Name] = oneLine(decl.Doc.Text())
	if fields, ok := declared.Type.(*ast.StructType); ok {
		for _, f := range fields.Fields.List {
			for _, name := range f.Names {
				s.comments[declared.Name.Name+"."+name.Name] = oneLine(f.Doc.Text() + f.Comment.Text())
			}
		}
	}
}

// finish applies the refinements, and returns all named schemas.
func (s *schemas) finish() map[string]object {
	for key, more := range s.refine {
		name, property, isProperty := strings.Cut(key, ".")
		schema := s.named[name]
		if isProperty && schema != nil {
			schema, _ = schema["properties"].(object)[property].(object)
		}
		require.NotNil(s.t, schema, "testdata/described.yaml refines %s, which does not exist", key)
		if more["$ref"] != nil {
			clear(schema)
		}
		maps.Copy(schema, more)
	}
	return s.named
}

// content describes a body. more adds schemas and examples, by media type. It replaces a declared "*/*".
func (s *schemas) content(of content, more map[string]object, request bool) object {
	out := object{}
	if of.json != nil {
		out["application/json"] = object{"schema": s.of(of.json, request)}
	}
	if of.rejectsEmpty {
		forbidEmpty(s.named[of.json.Name()])
	}
	for _, name := range of.media {
		if name != "*/*" {
			out[name] = object{"schema": object{"type": "string"}}
		}
	}
	for name, fields := range more {
		if out[name] == nil {
			require.Contains(s.t, of.media, "*/*", "testdata/described.yaml has the type %s, but the route does not", name)
			out[name] = object{}
		}
		maps.Copy(out[name].(object), fields)
	}
	return out
}

// forbidEmpty adds the rule of checkNoEmptyField to a request's schema, which already forbids null.
func forbidEmpty(schema object) {
	for key, value := range schema["properties"].(object) {
		switch property := value.(object); {
		case key == mayBeEmpty:
		case property["type"] == "string":
			property["minLength"] = 1
		case property["type"] == "integer":
			property["minimum"] = 1
		}
	}
}

// alternatives returns the two types of an either, and otherwise t alone.
func alternatives(t reflect.Type) []reflect.Type {
	if strings.HasPrefix(t.Name(), "either[") {
		return []reflect.Type{t.Field(0).Type.Elem(), t.Field(1).Type.Elem()}
	}
	return []reflect.Type{t}
}

// of returns the schema of a type's JSON form.
func (s *schemas) of(t reflect.Type, request bool) object {
	switch zero := reflect.Zero(t); {
	case t.Kind() == reflect.Pointer:
		return s.of(t.Elem(), request)
	case len(alternatives(t)) > 1:
		return object{"anyOf": []object{s.of(alternatives(t)[0], request), s.of(alternatives(t)[1], request)}}
	case t == reflect.TypeFor[time.Time]():
		return object{"type": "string", "format": "date-time"}
	case t.Implements(reflect.TypeFor[encoding.TextMarshaler]()):
		require.Contains(s.t, s.named, t.Name(), "testdata/described.yaml needs a schema for the text of %s", t)
		return maps.Clone(s.named[t.Name()])
	case t.Kind() == reflect.String:
		return object{"type": "string"}
	case t.Kind() == reflect.Interface, t.Implements(reflect.TypeFor[json.Marshaler]()):
		return object{}
	case t.Kind() == reflect.Bool:
		return object{"type": "boolean"}
	case zero.CanInt(), zero.CanUint():
		return object{"type": "integer", "format": "int64", "minimum": 0}
	case zero.CanFloat():
		return object{"type": "number", "format": "double"}
	case t.Kind() == reflect.Slice:
		return object{"type": "array", "items": s.of(t.Elem(), request)}
	case t.Kind() == reflect.Map:
		return object{"type": "object", "additionalProperties": s.of(t.Elem(), request)}
	}
	// Generators call the enum of Job.state JobState.
	name := strings.NewReplacer("apitype.JobState", "JobChanged", "apitype.", "", "spec.", "Spec").Replace(t.String())
	s.named[name] = s.ofStruct(t, name, request)
	return ref("schemas", name)
}

// ofStruct lets a response grow, and requires the fields that it always has. A request is closed, because the node
// rejects unknown keys. Its required fields are refinements.
func (s *schemas) ofStruct(t reflect.Type, name string, request bool) object {
	properties, required := object{}, []string(nil)
	for _, f := range reflect.VisibleFields(t) {
		key, options, _ := strings.Cut(f.Tag.Get("json"), ",")
		if !f.IsExported() || f.Anonymous || key == "-" {
			continue
		}
		key = cmp.Or(key, f.Name)
		property, owner := s.of(f.Type, request), name
		if len(f.Index) > 1 {
			owner = t.Field(f.Index[0]).Name
		}
		if comment := s.comments[owner+"."+f.Name]; comment != "" && property["$ref"] == nil {
			property["description"] = comment
		}
		if section, isSpec := strings.CutPrefix(t.String(), "spec."); isSpec {
			declared := s.specKeys.Find(section, key)
			describeSpecKey(property, declared)
			if declared.Required {
				required = append(required, key)
			}
		}
		if properties[key] = property; !request && options == "" {
			required = append(required, key)
		}
	}
	schema := object{"type": "object", "properties": properties}
	if comment := s.comments[name]; comment != "" {
		schema["description"] = comment
	}
	if required != nil {
		schema["required"] = required
	}
	if request {
		schema["additionalProperties"] = false
	}
	return schema
}

func describeSpecKey(property object, key specdoc.Key) {
	if property["$ref"] != nil {
		return
	}
	property["description"] = key.PlainText()

	if items, isList := property["items"].(object); isList {
		property = items
	}
	if len(key.Values) > 0 {
		property["enum"] = key.Values
	}
}
