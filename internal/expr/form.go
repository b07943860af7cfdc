package expr

import (
	"errors"
	"fmt"
	"net/url"
	"slices"
	"strconv"
	"strings"

	"penstock/internal/spec"
)

const errFormKey problem = "a key of the form is empty, or a nested key has a square bracket"

// form evaluates an Object, and encodes it as application/x-www-form-urlencoded. It fails if the result has more than
// maxBytes.
func (v *Value) form(in *Input, maxBytes int) ([]byte, error) {
	return build(v, &run{in: in}, func(r *run, result any) ([]byte, error) {
		if !isMap(result) {
			return nil, problem("got " + kindOf(result) + ", want a map for the form")
		}

		e := formEncoder{meter: &r.meter, maxBytes: maxBytes}
		err := e.value(result)
		if errors.Is(err, errTooLarge) {
			return nil, problem(fmt.Sprintf("the form has more than %v", spec.Size(maxBytes)))
		}
		return e.out, err
	})
}

// formEncoder writes a map as a form, in the order that its JSON would have.
//
// Nested values get names such as items[0][price], as Stripe, Rails and PHP read them. A list of plain values at the
// top level repeats its name instead, as Twilio and HTML forms do. Null, empty lists and empty maps write nothing.
type formEncoder struct {
	*meter
	out      []byte
	maxBytes int
	name     []byte // of the current value, before escaping
	visited  int    // bytes of keys, which bounds the work for values that write nothing
}

func (e *formEncoder) value(v any) error {
	switch v := v.(type) {
	case nil:
		return nil
	case map[string]any:
		return e.object(sortedTable(v))
	case table:
		return e.object(v)
	case []any:
		return e.indexed(v)
	}
	return e.pair(v)
}

func (e *formEncoder) object(t table) error {
	nested := len(e.name) > 0
	for i, key := range t.keys {
		name, ok := key.(string)
		if !ok {
			return errKeyNotString
		}

		// With a bracket, a key from the event could name another place in the form.
		if name == "" || (nested && strings.ContainsAny(name, "[]")) {
			return errFormKey
		}

		var err error
		if nested {
			err = e.member("["+name+"]", t.values[i])
		} else {
			err = e.topLevel(name, t.values[i])
		}
		if err != nil {
			return err
		}
	}
	return nil
}

func (e *formEncoder) topLevel(name string, v any) error {
	items, isList := v.([]any)
	if !isList || len(items) == 0 || slices.ContainsFunc(items, isContainer) {
		return e.member(name, v)
	}

	for _, item := range items {
		if err := e.member(name, item); err != nil {
			return err
		}
	}
	return nil
}

func (e *formEncoder) indexed(items []any) error {
	for i, item := range items {
		if err := e.member("["+strconv.Itoa(i)+"]", item); err != nil {
			return err
		}
	}
	return nil
}

// member writes v under the current name, extended by suffix.
func (e *formEncoder) member(suffix string, v any) error {
	e.visited += len(suffix)
	if e.visited > e.maxBytes {
		return errTooLarge
	}

	outer := len(e.name)
	e.name = append(e.name, suffix...)
	err := e.value(v)
	e.name = e.name[:outer]
	return err
}

// pair appends a URL-encoded name=value pair for v, under the current name.
func (e *formEncoder) pair(v any) error {
	text, isString := v.(string)
	if !isString {
		// The JSON of a number, a bool, a time or bytes has no escapes, so only its quotes must go.
		encoded, err := e.encode(v, e.maxBytes)
		if err != nil {
			return err
		}
		text = strings.Trim(string(encoded), `"`)
	}
	if len(e.out)+len(e.name)+len(text) > e.maxBytes {
		return errTooLarge
	}

	if len(e.out) > 0 {
		e.out = append(e.out, '&')
	}
	e.out = append(e.out, url.QueryEscape(string(e.name))...)
	e.out = append(e.out, '=')
	e.out = append(e.out, url.QueryEscape(text)...)
	if len(e.out) > e.maxBytes {
		return errTooLarge
	}
	return nil
}

func isMap(v any) bool {
	switch v.(type) {
	case map[string]any, table:
		return true
	}
	return false
}

func isContainer(v any) bool {
	_, isList := v.([]any)
	return isList || isMap(v)
}
