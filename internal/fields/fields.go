// Package fields extracts the fields of an event's data for everything in the node that reads them: filters, schemas,
// id_from, key_from and the selectors of inbound webhooks. Package payload defines which data has fields.
package fields

import (
	"bytes"
	"encoding/json"
	"errors"

	"penstock/event"
	"penstock/plugin/payload"
)

// JSON returns the event's fields as one JSON text. The error is payload.ErrNoFields or payload.ErrMalformed.
func JSON(e *event.Event) ([]byte, error) {
	// Ingest has already validated JSON data, which may have no content type.
	if e.DataKind == event.DataJSON {
		return e.Data, nil
	}
	if _, invalid := e.Extension(event.ExtensionInvalid); !invalid {
		return payload.JSON(e.DataContentType, e.Data)
	}

	// The event is invalid, and event.Invalid has replaced its content type, so guess the original. Returning ErrNoFields
	// would let a replay filter out an event that is wanted.
	if bytes.HasPrefix(e.Data, []byte("payload=")) {
		return payload.JSON(payload.Form, e.Data)
	}
	return payload.JSON("application/json", e.Data)
}

// Of is like JSON, but decodes the text into the types of encoding/json. Each number is a json.Number of any length.
func Of(e *event.Event) (doc any, err error) {
	text, err := JSON(e)
	if err != nil {
		return nil, err
	}
	return decodeText(text)
}

func decodeText(text []byte) (doc any, err error) {
	d := json.NewDecoder(bytes.NewReader(text))
	d.UseNumber()
	if d.Decode(&doc) != nil {
		return nil, payload.ErrMalformed
	}
	return doc, nil
}

// Absent reports whether an error of this package means that the event has no fields.
func Absent(err error) bool { return errors.Is(err, payload.ErrNoFields) }
