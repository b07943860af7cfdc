package feed

import (
	"bytes"
	"fmt"
	"io"

	"penstock/client/jsonscan"
)

// A broken line becomes an invalid record, which a feed may skip. A broken value that spans lines ends the input instead,
// because its remaining lines could be taken for events.

// SplitAdvice tells how to send the elements of a plain array as events.
const SplitAdvice = "to send its elements as events, pipe it through `jq -c '.[]'`"

// invalidValue handles an error in the first line of the value that starts at the given index.
func (r *reader) invalidValue(at int, bad *jsonscan.SyntaxError) (record, error) {
	if r.isDocument(at) {
		return record{}, r.syntaxError(bad)
	}
	return r.invalidLine(bad)
}

// isDocument reports whether the broken value at the given index was meant to span lines. It doesn't wait for more input.
func (r *reader) isDocument(at int) bool {
	first, rest, _ := bytes.Cut(r.buf[at:], []byte{'\n'})
	first = bytes.TrimSpace(first)
	if len(first) == 0 || !opens(first[0]) || len(rest) == 0 {
		return false
	}

	isList := first[0] == '[' && (len(first) == 1 || first[len(first)-1] == ',')
	isContinued := rest[0] == ' ' || rest[0] == '\t' || rest[0] == '"'
	return isList || (isContinued && !closes(first[len(first)-1]))
}

// brokenArray handles an error in an array of CloudEvents. at is the index of the element, or of what stands in its place.
func (r *reader) brokenArray(at int, bad *jsonscan.SyntaxError) (record, error) {
	// Where a line breaks off after an element, the next line stands in the place of the comma.
	lacksComma := len(bytes.TrimSpace(r.buf[:at])) == 0
	isOneLine := r.newlines+1 == r.arrayLine && (lacksComma || r.lineOf(at) == r.arrayLine)
	if !isOneLine || r.isDocument(at) {
		return record{}, r.syntaxError(bad)
	}

	r.inArray = false
	if end := bytes.IndexByte(r.buf, '\n'); end >= 0 && bad.At > end {
		bad = unexpected(r.buf[:end], end, "the rest of the array")
	}
	return r.invalidLine(&jsonscan.SyntaxError{At: bad.At, Reason: bad.Reason + ", so the rest of this array of CloudEvents can't be read"})
}

func (r *reader) invalidLine(bad *jsonscan.SyntaxError) (record, error) {
	invalid := r.syntaxError(bad)
	if firstLine, _, _ := bytes.Cut(r.buf, []byte{'\n'}); r.pos == 0 && looksLikeCSV(firstLine) {
		invalid.Err = fmt.Errorf("%w; if the input is CSV, %s", invalid.Err, convertCSV)
	}
	return r.passLine(invalid)
}

// passLine moves past the current line, and returns the record that stands for it.
func (r *reader) passLine(invalid *LineError) (record, error) {
	err := r.takeLine()
	if err != nil && err != io.EOF {
		return record{}, err
	}

	invalid.cut = err == io.EOF
	return record{invalid: invalid, line: invalid.Line, end: r.mark()}, nil
}

func (r *reader) tooLong() (record, error) { return r.passLine(r.tooLongError()) }

func (r *reader) tooLongError() *LineError {
	e := &LineError{Name: r.name, Line: r.newlines + 1, Err: errTooLong}
	if r.is(r.skipSpace(0, true), '[') {
		e.Err = fmt.Errorf("%w; it is an array, so %s", errTooLong, SplitAdvice)
	}
	return e
}

func (r *reader) syntaxError(bad *jsonscan.SyntaxError) *LineError {
	newlines, column := r.placeOf(bad.At)
	return &LineError{Name: r.name, Line: newlines + 1, Err: fmt.Errorf("invalid JSON at column %d: %s", column+1, bad.Reason)}
}

func unexpected(text []byte, at int, want string) *jsonscan.SyntaxError {
	s := jsonscan.Scanner{Text: text}
	s.Unexpected(at, want)
	return s.Err
}
