package event

import (
	"slices"
	"strings"
	"time"
	"unicode/utf8"
)

// Attributes follow CloudEvents 1.0.2, section 3.1, with size limits and three deviations. An empty optional
// attribute counts as absent. Integers may have 64 bits instead of 32. Names may have 64 characters instead
// of the recommended 20.

// Penstock adds these extensions to the events returned by GET /v1/channels/{channel}/events. It drops them
// on ingest, so events read from one channel can be sent to another.
const (
	ExtensionIndex   = "penstockindex"
	ExtensionOrdinal = "penstockordinal"
	// ExtensionAccepted is the time of acceptance. Only files and a reader that asks for it get it.
	ExtensionAccepted = "penstockaccepted"
)

// ExtensionOrder is the event's mark (fsm.Marks) in a line of a file emitter, beside ExtensionAccepted. Ingest drops it too.
const ExtensionOrder = "penstockorder"

// ExtensionInvalid holds the reason why a record could not become an event (see Invalid). Ingest drops it too.
const ExtensionInvalid = "penstockinvalid"

// ExtensionKey holds the order key (CloudEvents, extension "Partitioning").
const ExtensionKey = "partitionkey"

// setAttribute validates and sets an attribute. It rejects duplicates.
func (e *Event) setAttribute(name, value string, kind ExtensionKind, seen *attributeSet) *Error {
	// Message attributes are exempt from the checks below. Only a stored event keeps them, because ingest drops the
	// server's extensions.
	if name == ExtensionMessageAttributes {
		return e.addExtension(name, value, kind)
	}

	if len(value) > MaxAttributeBytes {
		err := tooLarge(MaxAttributeBytes, "%d bytes, more than the limit of %d for an attribute", len(value), MaxAttributeBytes)
		err.Field = name
		return err
	}
	if reason := checkText(value); reason != "" {
		return reject(BadEvent, name, "%s", reason)
	}

	field, bit := e.core(name)
	if field == nil {
		return e.addExtension(name, value, kind)
	}
	if kind != ExtensionString {
		return reject(BadEvent, name, "must be a string")
	}
	if !seen.add(bit) {
		return reject(BadEvent, name, "given more than once")
	}

	*field = value
	return nil
}

// attributeSet records the core attributes seen so far in one event.
type attributeSet uint16

const (
	attrID attributeSet = 1 << iota
	attrSource
	attrType
	attrSubject
	attrTime
	attrDataContentType
	attrDataSchema
	attrSpecVersion
	attrData
	attrBase64
)

// add reports whether bit is new, and remembers it.
func (s *attributeSet) add(bit attributeSet) bool {
	if *s&bit != 0 {
		return false
	}
	*s |= bit
	return true
}

// core returns where the core attribute of that name is kept, or nil when the name is an extension's.
func (e *Event) core(name string) (*string, attributeSet) {
	switch name {
	case "id":
		return &e.ID, attrID
	case "source":
		return &e.Source, attrSource
	case "type":
		return &e.Type, attrType
	case "subject":
		return &e.Subject, attrSubject
	case "time":
		return &e.Time, attrTime
	case "datacontenttype":
		return &e.DataContentType, attrDataContentType
	case "dataschema":
		return &e.DataSchema, attrDataSchema
	}
	return nil, 0
}

// addExtension adds an extension attribute, keeping the extensions sorted by name. It rejects an invalid or repeated name,
// and an attribute beyond the limit.
func (e *Event) addExtension(name, value string, kind ExtensionKind) *Error {
	if reason := checkName(name); reason != "" {
		return reject(BadEvent, shown(name), "%s", reason)
	}

	at, found := slices.BinarySearchFunc(e.Extensions, name, func(x Extension, n string) int { return strings.Compare(x.Name, n) })
	if found {
		return reject(BadEvent, name, "given more than once")
	}

	n := len(e.Extensions)
	producerLimitReached := n >= MaxExtensions && !isOwn(name) && e.producers() >= MaxExtensions
	if n >= maxStoredExtensions || producerLimitReached {
		return tooLarge(MaxExtensions, "more than %d extension attributes", MaxExtensions)
	}

	e.Extensions = slices.Insert(e.Extensions, at, Extension{Name: name, Value: value, Kind: kind})
	return nil
}

// isOwn reports whether the extension is reserved for the server.
func isOwn(name string) bool {
	switch name {
	case ExtensionIndex, ExtensionOrdinal, ExtensionAccepted, ExtensionOrder, ExtensionInvalid, ExtensionHeaders, ExtensionQuery, ExtensionConflict:
		return true
	}
	return strings.HasPrefix(name, ExtensionQueue)
}

// producers counts the producer's extensions. The server's own do not count towards the limit.
func (e *Event) producers() (n int) {
	for _, x := range e.Extensions {
		if !isOwn(x.Name) {
			n++
		}
	}
	return n
}

// checkName returns the reason why an extension name is invalid, or "".
func checkName(name string) string {
	if name == "" {
		return "an attribute name is empty"
	}
	if len(name) > MaxNameBytes {
		return "an attribute name must have at most 64 characters"
	}
	if name == "data" {
		return "an attribute must not be called data"
	}

	for i := 0; i < len(name); i++ {
		if c := name[i]; (c < 'a' || c > 'z') && (c < '0' || c > '9') {
			return "an attribute name may contain only the letters a to z and digits"
		}
	}
	return ""
}

// shown shortens a name from a request for use in a message.
func shown(name string) string {
	const maxLen = 80
	if len(name) > maxLen {
		name = strings.ToValidUTF8(name[:maxLen], "") + "..."
	}
	return name
}

// checkText returns the reason why an attribute value is invalid, or "". CloudEvents forbids control
// characters, surrogates and noncharacters, which makes values safe for headers, logs and terminals.
func checkText(value string) string {
	for i := 0; i < len(value); {
		c := value[i]
		if c >= 0x20 && c < 0x7F {
			i++
			continue
		}

		r, size := utf8.DecodeRuneInString(value[i:])
		switch {
		case r == utf8.RuneError && size <= 1:
			return "not valid UTF-8"
		case r < 0x20 || (0x7F <= r && r <= 0x9F):
			return "contains a control character"
		case (0xFDD0 <= r && r <= 0xFDEF) || r&0xFFFE == 0xFFFE:
			return "contains a Unicode noncharacter"
		}
		i += size
	}
	return ""
}

// checkAttributes is the last check of an event that came as a CloudEvent.
func (e *Event) checkAttributes() *Error {
	switch {
	case e.ID == "":
		return reject(BadEvent, "id", "is required and must not be empty")
	case e.Source == "":
		return reject(BadEvent, "source", "is required and must not be empty")
	case e.Type == "":
		return reject(BadEvent, "type", "is required and must not be empty")
	case e.Time != "" && !validTime(e.Time):
		return reject(BadEvent, "time", "%q is not an RFC 3339 time such as 2018-04-05T17:31:00Z", shown(e.Time))
	}
	return nil
}

// validTime reports whether s is an RFC 3339 time. time.Parse alone is too lenient about one-digit hours, decimal commas
// and out-of-range zones, and it rejects leap seconds and a lower-case t or z.
func validTime(s string) bool {
	s = strings.ToUpper(s)
	if len(s) < len("2006-01-02T15:04:05Z") || s[13] != ':' || strings.Contains(s, ",") {
		return false
	}

	if s[16:19] == ":60" {
		s = s[:16] + ":59" + s[19:]
	}
	if zone := s[len(s)-6:]; zone[0] == '+' || zone[0] == '-' {
		if zone[1:3] > "23" || zone[4:6] > "59" {
			return false
		}
	}

	_, err := time.Parse(time.RFC3339, s)
	return err == nil
}

// dropOwn removes the extensions reserved for the server.
func (e *Event) dropOwn() {
	if e.producers() < len(e.Extensions) {
		e.Extensions = slices.DeleteFunc(e.Extensions, func(x Extension) bool { return isOwn(x.Name) })
	}
}
