package feed

import (
	"bytes"
	"fmt"

	"penstock/client/jsonscan"
	"penstock/event"
)

// kind determines how a record is encoded. All records of a request have the same kind.
type kind uint8

const (
	plainLine       kind = iota // JSON on one line, which the node wraps
	cloudEvent                  // keeps its id, and shares a batch with others
	plainBody                   // JSON that spans lines or is a whole file; it is a request of its own, so a channel's split applies
	cloudEventsBody             // a whole file that is one CloudEvent
)

// record is one event of an input, or a line that should have been one.
type record struct {
	data  []byte
	kind  kind
	line  uint64 // in which it starts, from 1
	start uint64 // the offset of its first byte
	end   mark

	invalid *LineError // if set, data and kind are unset
}

func (r *record) isBody() bool { return r.kind == plainBody || r.kind == cloudEventsBody }

func (r *record) isArray() bool { return bytes.HasPrefix(bytes.TrimSpace(r.data), []byte("[")) }

// LineError says where in an input an error is. It has the only line number of the message.
type LineError struct {
	Name string
	Line uint64
	Err  error

	cut bool // the line is the last one, and has no newline
}

// Error returns the place and the cause.
func (e *LineError) Error() string { return fmt.Sprintf("%s:%d: %v", e.Name, e.Line, e.Err) }

// Unwrap returns the cause.
func (e *LineError) Unwrap() error { return e.Err }

// scanned is the result of validating one JSON value.
type scanned struct {
	end int // the index after the value
	err *jsonscan.SyntaxError

	// attributes has a bit for each required attribute of a CloudEvent that is a non-empty string.
	attributes uint8
}

const (
	hasSpecVersion = 1 << iota
	hasID
	hasSource
	hasType
)

// isCloudEvent reports whether the value is a structured CloudEvent. Anything else is the data of one.
func (s scanned) isCloudEvent() bool { return s.attributes == hasSpecVersion|hasID|hasSource|hasType }

// scan validates the value that starts at index i of text.
func scan(text []byte, i int) (result scanned) {
	s := jsonscan.Scanner{Text: text, Depth: event.MaxDepth}
	if i >= len(text) || text[i] != '{' {
		end := s.Value(i, s.Depth)
		return scanned{end: end, err: s.Err}
	}

	result.end = s.Object(i, s.Depth, func(key, keyEnd, value int) int {
		end := s.Value(value, s.Depth-1)
		if end-value <= len(`""`) || text[value] != '"' {
			return end
		}

		switch string(text[key:keyEnd]) {
		case `"specversion"`:
			result.attributes |= hasSpecVersion
		case `"id"`:
			result.attributes |= hasID
		case `"source"`:
			result.attributes |= hasSource
		case `"type"`:
			result.attributes |= hasType
		}
		return end
	})
	result.err = s.Err
	return result
}

// encode makes the body of a request. Events stay as they are, byte for byte.
func encode(records []record) (body []byte, contentType string) {
	if len(records) == 0 {
		return []byte{}, "application/x-ndjson"
	}
	switch records[0].kind {
	case plainBody:
		return records[0].data, "application/json"
	case cloudEventsBody:
		return records[0].data, "application/cloudevents+json"
	}

	size := 1
	for i := range records {
		size += len(records[i].data) + 1
	}
	body = make([]byte, 0, size)

	if records[0].kind == plainLine {
		for i := range records {
			body = append(append(body, records[i].data...), '\n')
		}
		return body, "application/x-ndjson"
	}

	body = append(body, '[')
	for i := range records {
		body = append(append(body, records[i].data...), ',')
	}
	body[len(body)-1] = ']'
	return body, "application/cloudevents-batch+json"
}
