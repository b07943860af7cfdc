package expr

import (
	"strings"

	"penstock/event"
	"penstock/internal/fields"
)

// Input is an event as expressions see it. It scans the data on first use, and decodes only the fields that are read,
// so share one Input among all filters. It is not safe for concurrent use.
type Input struct {
	event      event.Event
	parsed     bool
	data       any
	dataErr    error
	extensions map[string]any
	headers    map[string]any
	// valuesCost is the cost of all evaluations of a Value for this event so far.
	valuesCost uint64
	committed  int64 // see CommittedAt

	lenient      bool
	unparsedJSON *bool // nil until a filter asks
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
	varData          = "data"
	varExtensions    = "event.extensions"
	varStoredHeaders = "event.headers"
)

// parsedData returns an object as a *fields.Object. It returns errMissing if the event has no fields.
func (in *Input) parsedData() (any, error) {
	if !in.parsed {
		in.parsed = true
		switch doc, err := fields.Lazy(&in.event); {
		case fields.Absent(err):
			in.dataErr = errMissing
		case err != nil:
			in.dataErr = problem("the data " + err.Error())
		default:
			in.data = doc
		}
	}
	return in.data, in.dataErr
}

// extensionMap returns the event's extensions. All values are strings, so that a verdict does not depend on the producer's
// content mode.
func (in *Input) extensionMap() map[string]any {
	if in.extensions == nil {
		in.extensions = make(map[string]any, len(in.event.Extensions))
		for _, x := range in.event.Extensions {
			in.extensions[x.Name] = x.Value
		}
	}
	return in.extensions
}

// headerMap returns the stored headers of an inbound webhook by their lower-case names. It is empty for other events.
func (in *Input) headerMap() map[string]any {
	if in.headers == nil {
		in.headers = map[string]any{}
		for name, value := range in.event.StoredHeaders().Values {
			in.headers[name] = strings.ToValidUTF8(value, "\uFFFD")
		}
	}
	return in.headers
}
