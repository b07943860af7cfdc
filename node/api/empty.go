package api

import (
	"encoding/json"
	"reflect"
	"strings"
)

// mayBeEmpty is the only key that checkNoEmptyField skips, because a reason doesn't affect what an action does.
const mayBeEmpty = "reason"

// checkNoEmptyField rejects a field that is present in text, but that the handler would take for omitted. request is the
// struct that text was decoded into. Only its own fields are checked, so the handler must check the elements of a list.
func checkNoEmptyField(text []byte, request reflect.Value) *problem {
	var given map[string]json.RawMessage
	_ = json.Unmarshal(text, &given) // The text was decoded before, so this fails only if it is blank.

	for _, field := range reflect.VisibleFields(request.Type()) {
		key, _, _ := strings.Cut(field.Tag.Get("json"), ",")
		if key == mayBeEmpty {
			continue
		}

		for name, value := range given {
			// The decoder ignores the case of keys too.
			if !strings.EqualFold(name, key) {
				continue
			}
			if string(value) == "null" || looksOmitted(request.FieldByIndex(field.Index)) {
				prob := badRequest(key + ": must not be empty, null or zero; check for an unset variable").notCommitted()
				prob.Field = key
				return prob
			}
		}
	}
	return nil
}

// looksOmitted reports whether a decoded field has its zero value. False doesn't count, because it is a deliberate choice.
func looksOmitted(field reflect.Value) bool {
	if custom, ok := field.Interface().(interface{ IsZero() bool }); ok {
		return custom.IsZero()
	}
	return field.Kind() != reflect.Bool && field.IsZero()
}
