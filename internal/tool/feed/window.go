package feed

import (
	"bytes"
	"fmt"
	"io"
	"unicode/utf8"

	"penstock/client/apitype"
	"penstock/event"
)

const (
	// maxRecord limits the memory for one record. It exceeds any node's limit, so users usually see the node's error.
	maxRecord = 2 * event.MaxBodyBytes

	chunkBytes = 64 << 10
)

var errTooLong = fmt.Errorf("the event is longer than %d bytes, which is more than any node accepts", maxRecord)

// window is the part of a text that has been read but not yet taken. Its methods use indexes into buf, and read more as
// needed. It never overwrites what it has read, so records can point into it.
type window struct {
	buf []byte
	err error // why there is nothing after buf: io.EOF, or a failure

	saved io.Reader
	text  io.Reader // of saved; opened by the first read, because that may block
	// beforeRead, if set, is called before a read that may block. Its error ends the input.
	beforeRead func() error

	// These describe the text before buf.
	pos      uint64
	newlines uint64
	column   int // the characters since the last newline
	last     byte
	head     *fingerprint // nil unless the input has a source

	searched uint64 // there is no newline from pos up to this position
}

// mark is a place in the input at which a later run can resume.
type mark struct {
	offset apitype.SourceOffset // in bytes and lines
	head   fingerprint          // of the input up to offset
}

func (w *window) mark() mark {
	m := mark{offset: apitype.SourceOffset{Position: w.pos, Record: w.newlines}}
	if w.column > 0 {
		m.offset.Record++
	}
	if w.head != nil {
		m.head = *w.head
	}
	return m
}

// has reports whether there is a byte at index i. If not, stopped says why.
func (w *window) has(i int) bool { return i < len(w.buf) || w.readTo(i) }

func (w *window) readTo(i int) bool {
	for i >= len(w.buf) && w.err == nil && len(w.buf) <= maxRecord {
		w.err = w.read()
	}
	return i < len(w.buf)
}

// stopped returns io.EOF, errTooLong or the failure of a read.
func (w *window) stopped() error {
	if w.err == nil || len(w.buf) > maxRecord {
		return errTooLong
	}
	return w.err
}

func (w *window) read() (err error) {
	if w.beforeRead != nil {
		if err := w.beforeRead(); err != nil {
			return err
		}
	}
	if w.text == nil {
		if w.text, err = Text(w.saved); err != nil {
			return err
		}
	}

	if len(w.buf) == cap(w.buf) {
		size := min(max(chunkBytes, 2*len(w.buf)), maxRecord+1)
		w.buf = append(make([]byte, 0, size), w.buf...)
	}
	n, err := w.text.Read(w.buf[len(w.buf):cap(w.buf)])
	w.buf = w.buf[:len(w.buf)+n]
	return err
}

// take moves the window past its first n bytes.
func (w *window) take(n int) {
	if n == 0 {
		return
	}

	w.newlines, w.column = w.placeOf(n)
	w.pos += uint64(n)
	w.last = w.buf[n-1]
	if w.head != nil {
		w.head.extend(w.buf[:n])
	}
	w.buf = w.buf[n:]
}

// placeOf returns the number of lines before index i, and the number of characters before it in its line.
func (w *window) placeOf(i int) (newlines uint64, column int) {
	before := w.buf[:i]
	lastNewline := bytes.LastIndexByte(before, '\n')
	if lastNewline < 0 {
		return w.newlines, w.column + utf8.RuneCount(before)
	}
	return w.newlines + uint64(bytes.Count(before, []byte{'\n'})), utf8.RuneCount(before[lastNewline+1:])
}

// lineEnd returns the index after the first newline. If it finds none, it returns the length of buf and the reason.
func (w *window) lineEnd() (int, error) {
	// Remember how far the search came, because a long line can hold many values.
	from := int(max(w.searched, w.pos) - w.pos)
	for ; w.has(from); from = len(w.buf) {
		if n := bytes.IndexByte(w.buf[from:], '\n'); n >= 0 {
			w.searched = w.pos + uint64(from+n)
			return from + n + 1, nil
		}
	}

	w.searched = w.pos + uint64(len(w.buf))
	return len(w.buf), w.stopped()
}

// lineFrom returns the text from index i to the end of its line, without surrounding white space, and the index of that end.
func (w *window) lineFrom(i int) (text []byte, end int) {
	end = i
	for w.has(end) && w.buf[end] != '\n' {
		end++
	}
	return bytes.TrimSpace(w.buf[i:end]), end
}

// takeLine moves the window past the current line, however long it is.
func (w *window) takeLine() error {
	for {
		end, err := w.lineEnd()
		w.take(end)
		if err != errTooLong {
			return err
		}
	}
}

// skipSpace returns the first index from i on that is not JSON white space. If oneLine is set, it stops at a newline.
func (w *window) skipSpace(i int, oneLine bool) int {
	for w.has(i) && isSpace(w.buf[i]) && !(oneLine && w.buf[i] == '\n') {
		i++
	}
	return i
}

// is reports whether the byte at index i is c.
func (w *window) is(i int, c byte) bool { return w.has(i) && w.buf[i] == c }

// valueEnd returns the index after the JSON value that starts at i, without validating it. If the input stops first, it returns
// the length of buf and the reason.
//
// It gives up at the first sign that the value was cut short, so that a broken line doesn't swallow the lines after it.
func (w *window) valueEnd(i int) (int, error) {
	var depth int
	var inString bool
	previous := byte(',') // the last byte that is not white space

	for ; w.has(i); i++ {
		c := w.buf[i]
		switch {
		case inString && c == '\\':
			i++
		case inString && c == '\n':
			return i + 1, nil
		case inString:
			inString = c != '"'
		case depth == 0 && (isSpace(c) || c == ',' || closes(c)):
			return i, nil
		case isSpace(c):
			continue
		case (opens(c) || c == '"') && !opens(previous) && previous != ',' && previous != ':':
			return i + 1, nil
		case c == '"':
			inString = true
		case opens(c):
			depth++
		case closes(c):
			if depth--; depth == 0 {
				return i + 1, nil
			}
		}
		previous = c
	}
	return len(w.buf), w.stopped()
}

func isSpace(c byte) bool { return c == ' ' || c == '\t' || c == '\r' || c == '\n' }
func opens(c byte) bool   { return c == '{' || c == '[' }
func closes(c byte) bool  { return c == '}' || c == ']' }
