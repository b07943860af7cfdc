// Package frozen reads the fixtures of stored and exchanged formats. They lie below testdata/format in each package.
//
// There is no flag to regenerate a fixture. A missing one is written from the current code, and its test fails once. The
// file testdata/frozen.sha256 in the repository's root has the checksum of each fixture, so deleting and rewriting one is
// noticed too.
package frozen

import (
	"cmp"
	"encoding"
	"encoding/json"
	"errors"
	"io/fs"
	"maps"
	"os"
	"path/filepath"
	"reflect"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

const rule = "other releases have the format of this fixture; see docs/internals/extending.md#a-change-after-a-release"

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
// They may have gained fields. If a message's name ends in ":request", a new field must be omitted when it is not set, because
// older nodes reject it. Only the types of the map's values count.
func JSON(t testing.TB, path string, messages ...map[string]any) {
	t.Helper()
	all := map[string]any{}
	for _, some := range messages {
		maps.Copy(all, some)
	}

	var present []string
	for name, message := range all {
		present = append(present, fields(name, reflect.TypeOf(message), func(string) bool { return true })...)
	}
	slices.Sort(present)

	released := string(Read(t, path, []byte(strings.Join(present, ""))))
	for line := range strings.Lines(released) {
		if !slices.Contains(present, line) {
			t.Errorf("%s: the field %q is gone or has changed: %s", path, strings.TrimSpace(line), rule)
		}
	}

	for name, message := range all {
		for _, field := range rejectedFields(released, name, reflect.TypeOf(message)) {
			t.Errorf("%s: the new field %q needs omitempty or omitzero: %s", path, field, rule)
		}
	}
}

// rejectedFields returns the fields that a request has gained since the release, and that it sends even if they are not set.
func rejectedFields(released, name string, typ reflect.Type) (rejected []string) {
	isReleased := func(path string) bool {
		return regexp.MustCompile(`(?m)^` + regexp.QuoteMeta(path) + `[ .:\[{]`).MatchString(released)
	}
	method, isRequest := strings.CutSuffix(name, ":request")
	if !isRequest || !isReleased(method) {
		return nil
	}

	for _, line := range fields(name, typ, isReleased) {
		if path, _, _ := strings.Cut(line, " "); !isReleased(path) {
			rejected = append(rejected, path)
		}
	}
	return rejected
}

// isOptional reports whether encoding/json omits the field's zero value.
func isOptional(field reflect.StructField) bool {
	tag, kind := field.Tag.Get("json"), field.Type.Kind()
	canBeEmpty := kind != reflect.Struct && kind != reflect.Array
	return strings.Contains(tag, ",omitzero") || (canBeEmpty && strings.Contains(tag, ",omitempty"))
}

// fields returns a line with the path and the kind of each value in the JSON of a type, which must not be recursive.
// It includes an optional field only if isSet returns true for its path.
func fields(path string, typ reflect.Type, isSet func(path string) bool) (lines []string) {
	if pointer := reflect.PointerTo(typ); pointer.Implements(reflect.TypeFor[json.Marshaler]()) ||
		pointer.Implements(reflect.TypeFor[encoding.TextMarshaler]()) {
		return []string{path + " custom\n"}
	}

	switch typ.Kind() {
	case reflect.Pointer:
		return fields(path, typ.Elem(), isSet)
	case reflect.Slice, reflect.Array:
		return fields(path+"[]", typ.Elem(), isSet)
	case reflect.Map:
		return fields(path+"{}", typ.Elem(), isSet)
	case reflect.Struct:
		for field := range typ.Fields() {
			name, _, _ := strings.Cut(field.Tag.Get("json"), ",")
			fieldPath := path + "." + cmp.Or(name, field.Name)
			switch {
			case name == "" && field.Anonymous:
				lines = append(lines, fields(path, field.Type, isSet)...)
			case name == "-" || !field.IsExported():
			case !isOptional(field) || isSet(fieldPath):
				lines = append(lines, fields(fieldPath, field.Type, isSet)...)
			}
		}
		return lines
	default:
		return []string{path + " " + typ.Kind().String() + "\n"}
	}
}
