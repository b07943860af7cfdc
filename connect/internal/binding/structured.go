package binding

import (
	"bytes"
	"cmp"
	"encoding/base64"
	"encoding/json"
	"slices"
	"strconv"
	"strings"
	"unicode/utf8"

	"penstock/plugin"
	"penstock/plugin/payload"
)

// StructuredType is the content type of structured mode.
const StructuredType = "application/cloudevents+json"

// Span is the place of the data's JSON value in a structured event. It is zero if the event has no data.
type Span struct{ From, To int }

// Unwrap returns the event inside a message in structured mode, and false for any other message. It also recognises
// such a message without a content type, because the SDKs set none on NATS, and SQS has no place for one.
func (s Settings) Unwrap(m Message) (inner Message, data Span, ok bool) {
	maybeStructured := payload.Media(m.ContentType) == StructuredType || s.mayBeUnlabelled(m)
	if !maybeStructured || !utf8.Valid(m.Data) || !json.Valid(m.Data) {
		return m, data, false
	}

	members := membersOf(m.Data)
	text := func(name string) (value string) {
		if at, ok := members[name]; ok {
			_ = json.Unmarshal(m.Data[at.From:at.To], &value) // any other type counts as absent
		}
		return value
	}
	if text("specversion") == "" || text("id") == "" || text("source") == "" || text("type") == "" {
		return m, data, false
	}

	inner.ContentType = text("datacontenttype")
	if inner.Data, data, ok = dataOf(m.Data, members, &inner.ContentType); !ok {
		return m, Span{}, false
	}

	for name, at := range members {
		if raw := m.Data[at.From:at.To]; name != "data" && name != "data_base64" && string(raw) != "null" {
			inner.Attributes = append(inner.Attributes, attributeOf(name, raw))
		}
	}
	slices.SortFunc(inner.Attributes, func(a, b *plugin.Extension) int { return strings.Compare(a.Name, b.Name) })

	return inner, data, true
}

// mayBeUnlabelled reports whether m looks like a structured event that was sent without a content type.
func (s Settings) mayBeUnlabelled(m Message) bool {
	return m.ContentType == "" && len(m.Attributes) == 0 && (s.ContentType == "" || payload.IsJSON(s.ContentType)) &&
		bytes.Contains(m.Data, []byte(`"specversion"`))
}

// membersOf locates the value of each member of a JSON object. It returns nil if text, which must be valid JSON, is not an
// object.
func membersOf(text []byte) map[string]Span {
	d := json.NewDecoder(bytes.NewReader(text))
	if first, _ := d.Token(); first != json.Delim('{') {
		return nil
	}

	members := map[string]Span{}
	for d.More() {
		token, _ := d.Token()
		name, _ := token.(string)
		var raw json.RawMessage
		if d.Decode(&raw) != nil {
			return nil
		}

		end := int(d.InputOffset())
		members[name] = Span{end - len(raw), end}
	}
	return members
}

// dataOf returns the data of a structured event and its location in text, or false if data_base64 is malformed. If
// contentType is empty, dataOf sets it to the type that the event implies.
func dataOf(text []byte, members map[string]Span, contentType *string) (data []byte, at Span, ok bool) {
	var s string
	if at, ok := members["data_base64"]; ok && text[at.From] != 'n' {
		jsonErr := json.Unmarshal(text[at.From:at.To], &s)
		data, base64Err := base64.StdEncoding.AppendDecode([]byte{}, []byte(s))
		*contentType = cmp.Or(*contentType, "application/octet-stream")
		return data, at, jsonErr == nil && base64Err == nil
	}

	if at, ok = members["data"]; !ok {
		return nil, at, true
	}

	*contentType = cmp.Or(*contentType, "application/json")
	switch raw := text[at.From:at.To]; {
	case payload.IsJSON(*contentType):
		return raw, at, true
	case raw[0] == 'n': // null
		return nil, Span{}, true
	case json.Unmarshal(raw, &s) == nil:
		return append([]byte{}, s...), at, true
	default:
		return raw, at, true
	}
}

// attributeOf converts a JSON member to an attribute. A value for which CloudEvents has no type is kept as JSON text.
func attributeOf(name string, raw []byte) *plugin.Extension {
	x := &plugin.Extension{Name: name, Value: string(raw)}
	switch n, err := strconv.ParseInt(x.Value, 10, 64); {
	case err == nil:
		x.Value, x.Kind = strconv.FormatInt(n, 10), plugin.ExtensionInteger
	case x.Value == "true" || x.Value == "false":
		x.Kind = plugin.ExtensionBoolean
	case raw[0] == '"':
		_ = json.Unmarshal(raw, &x.Value) // the whole event is valid
	}
	return x
}
