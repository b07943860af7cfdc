// Package strictjson decodes small JSON request bodies strictly, so that no part of a request is silently
// ignored. It rejects trailing data, unknown keys and duplicate keys, and reports their position.
//
// The caller reads the body and limits its size.
package strictjson

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"strconv"
	"strings"
	"unicode/utf8"
)

// maxDepth bounds how deep a text may be nested.
const maxDepth = 100

// Error describes invalid JSON and its position.
type Error struct {
	Line, Column int   // from 1; columns are bytes
	Byte         int64 // from 0
	Reason       string
}

func (e *Error) Error() string { return fmt.Sprintf("%d:%d: %s", e.Line, e.Column, e.Reason) }

func at(b []byte, offset int64, format string, args ...any) *Error {
	offset = max(0, min(offset, int64(len(b))))
	before := b[:offset]
	return &Error{
		Line:   1 + bytes.Count(before, []byte{'\n'}),
		Column: len(before) - bytes.LastIndexByte(before, '\n'),
		Byte:   offset,
		Reason: fmt.Sprintf(format, args...),
	}
}

// Decode decodes one JSON object into the struct pointer v. Blank input leaves v unchanged. Errors have type
// *Error.
func Decode(b []byte, v any) error {
	start := len(b) - len(bytes.TrimLeft(b, " \t\r\n"))
	if start == len(b) {
		return nil
	}
	if b[start] != '{' {
		return at(b, int64(start), "want a JSON object")
	}

	keys, err := check(b, true)
	if err != nil {
		return err
	}

	d := json.NewDecoder(bytes.NewReader(b))
	d.DisallowUnknownFields()
	return withPosition(b, keys, d.Decode(v))
}

// withPosition adds a position to an error from encoding/json.
func withPosition(b []byte, keys map[string]int64, err error) error {
	if err == nil {
		return nil
	}
	if typeErr, ok := errors.AsType[*json.UnmarshalTypeError](err); ok {
		return at(b, typeErr.Offset, "%s", DescribeTypeError(typeErr))
	}

	// encoding/json names the unknown key but not its position.
	if quoted, ok := strings.CutPrefix(err.Error(), "json: unknown field "); ok {
		if name, uerr := strconv.Unquote(quoted); uerr == nil {
			return at(b, keys[name], "unknown key %.128q", name)
		}
	}
	return at(b, 0, "%s", err)
}

// DescribeTypeError names the field and what it must be, in a message of bounded length.
func DescribeTypeError(err *json.UnmarshalTypeError) string {
	return fmt.Sprintf("%.128s: a JSON %.64s, want %s", err.Field, err.Value, err.Type)
}

// Check verifies that b is exactly one JSON value without duplicate keys. Errors have type *Error.
func Check(b []byte) error {
	_, err := check(b, false)
	return err
}

// check is like Check, and also returns the first offset of each key.
func check(b []byte, fold bool) (keys map[string]int64, err error) {
	if err := syntax(b); err != nil {
		return nil, err
	}

	w := walk{b: b, d: json.NewDecoder(bytes.NewReader(b)), keys: map[string]int64{}, fold: fold}
	w.d.UseNumber()
	if err := w.value(0); err != nil {
		return nil, err
	}
	return w.keys, nil
}

// syntax verifies that b is exactly one JSON value.
func syntax(b []byte) error {
	err := json.Unmarshal(b, new(json.RawMessage))
	syntaxErr := new(json.SyntaxError)
	switch {
	case err == nil:
		return nil
	case !errors.As(err, &syntaxErr):
		return at(b, 0, "%s", err)
	case strings.HasSuffix(syntaxErr.Error(), "after top-level value"):
		return at(b, startOfLastRune(b[:syntaxErr.Offset]), "unexpected data after the JSON value")
	case strings.HasPrefix(syntaxErr.Error(), "unexpected end"):
		return at(b, int64(len(b)), "the JSON text is incomplete")
	}
	return at(b, startOfLastRune(b[:syntaxErr.Offset]), "%s", syntaxErr)
}

// startOfLastRune returns the offset at which the last character begins. A syntax error has the offset behind it.
func startOfLastRune(b []byte) int64 {
	_, size := utf8.DecodeLastRune(b)
	return int64(len(b) - size)
}

// walk traverses syntactically valid JSON.
type walk struct {
	b    []byte
	d    *json.Decoder
	keys map[string]int64
	fold bool // compare keys case-insensitively, as encoding/json does for structs
}

// value consumes one JSON value, and checks its nesting depth and the keys of its objects.
func (w *walk) value(depth int) error {
	if depth > maxDepth {
		return at(w.b, w.d.InputOffset(), "nested deeper than %d levels", maxDepth)
	}

	t, err := w.d.Token()
	if err != nil {
		return err
	}
	open, ok := t.(json.Delim)
	if !ok {
		return nil
	}

	seen := map[string]bool{}
	for w.d.More() {
		if open == '{' {
			if err := w.key(seen); err != nil {
				return err
			}
		}
		if err := w.value(depth + 1); err != nil {
			return err
		}
	}

	_, err = w.d.Token() // the closing delimiter
	return err
}

// key reads an object key and rejects duplicates.
func (w *walk) key(seen map[string]bool) error {
	before := w.d.InputOffset()
	t, err := w.d.Token()
	if err != nil {
		return err
	}

	start := before + int64(bytes.IndexByte(w.b[before:], '"'))
	name, _ := t.(string)
	canonical := name
	if w.fold {
		canonical = strings.ToLower(name)
	}
	if seen[canonical] {
		return at(w.b, start, "the key %.128q is given twice", name)
	}
	seen[canonical] = true

	if _, ok := w.keys[name]; !ok {
		w.keys[name] = start
	}
	return nil
}
