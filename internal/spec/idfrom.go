package spec

import (
	"crypto/sha256"
	"encoding/binary"
	"encoding/hex"
	"encoding/json"
	"fmt"
	"slices"
	"strconv"

	"penstock/event"
)

// maxPointers and maxPointer bound id_from and key_from.
const (
	maxPointers = 8
	maxPointer  = 256
)

func (p *problems) pointers(field string, list []string) {
	if len(list) > maxPointers {
		p.add(field, "%d fields, more than %d", len(list), maxPointers)
	}

	for i, pointer := range list {
		path := field + "[" + strconv.Itoa(i) + "]"
		p.pointer(path, pointer)
		if slices.Index(list, pointer) < i {
			p.add(path, "%.256q is listed twice", pointer)
		}
	}
}

func (p *problems) pointer(path, pointer string) {
	switch {
	case len(pointer) > maxPointer:
		p.add(path, "%d bytes, more than %d", len(pointer), maxPointer)
	case !event.ValidPointer(pointer):
		p.add(path, "%q is not a JSON Pointer such as /order/id (RFC 6901)", pointer)
	}
}

func (p *problems) optionalPointer(path, pointer string) {
	if pointer != "" {
		p.pointer(path, pointer)
	}
}

// DeriveID computes an event's id from fields of its data, so that every producer gets the same id for the
// same values. The id is 32 hex digits: a hash of the values at the JSON Pointers, in order.
//
//	SHA-256("penstock id 1" | { kind | length u64le | value } ...), first 16 bytes
//	kind: s string, without its escapes; n number, as it is written; b true or false
//
// A value that is missing, null, an array or an object is an error. doc comes from schema.DecodeJSON.
func DeriveID(doc any, pointers []string) (string, error) {
	h := sha256.New()
	h.Write([]byte("penstock id 1"))
	for _, pointer := range pointers {
		kind, text, err := scalarAt(doc, pointer)
		if err != nil {
			return "", err
		}
		h.Write(binary.LittleEndian.AppendUint64([]byte{kind}, uint64(len(text))))
		h.Write([]byte(text))
	}
	return hex.EncodeToString(h.Sum(nil)[:16]), nil
}

// TextAt returns the string, number or boolean at a valid JSON Pointer, as text. Any other value is an error. doc
// comes from schema.DecodeJSON.
func TextAt(doc any, pointer string) (string, error) {
	_, text, err := scalarAt(doc, pointer)
	return text, err
}

func scalarAt(doc any, pointer string) (kind byte, text string, err error) {
	value, ok := lookup(doc, pointer)
	if !ok {
		return 0, "", fmt.Errorf("%s is missing", pointer)
	}

	switch v := value.(type) {
	case string:
		return 's', v, nil
	case json.Number:
		return 'n', string(v), nil
	case bool:
		return 'b', strconv.FormatBool(v), nil
	}
	return 0, "", fmt.Errorf("%s is not a string, number or boolean", pointer)
}

// lookup returns the value at a JSON Pointer in doc, and reports whether it exists.
func lookup(doc any, pointer string) (any, bool) {
	for token := range event.PointerTokens(pointer) {
		var ok bool
		switch v := doc.(type) {
		case map[string]any:
			doc, ok = v[token]
		case []any:
			if i, err := strconv.Atoi(token); err == nil && 0 <= i && i < len(v) && strconv.Itoa(i) == token {
				doc, ok = v[i], true
			}
		}
		if !ok {
			return nil, false
		}
	}
	return doc, true
}
