package schema

import (
	"context"
	"fmt"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

func TestSchemaAcceptsValidAndRejectsInvalidData(t *testing.T) {
	s, err := Compile([]byte(`{
		"type": "object", "required": ["id", "items"], "additionalProperties": false,
		"properties": {"id": {"type": "string", "minLength": 1}, "items": {"type": "array", "items": {"$ref": "#/$defs/item"}, "minItems": 1}},
		"$defs": {"item": {"type": "object", "properties": {"n": {"type": "integer", "maximum": 9007199254740993}}, "required": ["n"]}}
	}`))
	require.NoError(t, err)

	check := func(doc string) error {
		v, err := DecodeJSON([]byte(doc))
		require.NoError(t, err)
		return s.Check(context.Background(), v)
	}

	require.NoError(t, check(`{"id":"a","items":[{"n":9007199254740993},{"n":1.0,"more":true}]}`))
	for doc, want := range map[string]string{
		`{"id":"a","items":[{"n":9007199254740994}]}`: "at /items/0/n: maximum", // not the same float64
		`{"id":"","items":[{"n":1}]}`:                 "at /id: minLength",
		`[]`:                                          "at the top: got array, want object",
		`{"id":1,"items":[{},{},{},{}],"x":1}`:        "; and ",
	} {
		require.ErrorContains(t, check(doc), want, doc)
		require.NotContains(t, check(doc).Error(), "\n")
		require.Less(t, len(check(doc).Error()), 1000)
	}
}

func TestInvalidOrExpensiveSchemaIsRejected(t *testing.T) {
	var doubling strings.Builder
	doubling.WriteString(`{"$ref":"#/$defs/d0","$defs":{`)
	for i := range 40 {
		fmt.Fprintf(&doubling, `"d%d":{"allOf":[{"$ref":"#/$defs/d%d"},{"$ref":"#/$defs/d%d"}]},`, i, i+1, i+1)
	}
	doubling.WriteString(`"d40":true}}`)

	for name, c := range map[string]struct{ schema, want string }{
		"type":            {`{"type":"objekt"}`, "at /type: value must be one of"},
		"two problems":    {`{"type":"objekt","minLength":-1}`, "at /minLength"},
		"no schema":       {`7`, "at the top"},
		"remote":          {`{"$ref":"https://example.com/schema.json"}`, "is outside the schema"},
		"remote file":     {`{"$ref":"file:///etc/passwd"}`, "is outside the schema"},
		"remote meta":     {`{"$schema":"https://example.com/draft"}`, "is outside the schema"},
		"missing":         {`{"$ref":"#/$defs/none"}`, "/$defs/none"},
		"pattern":         {`{"pattern":"(?=a)"}`, "at /pattern"},
		"large pattern":   {`{"pattern":"` + strings.Repeat("x{1000}", 11) + `"}`, "instructions, more than 10000"},
		"two anchors":     {`{"$dynamicRef":"#n","$defs":{"a":{"$id":"https://example.com/a","$dynamicAnchor":"n"},"b":{"$dynamicAnchor":"n"}}}`, "more than one possible target"},
		"foreign anchors": {`{"items":{"$ref":"https://json-schema.org/draft/2020-12/schema"}}`, "more than one possible target"},
		"circle":          {`{"$ref":"#/$defs/a","$defs":{"a":{"$ref":"#/$defs/b"},"b":{"$ref":"#/$defs/a"}}}`, "forms a cycle"},
		"circle in place": {`{"allOf":[{"not":{"$ref":"#"}}]}`, "forms a cycle"},
		"doubling":        {doubling.String(), "more than 10000 subschemas"},
		"doubling below":  {`{"properties":{"x":` + doubling.String() + `},"$defs":` + doubling.String()[len(`{"$ref":"#/$defs/d0","$defs":`):], "more than 10000 subschemas"},
		"deep":            {strings.Repeat(`{"not":`, 65) + "true" + strings.Repeat("}", 65), "more than 64"},
		"large":           {`{"title":"` + strings.Repeat("x", MaxBytes) + `"}`, "bytes, more than 65536"},
		"number":          {`{"maximum":1e100000000}`, "power of ten beyond"},
	} {
		_, err := Compile([]byte(c.schema))
		require.ErrorContains(t, err, c.want, name)
		require.NotContains(t, err.Error(), "\n", name)
	}

	for _, fine := range []string{
		`{"$dynamicAnchor":"n","items":{"$dynamicRef":"#n"}}`,
		`{"$schema":"https://json-schema.org/draft/2019-09/schema","$recursiveAnchor":true,"items":{"$recursiveRef":"#"}}`,
		`{"items":{"$ref":"http://json-schema.org/draft-07/schema#"}}`,
		`true`, `{}`, `{"$schema":"http://json-schema.org/draft-07/schema#","format":"date"}`,
		`{"properties":{"next":{"$ref":"#"}},"additionalProperties":false}`, // a list
		`{"oneOf":[{"type":"number"},{"items":{"$ref":"#"}}]}`,              // a tree
	} {
		_, err := Compile([]byte(fine))
		require.NoError(t, err, fine)
	}
}

func TestNumbersThatCostTooMuchAreNotCompared(t *testing.T) {
	for _, doc := range []string{`1e1001`, `[1E+99999999999999999999]`, `{"a":-1e-999999999}`, strings.Repeat("1", 2000)} {
		_, err := DecodeJSON([]byte(doc))
		require.ErrorContains(t, err, "digits or a power of ten", doc)
	}
	for _, doc := range []string{`1e1000`, `-0`, `0.1000`, `228930314431312345`} {
		_, err := DecodeJSON([]byte(doc))
		require.NoError(t, err, doc)
	}
	for _, doc := range []string{``, `{`, `1 2`, `{} x`} {
		_, err := DecodeJSON([]byte(doc))
		require.Error(t, err, doc)
	}
}
