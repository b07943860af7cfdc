package expr

import (
	"encoding/base64"
	"encoding/json"
	"errors"
	"maps"
	"math/big"
	"slices"
	"strconv"
	"strings"

	"cel.dev/cel-go/common/types"
	"cel.dev/cel-go/common/types/ref"

	"penstock/event"
)

var errTooLarge = errors.New("the JSON is too large")

// encoder writes a value as JSON. Its work is in proportion to what it writes, so its limit bounds both.
type encoder struct {
	*meter
	out      []byte
	maxBytes int
}

// encode returns v as JSON, or errTooLarge if that would exceed maxBytes. It charges only for formatting computed numbers.
//
// A number that was copied from the event keeps its text. A map that the expression has written keeps its order, and the
// keys of any other are sorted. Bytes become base64, and a timestamp or duration what string() gives.
func (m *meter) encode(v any, maxBytes int) ([]byte, error) {
	e := encoder{meter: m, maxBytes: maxBytes}
	if err := e.value(v); err != nil {
		return nil, err
	}
	return e.out, nil
}

// value appends v as JSON. It returns errTooLarge if the output would exceed maxBytes.
func (e *encoder) value(v any) (err error) {
	if textCost(v)*bytesPerUnit > e.maxBytes-len(e.out) {
		return errTooLarge
	}

	switch v := v.(type) {
	case nil:
		e.out = append(e.out, "null"...)
	case bool:
		e.out = strconv.AppendBool(e.out, v)
	case string:
		e.out = appendString(e.out, v)
	case json.Number:
		e.out = append(e.out, v...)
	case *big.Rat:
		err = e.number(v)
	case []any:
		err = e.list(v)
	case map[string]any:
		err = e.object(sortedTable(v))
	case table:
		err = e.object(v)
	case types.Bytes:
		e.out = appendString(e.out, base64.StdEncoding.EncodeToString(v))
	case types.Timestamp, types.Duration:
		e.out = appendString(e.out, string(v.(ref.Val).ConvertToType(types.StringType).(types.String)))
	default:
		err = problem("a " + kindOf(v) + " cannot be written as JSON")
	}

	if err == nil && len(e.out) > e.maxBytes {
		return errTooLarge
	}
	return err
}

func (e *encoder) number(n *big.Rat) error {
	if err := e.chargeWords(2 * words(n)); err != nil {
		return err
	}

	digits := formatNumber(n)
	if strings.HasSuffix(digits, "Inf") {
		return problem("a fraction is too large to be written")
	}
	e.out = append(e.out, digits...)
	return nil
}

func (e *encoder) list(items []any) error {
	e.out = append(e.out, '[')
	for i, item := range items {
		if i > 0 {
			e.out = append(e.out, ',')
		}
		if err := e.value(item); err != nil {
			return err
		}
	}
	e.out = append(e.out, ']')
	return nil
}

func sortedTable(fields map[string]any) table {
	t := table{make([]any, len(fields)), make([]any, len(fields))}
	for i, key := range slices.Sorted(maps.Keys(fields)) {
		t.keys[i] = key
		t.values[i] = fields[key]
	}
	return t
}

func (e *encoder) object(t table) error {
	e.out = append(e.out, '{')
	for i, key := range t.keys {
		if _, ok := key.(string); !ok {
			return errKeyNotString
		}

		if i > 0 {
			e.out = append(e.out, ',')
		}
		if err := e.value(key); err != nil {
			return err
		}
		e.out = append(e.out, ':')
		if err := e.value(t.values[i]); err != nil {
			return err
		}
	}
	e.out = append(e.out, '}')
	return nil
}

// appendString appends s as a JSON string, replacing invalid UTF-8 with U+FFFD.
func appendString(out []byte, s string) []byte {
	return event.AppendQuoted(out, strings.ToValidUTF8(s, "\uFFFD"))
}
