// Package frozen reads the fixtures of stored and exchanged formats. They lie below testdata/format in each package.
//
// There is no flag to regenerate a fixture. A missing one is written from the current code, and its test fails once. The
// file testdata/frozen.sha256 in the repository's root has the checksum of each fixture, so deleting and rewriting one is
// noticed too.
package frozen

import (
	"encoding"
	"encoding/json"
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"reflect"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

const rule = "other releases have the format of this fixture; see \"A change after a release\" in CONTRIBUTING.md"

// Missing reports whether the fixture at path, a file or a directory, does not exist. The caller must then write it.
// The test goes on but fails, so that it cannot pass on a fixture that nobody has committed.
func Missing(t testing.TB, path string) bool {
	t.Helper()
	_, err := os.Stat(path)
	if !errors.Is(err, fs.ErrNotExist) {
		require.NoError(t, err)
		return false
	}

	require.NoError(t, os.MkdirAll(filepath.Dir(path), 0o755))
	t.Errorf("the fixture %s was missing, and is written now; run the test again, and commit the fixture", path)
	return true
}

// Read returns the fixture at path. A missing one gets the content initial.
func Read(t testing.TB, path string, initial []byte) []byte {
	t.Helper()
	if Missing(t, path) {
		require.NoError(t, os.WriteFile(path, initial, 0o644))
	}
	fixture, err := os.ReadFile(path)
	require.NoError(t, err)
	return fixture
}

// Equal is like Read, and also requires that the encoder still writes the bytes of the fixture.
func Equal(t testing.TB, path string, encoded []byte) []byte {
	t.Helper()
	fixture := Read(t, path, encoded)
	require.Equal(t, fixture, encoded, "%s: %s", path, rule)
	return fixture
}

// JSON requires that messages still have the fields that the fixture lists, under the same names and of the same kinds.
// They may have gained fields, because readers ignore those. Only the types of the map's values count.
func JSON(t testing.TB, path string, messages ...map[string]any) {
	t.Helper()
	var present []string
	for _, some := range messages {
		for name, message := range some {
			present = append(present, fields(name, reflect.TypeOf(message))...)
		}
	}
	slices.Sort(present)

	for line := range strings.Lines(string(Read(t, path, []byte(strings.Join(present, ""))))) {
		if !slices.Contains(present, line) {
			t.Errorf("%s: the field %q is gone or has changed: %s", path, strings.TrimSpace(line), rule)
		}
	}
}

// fields returns a line with the path and the kind of each value in the JSON of a type, which must not be recursive.
func fields(path string, typ reflect.Type) (lines []string) {
	if pointer := reflect.PointerTo(typ); pointer.Implements(reflect.TypeFor[json.Marshaler]()) ||
		pointer.Implements(reflect.TypeFor[encoding.TextMarshaler]()) {
		return []string{path + " custom\n"}
	}

	switch typ.Kind() {
	case reflect.Pointer:
		return fields(path, typ.Elem())
	case reflect.Slice, reflect.Array:
		return fields(path+"[]", typ.Elem())
	case reflect.Map:
		return fields(path+"{}", typ.Elem())
	case reflect.Struct:
		for field := range typ.Fields() {
			name, _, _ := strings.Cut(field.Tag.Get("json"), ",")
			switch {
			case name == "" && field.Anonymous:
				lines = append(lines, fields(path, field.Type)...)
			case name == "-" || !field.IsExported():
			case name == "":
				lines = append(lines, fields(path+"."+field.Name, field.Type)...)
			default:
				lines = append(lines, fields(path+"."+name, field.Type)...)
			}
		}
		return lines
	default:
		return []string{path + " " + typ.Kind().String() + "\n"}
	}
}
