package filter

import (
	"bytes"
	"encoding/json"

	"penstock/event"
)

// Input is an event as expressions see it. It parses the data on first use, so share one Input among all filters. It
// is not safe for concurrent use.
type Input struct {
	event   event.Event
	parsed  bool
	hasData bool
	data    any
}

// NewInput wraps an event.
func NewInput(e event.Event) *Input { return &Input{event: e} }

// attributes are the variables of type string. An absent attribute is empty. They have a prefix because type is
// already a name in CEL.
var attributes = map[string]func(*event.Event) string{
	"event.id":              func(e *event.Event) string { return e.ID },
	"event.source":          func(e *event.Event) string { return e.Source },
	"event.type":            func(e *event.Event) string { return e.Type },
	"event.subject":         func(e *event.Event) string { return e.Subject },
	"event.time":            func(e *event.Event) string { return e.Time },
	"event.datacontenttype": func(e *event.Event) string { return e.DataContentType },
	"event.dataschema":      func(e *event.Event) string { return e.DataSchema },
}

// The other variables.
const (
	varData       = "data"
	varExtensions = "event.extensions"
)

func (in *Input) variable(name string) (any, bool) {
	switch name {
	case varData:
		return in.parsedData()
	case varExtensions:
		// All values are strings, so that a verdict does not depend on the producer's content mode.
		all := make(map[string]string, len(in.event.Extensions))
		for _, x := range in.event.Extensions {
			all[x.Name] = x.Value
		}
		return all, true
	}
	get, ok := attributes[name]
	if !ok {
		return nil, false
	}
	return get(&in.event), true
}

// parsedData reports false if the event has no JSON data.
func (in *Input) parsedData() (any, bool) {
	if !in.parsed && in.event.DataKind == event.DataJSON {
		d := json.NewDecoder(bytes.NewReader(in.event.Data))
		d.UseNumber() // as floats, different ids above 2^53 would be equal
		in.parsed, in.hasData = true, d.Decode(&in.data) == nil
		in.data = parseNumbers(in.data)
	}
	return in.data, in.hasData
}

// parseNumbers replaces each json.Number in v. The library would parse it again at every use, at no cost. One long
// number in a loop could then take minutes.
func parseNumbers(v any) any {
	switch v := v.(type) {
	case json.Number:
		if n, err := v.Int64(); err == nil {
			return n
		}
		f, _ := v.Float64() // infinite if it is out of range
		return f
	case []any:
		for i := range v {
			v[i] = parseNumbers(v[i])
		}
	case map[string]any:
		for key, item := range v {
			v[key] = parseNumbers(item)
		}
	}
	return v
}
