package spec

import (
	"testing"

	"github.com/stretchr/testify/require"

	"penstock/internal/spec/schema"
)

func TestAnIDIsDerivedFromItsFieldsAndNothingElse(t *testing.T) {
	derive := func(doc string, pointers ...string) (string, error) {
		v, err := schema.DecodeJSON([]byte(doc))
		require.NoError(t, err)
		return DeriveID(v, pointers)
	}
	id := func(doc string, pointers ...string) string {
		s, err := derive(doc, pointers...)
		require.NoError(t, err, doc)
		require.Len(t, s, 32)
		return s
	}

	want := id(`{"order":{"id":"o1"},"version":3,"x":1}`, "/order/id", "/version")
	require.Equal(t, "4e560504f6af52e12d071cdbdc62db94", want, "for ever: ids outlive versions of Penstock")
	require.Equal(t, want, id(`{"x":2,"version":3,"order":{"more":[],"id":"\u006f1"}}`, "/order/id", "/version"), "other fields and escapes do not matter")

	for _, other := range []string{
		id(`{"order":{"id":"o1"},"version":4}`, "/order/id", "/version"),
		id(`{"order":{"id":"o1"},"version":"3"}`, "/order/id", "/version"),
		id(`{"order":{"id":"o1"},"version":3}`, "/version", "/order/id"),
		id(`{"order":{"id":"o13"},"version":true}`, "/order/id", "/version"),
	} {
		require.NotEqual(t, want, other)
	}

	require.NotEqual(t, id(`["ab","c"]`, "/0", "/1"), id(`["a","bc"]`, "/0", "/1"), "values are kept apart")
	require.Equal(t, id(`{"a/b":{"m~n":1}}`, "/a~1b/m~0n"), id(`[1]`, "/0"))

	for doc, pointer := range map[string]string{
		`{}`: "/a", `{"a":null}`: "/a", `{"a":{}}`: "/a", `[1]`: "/1", `[1,2]`: "/01", `{"a":1}`: "/a/b", `7`: "/a",
	} {
		_, err := derive(doc, pointer)
		require.ErrorContains(t, err, pointer+" is ", doc)
	}
}
