package event

import (
	"bytes"
	"errors"
	"fmt"
	"strings"
	"unicode/utf8"
)

// ErrorKind determines the HTTP status of a rejected request.
type ErrorKind uint8

// The kinds of rejection.
const (
	// BadEvent means that an event, or the body around it, is malformed (400).
	BadEvent ErrorKind = iota + 1

	// TooLarge means that the request exceeds Error.Limit (413).
	TooLarge

	// UnsupportedType means that the Content-Type is not supported (415).
	UnsupportedType

	// UnsupportedEncoding means that the Content-Encoding is not exactly one of gzip, zstd and identity (415).
	UnsupportedEncoding
)

// String returns the stable name of the kind.
func (k ErrorKind) String() string {
	switch k {
	case BadEvent:
		return "bad-event"
	case TooLarge:
		return "too-large"
	case UnsupportedType:
		return "unsupported-media-type"
	case UnsupportedEncoding:
		return "unsupported-encoding"
	}
	return "unknown"
}

// NoOrdinal and NoByte mark an Error that is not tied to one event or one byte.
const (
	NoOrdinal = -1
	NoByte    = -1
)

// Error describes why and where a request was rejected. None of its events was accepted.
type Error struct {
	Kind ErrorKind

	// Ordinal is the zero-based index of the event in the request, or NoOrdinal.
	Ordinal int
	// Line and Column (in characters) locate the error in the decompressed body, from 1. 0 means unknown.
	Line, Column int
	// Byte is the same location as a zero-based offset, or NoByte.
	Byte int64

	// Field names the invalid attribute or header, if any.
	Field string
	// Reason explains the error to the producer.
	Reason string
	// Limit is the exceeded limit, in the unit given in Reason, or 0.
	Limit int64
}

func (e *Error) Error() string {
	var b strings.Builder
	if e.Ordinal >= 0 {
		fmt.Fprintf(&b, "event %d: ", e.Ordinal)
	}
	if e.Line > 0 {
		fmt.Fprintf(&b, "line %d, column %d (byte %d): ", e.Line, e.Column, e.Byte)
	}
	if e.Field != "" {
		b.WriteString(e.Field + ": ")
	}
	b.WriteString(e.Reason)
	return b.String()
}

// reject returns an Error without a location.
func reject(kind ErrorKind, field, format string, args ...any) *Error {
	return &Error{Kind: kind, Ordinal: NoOrdinal, Byte: NoByte, Field: field, Reason: fmt.Sprintf(format, args...)}
}

// tooLarge returns an Error for an exceeded limit.
func tooLarge(limit int, format string, args ...any) *Error {
	e := reject(TooLarge, "", format, args...)
	e.Limit = int64(limit)
	return e
}

// at sets the location of e to byte i of body.
func (e *Error) at(body []byte, i int) *Error {
	i = min(i, len(body))
	before := body[:i]
	line := bytes.LastIndexByte(before, '\n') + 1
	e.Byte = int64(i)
	e.Line = bytes.Count(before, []byte{'\n'}) + 1
	e.Column = utf8.RuneCount(before[line:]) + 1
	return e
}

// of sets the ordinal of e.
func (e *Error) of(ordinal int) *Error {
	e.Ordinal = ordinal
	return e
}

// ErrNotRequest is wrapped by every error from DecodeRequest and Request.Events.
var ErrNotRequest = errors.New("not a batch")
