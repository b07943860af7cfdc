package webhook

import (
	"fmt"
	"maps"
	"slices"
	"unicode/utf8"

	"penstock/event"
	"penstock/internal/secret"
)

// field is one entry of webhook.fields, with its references resolved.
type field struct {
	pointer string
	value   string
}

// resolveFields sorts by pointer, so that every attempt sends the same bytes.
func resolveFields(texts map[string]string, read func(ref string) (string, error)) ([]field, error) {
	if len(texts) == 0 {
		return nil, nil
	}

	var all []field
	for _, pointer := range slices.Sorted(maps.Keys(texts)) {
		value, err := secret.Replace(texts[pointer], read)
		if err != nil {
			return nil, err
		}
		if !utf8.ValidString(value) {
			return nil, fmt.Errorf("field %s of the webhook: its secret is not UTF-8 text", pointer)
		}
		all = append(all, field{pointer, value})
	}
	return all, nil
}

// withFields returns a copy of the event's data that has the fields.
func withFields(e *event.Event, fields []field) ([]byte, error) {
	if e.DataKind != event.DataJSON {
		return nil, fmt.Errorf("webhook.fields: the data %w", event.ErrNoObject)
	}

	text := e.Data
	for _, f := range fields {
		var err error
		text, err = event.SetString(text, f.pointer, f.value)
		if err != nil {
			return nil, fmt.Errorf("webhook.fields: the data, or a value on the way to %s, %w", f.pointer, err)
		}
	}
	return text, nil
}
