// Package fields gives the fields of an event's data to everything in the node that reads them: filters, schemas,
// id_from, key_from and the selectors of inbound webhooks. Package payload has the rule.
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
	if e.DataKind == event.DataJSON { // ingest has checked it, and an absent content type may mean JSON
		return e.Data, nil
	}
	if _, invalid := e.Extension(event.ExtensionInvalid); !invalid {
		return payload.JSON(e.DataContentType, e.Data)
	}
	// event.Invalid has replaced the content type. ErrNoFields would let a replay filter an event that is wanted.
	if bytes.HasPrefix(e.Data, []byte("payload=")) {
		return payload.JSON(payload.Form, e.Data)
	}
	return payload.JSON("application/json", e.Data)
}

// Of is JSON, decoded into the types of encoding/json. Each number is a json.Number of any length.
func Of(e *event.Event) (doc any, err error) {
	text, err := JSON(e)
	if err != nil {
		return nil, err
	}
	d := json.NewDecoder(bytes.NewReader(text))
	d.UseNumber()
	if d.Decode(&doc) != nil {
		return nil, payload.ErrMalformed
	}
	return doc, nil
}

// Absent reports whether an error of this package means that the event has no fields.
func Absent(err error) bool { return errors.Is(err, payload.ErrNoFields) }
