package event

import (
	"io"
	"unicode/utf8"

	"penstock/internal/usertext"
)

// decodeText decodes the content of body by its byte order mark. The result stays in the buffer that body accounts for.
func decodeText(content []byte, body io.Reader) (_ []byte, err error) {
	if err := workOf(body)(len(content)); err != nil {
		return nil, err
	}

	text := usertext.Decode(content)
	if len(text) > cap(content) {
		if content, err = growOf(body)(content, len(text)); err != nil {
			return nil, err
		}
	}
	return append(content[:0], text...), nil
}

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
