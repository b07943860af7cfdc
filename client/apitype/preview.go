package apitype

import (
	"encoding/json"
	"time"
)

// PreviewRequest asks what emitters would send. Nothing is sent or stored.
type PreviewRequest struct {
	// Emitters are the emitters to preview, which can come from a spec that has not been applied. The default is the
	// channel's emitters that have a transform.
	Emitters []PreviewEmitter `json:"emitters,omitempty"`

	// Position selects an event of the channel, and Sample supplies a made-up one. Such an event is transformed even if
	// the emitter would not send it, so check Filtered and FilterError. If neither is set, the preview uses the latest three
	// events that each emitter selects.
	Position *Position `json:"position,omitempty"`
	Sample   *Sample   `json:"sample,omitempty"`
}

// PreviewEmitter has the expressions of an emitter, under their names in a spec.
type PreviewEmitter struct {
	Name        string            `json:"name"`
	Types       []string          `json:"types,omitempty"`
	Filter      string            `json:"filter,omitempty"`
	Transform   string            `json:"transform,omitempty"`
	ContentType string            `json:"content_type,omitempty"`
	Path        string            `json:"path,omitempty"`
	HeaderFrom  map[string]string `json:"header_from,omitempty"`
	DeliverAt   string            `json:"deliver_at,omitempty"`
}

// Sample is a made-up event, with the source /penstock/test.
type Sample struct {
	Type string          `json:"type,omitempty"` // default: penstock.test
	Data json.RawMessage `json:"data"`
}

// Previews is the response to a PreviewRequest.
type Previews struct {
	Previews []Preview `json:"previews"`

	// Incomplete means that the node ran out of time or space before it had previewed all emitters.
	Incomplete bool `json:"incomplete,omitempty"`
}

// MaxPreviewBytes limits the Data of a Preview.
const MaxPreviewBytes = 32 << 10

// Preview is what one emitter would send for one event. It lacks the secrets of webhook.fields.
type Preview struct {
	Emitter  string    `json:"emitter"`
	Position *Position `json:"position,omitempty"` // absent for a sample

	// Filtered means that the emitter's types or filter exclude the event, and FilterError that the filter fails, which would
	// make the event poison. In both cases nothing would be sent, and the fields below only show what the transform builds.
	Filtered    bool   `json:"filtered,omitempty"`
	FilterError string `json:"filter_error,omitempty"`

	// Error is set if the transform fails, so that the event would be poison. The fields below are then empty.
	Error string `json:"error,omitempty"`
	// Data is the event's data as text, and only its start if Cut is set.
	Data    string            `json:"data,omitempty"`
	Cut     bool              `json:"cut,omitempty"`
	Path    string            `json:"path,omitempty"` // encoded, and appended to the URL
	Headers map[string]string `json:"headers,omitempty"`
	DueAt   time.Time         `json:"due_at,omitzero"` // the result of deliver_at
}

// EmitterTestRequest asks for a test of an emitter's destination.
type EmitterTestRequest struct {
	Reason string `json:"reason"`
	// Sample replaces the fixed event of a webhook's test. It needs the role producer as well.
	Sample *Sample `json:"sample,omitempty"`
}
