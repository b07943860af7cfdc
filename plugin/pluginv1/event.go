package pluginv1

import (
	"bytes"
	"encoding/base64"
	"encoding/json"
	"fmt"

	"penstock/plugin/payload"
)

// Extension returns the value of an extension attribute, or "".
func (x *Event) Extension(name string) string {
	for _, e := range x.GetExtensions() {
		if e.GetName() == name {
			return e.GetValue()
		}
	}
	return ""
}

// OrderKey returns the partitionkey extension, or else the subject.
func (x *Event) OrderKey() string {
	if key := x.Extension("partitionkey"); key != "" {
		return key
	}
	return x.GetSubject()
}

// AppendJSON appends the event in the CloudEvents JSON format, on one line. The same event always gives the same bytes.
// Data of the kind JSON must be valid, as it is in every delivery. After an error, dst is returned as it was.
func (x *Event) AppendJSON(dst []byte) ([]byte, error) {
	out := append(dst, `{"specversion":"1.0"`...)
	for _, a := range [...][2]string{
		{`,"id":`, x.Id}, {`,"source":`, x.Source}, {`,"type":`, x.Type}, {`,"subject":`, x.Subject}, {`,"time":`, x.Time},
		{`,"datacontenttype":`, x.DataContentType}, {`,"dataschema":`, x.DataSchema},
	} {
		if a[1] != "" {
			out = appendString(append(out, a[0]...), a[1])
		}
	}

	for _, e := range x.Extensions {
		out = appendKey(out, e.Name)
		if e.Kind == ExtensionKind_EXTENSION_KIND_STRING {
			out = appendString(out, e.Value)
		} else {
			out = append(out, e.Value...)
		}
	}

	switch x.DataKind {
	case DataKind_DATA_KIND_JSON:
		out = appendKey(out, "data")
		if bytes.IndexByte(x.Data, '\n') < 0 && bytes.IndexByte(x.Data, '\r') < 0 {
			return append(append(out, x.Data...), '}'), nil
		}

		// Remove the line breaks, so that the event stays on one line.
		buf := bytes.NewBuffer(out)
		if err := json.Compact(buf, x.Data); err != nil {
			return dst, fmt.Errorf("encode data: %w", err)
		}
		out = buf.Bytes()
	case DataKind_DATA_KIND_TEXT:
		out = appendString(appendKey(out, "data"), string(x.Data))
	case DataKind_DATA_KIND_BINARY:
		out = append(appendKey(out, "data_base64"), '"')
		out = append(base64.StdEncoding.AppendEncode(out, x.Data), '"')
	}
	return append(out, '}'), nil
}

// Fields returns the fields of the data as one JSON text, as the node's filters and schemas see them. The errors
// are those of payload.JSON.
func (x *Event) Fields() ([]byte, error) {
	if x.DataKind == DataKind_DATA_KIND_JSON {
		return x.Data, nil
	}
	return payload.JSON(x.DataContentType, x.Data)
}

func appendKey(dst []byte, key string) []byte {
	return append(appendString(append(dst, ','), key), ':')
}

func appendString(dst []byte, s string) []byte {
	dst = append(dst, '"')
	for i := range len(s) {
		switch c := s[i]; {
		case c == '"' || c == '\\':
			dst = append(dst, '\\', c)
		case c < 0x20:
			dst = fmt.Appendf(dst, `\u%04x`, c)
		default:
			dst = append(dst, c)
		}
	}
	return append(dst, '"')
}
