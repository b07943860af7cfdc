package expr

import (
	"bytes"
	"encoding/json"
	"errors"
	"math/big"

	"penstock/internal/fields"
)

// A filter drops an event only if the event shows that it is unwanted. An object without the key shows that, but a list that
// is asked for a field doesn't, and neither does JSON that nobody has parsed. Those are failures, unless the Input is lenient.

const errMislabelled problem = "the data is JSON, but its content type is not, so it has no fields"

// Lenient decides whether filters take those failures for missing fields, as they do for events from before feature level 2.
func (in *Input) Lenient(on bool) *Input {
	in.lenient = on
	return in
}

// data returns the variable data.
func (r *run) data() (any, error) {
	data, err := r.in.parsedData()
	if r.strict && errors.Is(err, errMissing) && r.in.hasUnparsedJSON() {
		return nil, errMislabelled
	}
	return data, err
}

// hasUnparsedJSON reports whether data without fields is a JSON object or array. It scans the data only once.
func (in *Input) hasUnparsedJSON() bool {
	if in.unparsedJSON == nil {
		text := bytes.TrimLeft(in.event.Data, "\ufeff \t\r\n")
		in.unparsedJSON = new(len(text) > 0 && (text[0] == '{' || text[0] == '[') && json.Valid(text))
	}
	return *in.unparsedJSON
}

// lookUp is unloadedItem for a step of a path that has neither ? nor has().
func (r *run) lookUp(container, key any) (any, error) {
	item, err := r.unloadedItem(container, key)
	if !r.strict || !errors.Is(err, errMissing) || key == nil {
		return item, err
	}

	_, isIndex := key.(*big.Rat)
	switch container.(type) {
	case nil, *fields.Object, map[string]any, table:
		return nil, err
	case []any:
		if isIndex {
			return nil, err
		}
	}

	if isIndex {
		return nil, problem("a " + kindOf(container) + " has no items")
	}
	return nil, problem("a " + kindOf(container) + " has no fields")
}

// lookUpFor returns how the step that is being compiled finds its item.
func (c *compiler) lookUpFor(optional bool) func(r *run, container, key any) (any, error) {
	if optional || c.guarded {
		return (*run).unloadedItem
	}
	return (*run).lookUp
}
