package event

import (
	"slices"
	"strings"

	"penstock/client/jsonscan"
)

// The extensions of an event that is addressed to one queue (docs/internals/format/queue.md). Every name that begins
// with ExtensionQueue is reserved for the server.
const (
	// ExtensionQueue names the only emitter of the channel that gets the event, whatever its filter says.
	ExtensionQueue = "penstockqueue"
	// ExtensionDelay is the number of seconds after the commit for which the queue keeps the event from its workers.
	ExtensionDelay = ExtensionQueue + "delay"
	// ExtensionDedup is the MessageDeduplicationId that the workers of a FIFO queue see.
	ExtensionDedup = ExtensionQueue + "dedup"
	// ExtensionCopy names the operation that has made this copy, and the delivery that it has copied.
	ExtensionCopy = ExtensionQueue + "copy"
	// ExtensionSender names the caller that has sent a message through the SQS port. No other event has it.
	ExtensionSender = ExtensionQueue + "sender"
	// ExtensionAWSTrace is the AWSTraceHeader of a message.
	ExtensionAWSTrace = ExtensionQueue + "awstrace"
	// A copy keeps the message id of its original, and the time of that commit in Unix milliseconds.
	ExtensionMessageID = ExtensionQueue + "id"
	ExtensionSent      = ExtensionQueue + "sent"
	// ExtensionFrom names the queue whose redrive has made the copy.
	ExtensionFrom = ExtensionQueue + "from"
	// ExtensionReplay marks the copy of a replay, or one that is back at its source. The replay of a range leaves it
	// out, or each would double the last.
	ExtensionReplay = ExtensionQueue + "replay"
)

// maxStoredExtensions leaves space for a queue's extensions, so that every event can be copied.
const maxStoredExtensions = MaxExtensions + 16

// Addressee returns the only emitter that may get the event, or "" if the event is for all.
func (e *Event) Addressee() string {
	name, _ := e.Extension(ExtensionQueue)
	return name
}

// SetOwn sets an extension whose name begins with ExtensionQueue. An empty value removes it. The value must pass
// FitsAttribute. SetOwn writes to the array of e.Extensions.
func (e *Event) SetOwn(name, value string) {
	at, found := slices.BinarySearchFunc(e.Extensions, name, func(x Extension, n string) int { return strings.Compare(x.Name, n) })
	if found {
		e.Extensions = slices.Delete(e.Extensions, at, at+1)
	}
	if value != "" {
		e.Extensions = slices.Insert(e.Extensions, at, Extension{Name: name, Value: value})
	}
}

// RemoveOwn removes all extensions of SetOwn. It does not write to the array of e.Extensions.
func (e *Event) RemoveOwn() {
	e.Extensions = slices.DeleteFunc(slices.Clone(e.Extensions), func(x Extension) bool { return strings.HasPrefix(x.Name, ExtensionQueue) })
}

// FitsAttribute reports whether a text is short and printable enough for the value of an attribute.
func FitsAttribute(value string) bool {
	return len(value) <= MaxAttributeBytes && checkText(value) == ""
}

// SetText makes valid UTF-8 the event's data: as JSON if it is that, so that filters and schemas see its fields.
func (e *Event) SetText(text []byte) {
	e.Data, e.DataKind, e.DataContentType = text, DataText, "text/plain"
	if jsonscan.Check(text, DefaultDepth) == nil {
		e.DataKind, e.DataContentType = DataJSON, "application/json"
	}
}

// dedupID returns the id that the dedup key covers. Each queue has ids of its own, and a copy is no duplicate of its
// original. No attribute contains a line feed, so a producer cannot imitate these forms.
func (e *Event) dedupID() string {
	to := e.Addressee()
	if to == "" {
		return e.ID
	}
	copied, _ := e.Extension(ExtensionCopy)
	return to + "\n" + copied + "\n" + e.ID
}

// IsMessage reports whether the event, or the original of this copy, was sent through the SQS port.
func (e *Event) IsMessage() bool {
	_, ok := e.Extension(ExtensionSender)
	return ok
}
