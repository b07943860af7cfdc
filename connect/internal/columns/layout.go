package columns

import (
	"encoding/json"
	"errors"
	"fmt"
	"math/big"
	"strconv"

	"penstock/plugin"
)

// Layout describes the columns of one batch.
type Layout struct {
	Names []string // sorted
	Types Set

	versions map[string]Set
}

func (l *Layout) version(e *plugin.Event) Set {
	if set, ok := l.versions[e.DataSchema]; ok {
		return set
	}
	return l.versions[""]
}

// Values returns one value for each name: nil, a bool, an int64, a json.Number or a string. The string of a JSON
// column is JSON text. A column outside the event's own version is nil. An error means that the event does not fit.
func (l *Layout) Values(e *plugin.Event) ([]any, error) {
	values := make([]any, len(l.Names))
	own := l.version(e)
	if len(own) == 0 {
		return values, nil
	}

	var data map[string]json.RawMessage
	if text, err := e.Fields(); err != nil || json.Unmarshal(text, &data) != nil {
		return nil, errors.New("the data is not a JSON object")
	}

	for i, name := range l.Names {
		raw := data[name]
		if own[name] == "" || raw == nil || string(raw) == "null" {
			continue
		}

		var fits bool
		if values[i], fits = convert(raw, l.Types[name]); !fits {
			return nil, fmt.Errorf("property %q does not fit a column of type %s", name, l.Types[name])
		}
	}
	return values, nil
}

// convert converts raw, which must be valid JSON, to a value for a column of type t.
func convert(raw json.RawMessage, t Type) (value any, fits bool) {
	text := string(raw)
	switch t {
	case Boolean:
		return text == "true", text == "true" || text == "false"
	case Integer:
		return integer(text)
	case Number:
		_, err := strconv.ParseFloat(text, 64)
		return json.Number(text), err == nil
	case String:
		err := json.Unmarshal(raw, &text)
		return text, err == nil
	}
	return text, true
}

// integer parses text and reports whether it is an integer that fits an int64. It accepts forms such as 1.0 and 1e3,
// because JSON Schema counts them as integers.
func integer(text string) (int64, bool) {
	if n, err := strconv.ParseInt(text, 10, 64); err == nil {
		return n, true
	}

	const precision = 256 // bits
	f, _, err := big.ParseFloat(text, 10, precision, big.ToNearestEven)
	if err != nil {
		return 0, false
	}

	n, accuracy := f.Int64()
	return n, f.IsInt() && accuracy == big.Exact
}

// TypicalBytes estimates the size of the encoded events.
func TypicalBytes(deliveries []*plugin.Delivery) (size int) {
	const attributes = 256
	for _, d := range deliveries {
		size += len(d.Event.Data) + attributes
	}
	return size
}
