package sqs

import (
	"bytes"
	"encoding/json"
	"fmt"
	"strings"

	"penstock/event"
	"penstock/internal/spec"
)

// extensionAttributes holds the attributes of a message, which is stored as an event whose data is its body
// (docs/internals/format/queue.md).
const extensionAttributes = event.ExtensionQueue + "attributes"

// withAttributes is the content type of a message whose attributes do not fit an extension. Its data is
//
//	| attributes as JSON | 0x0A | body |
const withAttributes = "text/vnd.penstock.message"

// pack stores a body and its attributes, so that unpack returns them byte for byte.
func pack(e *event.Event, body []byte, attributes messageAttributes) {
	var line bytes.Buffer
	if len(attributes) > 0 {
		encoder := json.NewEncoder(&line)
		encoder.SetEscapeHTML(false)
		_ = encoder.Encode(attributes) // cannot fail for this type
	}
	if short := strings.TrimSuffix(line.String(), "\n"); event.FitsAttribute(short) {
		e.SetOwn(extensionAttributes, short)
		e.SetText(body)
		return
	}
	e.Data, e.DataKind, e.DataContentType = append(line.Bytes(), body...), event.DataText, withAttributes
}

// unpack returns the body and the attributes of any event.
func unpack(l *Leased, form string) (body []byte, attributes messageAttributes) {
	e := l.Event
	if !e.IsMessage() {
		return bodyOf(*e, form), attributesOf(l)
	}
	short, _ := e.Extension(extensionAttributes)
	line, body := []byte(short), e.Data
	if e.DataContentType == withAttributes {
		line, body, _ = bytes.Cut(e.Data, []byte("\n"))
	}
	if len(line) > 0 {
		_ = json.Unmarshal(line, &attributes) // only pack writes it
	}
	return body, attributes
}

// bodyOf falls back to the structured event for data that a body cannot hold. A copy has the body of its original.
func bodyOf(e event.Event, form string) []byte {
	if form == spec.BodyData && len(e.Data) > 0 && forbiddenAt(string(e.Data)) < 0 {
		return e.Data
	}
	e.RemoveOwn()
	text := e.AppendStructured(make([]byte, 0, e.StructuredSize()))
	for _, r := range "\uFFFE\uFFFF" { // they can only be inside strings
		if bytes.ContainsRune(text, r) {
			text = bytes.ReplaceAll(text, []byte(string(r)), fmt.Appendf(nil, `\u%x`, r))
		}
	}
	return text
}

// attributesOf lets a worker know an event without parsing the body.
func attributesOf(l *Leased) messageAttributes {
	all := messageAttributes{}
	for _, a := range [...][2]string{
		{"ce-id", l.Event.ID}, {"ce-source", l.Event.Source}, {"ce-type", l.Event.Type}, {"ce-subject", l.Event.Subject},
		{event.ExtensionTraceParent, l.Trace.Parent}, {event.ExtensionTraceState, l.Trace.State},
	} {
		if a[1] != "" {
			all[a[0]] = messageAttribute{DataType: "String", StringValue: a[1]}
		}
	}
	return all
}

// sequenceNumber rises with the position, as a number and as a text.
func sequenceNumber(p event.Position) string { return fmt.Sprintf("1%013d%07d", p.Index, p.Ordinal) }
