package sqs

import (
	"bytes"
	"encoding/json"
	"fmt"
	"strings"

	"penstock/event"
	"penstock/internal/spec"
)

// pack stores a body as the event's data and its attributes in an extension, so that unpack returns them byte for byte
// (docs/internals/format/queue.md).
func pack(e *event.Event, body []byte, attributes messageAttributes) {
	e.SetText(body)
	if len(attributes) == 0 {
		return
	}

	var line strings.Builder
	encoder := json.NewEncoder(&line)
	encoder.SetEscapeHTML(false)
	_ = encoder.Encode(attributes) // cannot fail for this type
	e.SetOwn(event.ExtensionMessageAttributes, strings.TrimSuffix(line.String(), "\n"))
}

// unpack returns the body and the attributes of any event.
func unpack(l *Leased) (body []byte, attributes messageAttributes) {
	e := l.Event
	if !e.IsMessage() {
		return bodyOf(*e, l.Form), attributesOf(l)
	}

	if text, ok := e.Extension(event.ExtensionMessageAttributes); ok {
		_ = json.Unmarshal([]byte(text), &attributes) // only pack writes it
	}
	return e.Data, attributes
}

// bodyOf returns the message body for an event. It falls back to the structured event for data that a body cannot hold. A
// copy has the same body as its original.
func bodyOf(e event.Event, form string) []byte {
	if form == spec.BodyData && len(e.Data) > 0 && forbiddenAt(string(e.Data)) < 0 {
		return e.Data
	}

	e.RemoveOwn()
	text := e.AppendStructured(make([]byte, 0, e.StructuredSize()))

	// Escape the two characters that XML forbids. They can only occur inside JSON strings.
	for _, r := range "\uFFFE\uFFFF" {
		if bytes.ContainsRune(text, r) {
			text = bytes.ReplaceAll(text, []byte(string(r)), fmt.Appendf(nil, `\u%x`, r))
		}
	}
	return text
}

// attributesOf returns message attributes that let a worker identify an event without parsing the body.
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

// Place orders messages. Unlike a position alone, it is not used again after the log has gone back.
type Place struct {
	Timeline uint64 // the base of the position's timeline, or 0 if it has none
	event.Position
}

// sequenceNumber formats a place so that later ones sort higher, both as numbers and as text. It fits into 128 bits, as in SQS.
func (p Place) sequenceNumber() string {
	if p.Timeline == 0 {
		return fmt.Sprintf("1%013d%07d", p.Index, p.Ordinal)
	}
	return fmt.Sprintf("2%016d%013d%07d", p.Timeline, p.Index, p.Ordinal)
}
