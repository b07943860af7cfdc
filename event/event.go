// Package event defines CloudEvents 1.0 events, their log positions, and source offsets. It also has their
// codecs: the HTTP content modes, NDJSON, and the stored request (docs/internals/format/request.md).
//
// An event's data is stored and delivered byte for byte as the producer sent it. The one exception is that
// single-line output formats may drop white space between JSON tokens.
//
// The package does no I/O of its own, reads no clock, and imports nothing else from this module.
package event

import "time"

// Event is one CloudEvents 1.0 event. An optional attribute is absent if it has the zero value. Events
// returned by this package share their byte slices, so callers must not modify them.
type Event struct {
	// ID, Source and Type are required by CloudEvents and never empty in an accepted event.
	ID, Source, Type string
	// Subject, Time (RFC 3339, kept as the producer wrote it), DataContentType and DataSchema are optional.
	Subject, Time, DataContentType, DataSchema string
	// Extensions are the extension attributes, sorted by name, names unique.
	Extensions []Extension

	// Data is the payload, byte for byte as the producer sent it.
	Data []byte
	// DataKind determines how Data is represented in a structured event.
	DataKind DataKind

	// ServerID is true when the producer gave no id and the receiving node made one. Such an event is not
	// deduplicated.
	ServerID bool
}

// DataKind describes the content of Event.Data.
type DataKind uint8

// The kinds of data. They are part of the request format (docs/internals/format/request.md) and never change.
const (
	// DataNone means that the event has no data at all, which is different from JSON null.
	DataNone DataKind = 0

	// DataJSON means that Data is one JSON text. In a structured event, it is the member "data".
	DataJSON DataKind = 1

	// DataText means that Data is UTF-8 text that is not JSON. In a structured event, it is the JSON string "data".
	DataText DataKind = 2

	// DataBinary means that Data holds arbitrary bytes. In a structured event, they are the member "data_base64".
	DataBinary DataKind = 3
)

// Extension is one extension attribute.
type Extension struct {
	// Name is 1 to 64 lower-case letters and digits.
	Name string
	// Value is the canonical string form.
	Value string
	// Kind is the JSON type the value had in a structured event; in binary mode everything is a string.
	Kind ExtensionKind
}

// ExtensionKind is the JSON type of an extension attribute's value.
type ExtensionKind uint8

// The kinds of extension values. They are part of the request format and never change.
const (
	ExtensionString  ExtensionKind = 0
	ExtensionInteger ExtensionKind = 1
	ExtensionBoolean ExtensionKind = 2
)

// Extension returns the value of the named extension attribute.
func (e *Event) Extension(name string) (value string, ok bool) {
	for _, x := range e.Extensions {
		if x.Name == name {
			return x.Value, true
		}
	}
	return "", false
}

// OrderKey returns the key for order "key": the partitionkey extension, or else the subject. It may be "".
func (e *Event) OrderKey() string {
	if k, ok := e.Extension(ExtensionKey); ok && k != "" {
		return k
	}
	return e.Subject
}

// SetServerTime sets Time to the moment at which a node received the event, in UTC with milliseconds.
func (e *Event) SetServerTime(t time.Time) {
	e.Time = t.UTC().Truncate(time.Millisecond).Format(time.RFC3339Nano)
}
