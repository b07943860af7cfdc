// Package yamlschema generates the JSON Schema of a YAML file from the Go type that the file is read into. Editors use
// it for completion, and to mark unknown keys and values.
//
// A schema checks less than the file's parser does: it knows no limits, and no rules between keys.
package yamlschema

import (
	"bytes"
	"encoding/json"
	"reflect"
	"strings"

	"penstock/internal/spec"
)

// Schema is a JSON Schema of draft 7, which most editors support.
type Schema struct {
	Dialect     string   `json:"$schema,omitempty"`
	Title       string   `json:"title,omitempty"`
	Description string   `json:"description,omitempty"`
	Type        any      `json:"type,omitempty"` // a name, or a list of names
	Enum        []string `json:"enum,omitempty"`
	Pattern     string   `json:"pattern,omitempty"`
	Maximum     *int     `json:"maximum,omitempty"`
	Required    []string `json:"required,omitempty"`

	Items                *Schema            `json:"items,omitempty"`
	Properties           map[string]*Schema `json:"properties,omitempty"`
	AdditionalProperties any                `json:"additionalProperties,omitempty"` // false, or a *Schema
}

// Key describes one key of a mapping.
type Key struct {
	Description string
	Required    bool
	// Enum lists the allowed values. For a list or a map, it applies to the elements.
	Enum []string
	// Value, unless it is nil, replaces the schema that follows from the field's type.
	Value *Schema
}

// Describe returns the Key for a field of the struct owner.
type Describe func(owner reflect.Type, field reflect.StructField, name string) Key

// Generate returns the schema of the struct root as indented JSON. Its keys are the fields with a yaml tag.
func Generate(title string, root reflect.Type, describe Describe) []byte {
	s := describe.schemaOf(root, nil)
	s.Dialect = "http://json-schema.org/draft-07/schema#"
	s.Title = title

	var out bytes.Buffer
	e := json.NewEncoder(&out)
	e.SetEscapeHTML(false)
	e.SetIndent("", "  ")
	_ = e.Encode(s) // cannot fail for these types
	return out.Bytes()
}

// DurationPattern matches a duration with its units.
const DurationPattern = `([0-9]+\.?[0-9]*|\.[0-9]+)(d|h|m|s|ms|us|µs|ns)(([0-9]+\.?[0-9]*|\.[0-9]+)(h|m|s|ms|us|µs|ns))*`

// withUnit returns the schema of a quantity. The only number without a unit is 0.
func withUnit(pattern string) *Schema {
	return &Schema{Type: []string{"string", "integer"}, Pattern: "^(0|" + pattern + ")$", Maximum: new(0)}
}

func (d Describe) schemaOf(t reflect.Type, enum []string) *Schema {
	switch t {
	case reflect.TypeFor[spec.Duration]():
		return withUnit(DurationPattern)
	case reflect.TypeFor[spec.Size]():
		return withUnit(`[0-9]+ *(B|KiB|MiB|GiB|TiB|kB|KB|MB|GB|TB)`)
	case reflect.TypeFor[spec.Rate]():
		return &Schema{Type: "string", Pattern: `^[0-9]+/[smh]$`}
	case reflect.TypeFor[spec.RawJSON]():
		return &Schema{}
	}

	// A section may be empty, which YAML reads as null.
	switch t.Kind() {
	case reflect.Pointer:
		return d.schemaOf(t.Elem(), enum)
	case reflect.Struct:
		return d.schemaOfStruct(t)
	case reflect.Slice:
		return &Schema{Type: []string{"array", "null"}, Items: d.schemaOf(t.Elem(), enum)}
	case reflect.Map:
		return &Schema{Type: []string{"object", "null"}, AdditionalProperties: d.schemaOf(t.Elem(), enum)}
	case reflect.Bool:
		return &Schema{Type: "boolean"}
	case reflect.Int:
		return &Schema{Type: "integer"}
	case reflect.Float64:
		return &Schema{Type: "number"}
	}

	if len(enum) > 0 {
		return &Schema{Type: "string", Enum: enum}
	}
	return &Schema{Type: []string{"string", "number", "boolean"}} // the parsers read 1.10 and true as text
}

func (d Describe) schemaOfStruct(t reflect.Type) *Schema {
	s := &Schema{Type: []string{"object", "null"}, Properties: map[string]*Schema{}, AdditionalProperties: false}
	for field := range t.Fields() {
		name, _, _ := strings.Cut(field.Tag.Get("yaml"), ",")
		if name == "" {
			continue
		}

		key := d(t, field, name)
		value := d.schemaOf(field.Type, key.Enum)
		if key.Value != nil {
			value = new(*key.Value)
		}
		value.Description = key.Description
		s.Properties[name] = value

		if key.Required {
			s.Required = append(s.Required, name)
			s.Type = "object"
		}
	}
	return s
}
