package event

import "unicode/utf8"

// textLine wraps one line of text/plain. A line that is not UTF-8 stays as bytes, as in binary mode, because a program
// that forwards logs cannot correct it.
func (w *wrapper) textLine(line []byte, ordinal int) Event {
	e := w.wrap(line, "text/plain; charset=utf-8", ordinal)
	e.DataKind = DataText
	if !utf8.Valid(line) {
		e.DataContentType, e.DataKind = "text/plain", DataBinary
	}
	return e
}

// withoutCR returns the end of the line b[:end] without the first half of a CRLF. The line must not be empty.
func withoutCR(b []byte, end int) int {
	if b[end-1] == '\r' {
		return end - 1
	}
	return end
}
