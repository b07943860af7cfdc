package event

import (
	"errors"
	"slices"

	"penstock/client/jsonscan"
)

// ErrNoObject means that a value is not a JSON object. The caller should put the value's name in front of the message.
var ErrNoObject = errors.New("is not a JSON object")

// SetString returns a copy of a JSON object that has the string value at a valid, non-empty JSON Pointer. It creates the
// objects on the way, and returns ErrNoObject if it finds anything else there. All other members keep their text.
//
// The object's author cannot override the value, whichever of two equal keys a reader prefers: each key on the way
// occurs once in the result, however it was escaped. It also comes last, for readers that ignore the case of keys, as
// encoding/json does.
func SetString(object []byte, pointer, value string) ([]byte, error) {
	return setMember(object, slices.Collect(PointerTokens(pointer)), AppendQuoted(nil, value))
}

func setMember(object []byte, tokens []string, value []byte) ([]byte, error) {
	scanner := jsonscan.Scanner{Text: object}
	start := scanner.Space(0)
	if start == len(object) || object[start] != '{' {
		return nil, ErrNoObject
	}

	name := tokens[0]
	inner := []byte("{}")
	out := append(make([]byte, 0, len(object)+len(name)+len(value)+len(`,"":`)), '{')
	depth := len(object) // no limit, because ingest has applied one
	scanner.Object(start, depth, func(key, keyEnd, at int) int {
		end := scanner.Value(at, depth-1)
		if spelled, _ := unquote(object[key:keyEnd]); spelled == name {
			inner = object[at:end]
		} else {
			out = append(out, object[key:end]...)
			out = append(out, ',')
		}
		return end
	})
	if scanner.Err != nil {
		return nil, ErrNoObject
	}

	if len(tokens) > 1 {
		var err error
		if value, err = setMember(inner, tokens[1:], value); err != nil {
			return nil, err
		}
	}

	out = AppendQuoted(out, name)
	out = append(out, ':')
	out = append(out, value...)
	return append(out, '}'), nil
}
