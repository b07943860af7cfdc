package feed

import (
	"bytes"
	"fmt"
	"io"

	"penstock/client/jsonscan"
	"penstock/internal/usertext"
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

// isDocument reports whether the broken value at the given index was meant to span lines.
func (r *reader) isDocument(at int) bool {
	first, _ := r.lineFrom(at)
	if !isLeftOpen(first) {
		return false
	}

	isList := first[0] == '[' && (len(first) == 1 || first[len(first)-1] == ',')
	return isList || r.continuesBelow(at)
}

// isLeftOpen reports whether a trimmed line seems to begin an object or an array that it doesn't end. The line is not valid
// JSON, so brackets in its strings count too.
func isLeftOpen(line []byte) bool {
	var depth int
	for _, c := range line {
		switch {
		case opens(c):
			depth++
		case closes(c):
			depth--
		}
	}
	return depth > 0 && (opens(line[0]) || opens(line[len(line)-1]))
}

// continuesBelow reports whether the next line with content looks like the inside of a document rather than an event of its own.
// It waits for that line, so that the result doesn't depend on the speed of a pipe.
func (r *reader) continuesBelow(at int) bool {
	_, end := r.lineFrom(at)
	start := r.skipSpace(end, false)
	next, _ := r.lineFrom(start)
	if len(next) == 0 {
		return false
	}

	first, last := next[0], next[len(next)-1]
	isIndented := r.buf[start-1] != '\n'
	isKeyOrComment := first == '"' || first == '/'
	return isIndented || isKeyOrComment || first == ',' || closes(first) || last == ',' || opens(last)
}

// brokenArray handles an error in an array of CloudEvents. at is the index of the element, or of what stands in its place.
func (r *reader) brokenArray(at int, bad *jsonscan.SyntaxError) (record, error) {
	// Where a line breaks off after an element, the next line stands in the place of the comma.
	lacksComma := len(bytes.TrimSpace(r.buf[:at])) == 0
	isOneLine := r.newlines+1 == r.arrayLine && (lacksComma || r.lineOf(at) == r.arrayLine)
	if !isOneLine || r.isDocument(at) || (!lacksComma && r.continuesBelow(at)) {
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
	err := fmt.Errorf("invalid JSON at column %d: %s", column+1, bad.Reason)
	if bad.At < len(r.buf) && r.buf[bad.At] == 0 {
		err = fmt.Errorf("%w; %s", err, usertext.ZeroByteAdvice)
	}
	return &LineError{Name: r.name, Line: newlines + 1, Err: err}
}

func unexpected(text []byte, at int, want string) *jsonscan.SyntaxError {
	s := jsonscan.Scanner{Text: text}
	s.Unexpected(at, want)
	return s.Err
}
