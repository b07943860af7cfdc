package event

import (
	"encoding/base64"
	"iter"
	"slices"
	"strings"
)

// AppendStructured appends the event in the JSON event format, as one line without a trailing newline. The
// extra extensions override the event's own. JSON data is copied unchanged, except that multi-line data loses
// the white space between its tokens.
func (e *Event) AppendStructured(dst []byte, extra ...Extension) []byte {
	member := func(name, value string) {
		if value != "" {
			dst = append(dst, `,"`...)
			dst = append(dst, name...)
			dst = append(dst, `":`...)
			dst = AppendQuoted(dst, value)
		}
	}

	dst = append(dst, `{"specversion":"1.0"`...)
	member("id", e.ID)
	member("source", e.Source)
	member("type", e.Type)
	member("subject", e.Subject)
	member("time", e.Time)
	member("datacontenttype", e.DataContentType)
	member("dataschema", e.DataSchema)

	for _, x := range e.Extensions {
		if !hasExtension(extra, x.Name) {
			dst = appendExtension(dst, x)
		}
	}
	for _, x := range extra {
		dst = appendExtension(dst, x)
	}

	switch e.DataKind {
	case DataJSON:
		dst = append(dst, `,"data":`...)
		dst = appendOneLine(dst, e.Data)
	case DataText:
		dst = append(dst, `,"data":`...)
		dst = AppendQuoted(dst, e.Data)
	case DataBinary:
		dst = append(dst, `,"data_base64":"`...)
		dst = base64.StdEncoding.AppendEncode(dst, e.Data)
		dst = append(dst, '"')
	}
	return append(dst, '}')
}

// StructuredSize generously estimates the size of AppendStructured's output, for sizing buffers.
func (e *Event) StructuredSize() int {
	n := 160 + len(e.ID) + len(e.Source) + len(e.Type) + len(e.Subject) + len(e.Time) + len(e.DataContentType) + len(e.DataSchema)
	for _, x := range e.Extensions {
		n += 8 + len(x.Name) + len(x.Value)
	}
	if e.DataKind == DataBinary {
		return n + base64.StdEncoding.EncodedLen(len(e.Data))
	}
	return n + len(e.Data)
}

func hasExtension(list []Extension, name string) bool {
	for _, x := range list {
		if strings.EqualFold(x.Name, name) {
			return true
		}
	}
	return false
}

func appendExtension(dst []byte, x Extension) []byte {
	dst = append(dst, `,"`...)
	dst = append(dst, x.Name...)
	dst = append(dst, `":`...)
	if x.Kind == ExtensionString {
		return AppendQuoted(dst, x.Value)
	}
	return append(dst, x.Value...) // an integer or a boolean, in canonical form
}

// AppendBatchJSON appends the events in the JSON batch format (application/cloudevents-batch+json).
func AppendBatchJSON(dst []byte, events iter.Seq[Event]) []byte {
	size := 2
	for e := range events {
		size += e.StructuredSize() + 1
	}
	dst = append(slices.Grow(dst, size), '[')

	first := true
	for e := range events {
		if !first {
			dst = append(dst, ',')
		}
		first = false
		dst = e.AppendStructured(dst)
	}
	return append(dst, ']')
}
