package schema

import (
	"testing"

	"github.com/stretchr/testify/require"
)

// accepts reports whether a JSON text is valid by a schema.
func accepts(t *testing.T, schema, text string) bool {
	t.Helper()
	s, err := Compile([]byte(schema))
	require.NoError(t, err)

	doc, err := DecodeJSON([]byte(text))
	require.NoError(t, err)
	return s.Check(t.Context(), doc) == nil
}

func TestAReferenceToAMissingFileIsNamed(t *testing.T) {
	for schema, file := range map[string]string{
		`{"properties":{"to":{"$ref":"place.json"}}}`:                                    "place.json",
		`{"properties":{"default":{"$ref":"./common/place.yaml"}}}`:                      "common/place.yaml",
		`{"items":{"$ref":"types.json#/$defs/n"},"$defs":{"n":true}}`:                    "types.json",
		`{"items":{"$dynamicRef":"place.json"}}`:                                         "place.json",
		`{"$id":"trip.json","items":{"$ref":"place.json"}}`:                              "place.json",
		`{"$id":"urn:acme:trip","properties":{"a/b c":{"$ref":"place.json"}}}`:           "place.json",
		`{"prefixItems":[{"$id":"tag:acme.com,2026:stop","items":{"$ref":"leg.json"}}]}`: "leg.json",
		`{"$id":"https://example.com/trip.json","items":{"$ref":"place.json"}}`:          "https://example.com/place.json",
		`{"$ref":"trip.schema.json"}`:                                                    "trip.schema.json",
	} {
		require.ErrorContains(t, Misread([]byte(schema)), `"`+file+`" is outside the schema`, schema)
	}
}

func TestReferencesInsideASchemaAreNotMisread(t *testing.T) {
	for _, schema := range []string{
		`{"items":{"$ref":"#"}}`,
		`{"$id":"tree.json","items":{"$ref":"tree.json"}}`,
		`{"$id":"urn:acme:tree","items":{"$ref":"urn:acme:tree"}}`,
		`{"$id":"urn:acme:tree","const":{"$ref":"only-data.json"}}`,
		`{"$id":"urn:acme:tree","items":{"$id":"https://example.com/branch","items":{"$ref":"branch"}}}`,
		`{"items":{"$ref":"http://json-schema.org/draft-07/schema#"}}`,
	} {
		require.NoError(t, Misread([]byte(schema)), schema)
		require.True(t, FitsFirstLevel([]byte(schema)), schema)
	}
}

func TestAStoredSchemaWithAMisreadReferenceKeepsItsMeaning(t *testing.T) {
	const tree = `{"required":["name"],"properties":{"child":{"$ref":"tree.json"}}}`

	require.True(t, accepts(t, tree, `{"name":1,"child":{"name":2}}`))
	require.False(t, accepts(t, tree, `{"name":1,"child":{}}`))
}

func TestFilesCanBeBundledUnderTheirRelativeIDs(t *testing.T) {
	const bundle = `{"$id":"trip.json","required":["to"],"properties":{"to":{"$ref":"geo/place.json"}},"$defs":{` +
		`"place":{"$id":"geo/place.json","required":["city"],"properties":{"city":{"$ref":"name.json"}}},` +
		`"name":{"$id":"geo/name.json","type":"string"}}}`

	require.NoError(t, Misread([]byte(bundle)))
	require.False(t, FitsFirstLevel([]byte(bundle)))
	require.True(t, accepts(t, bundle, `{"to":{"city":"Graz"}}`))
	require.False(t, accepts(t, bundle, `{"to":{"city":7}}`))
}
