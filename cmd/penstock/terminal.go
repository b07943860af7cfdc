package main

import (
	"bytes"
	"fmt"
	"io"
	"os"
	"unicode"
	"unicode/utf8"

	"golang.org/x/sys/unix"
)

// escaper writes characters that could control a terminal as \uXXXX. Standard output and standard error go through it,
// because most commands print text from producers, destinations or unknown servers. JSON uses the same escape, so JSON
// output keeps its meaning. A Write must not end inside a character.
type escaper struct{ raw io.Writer }

func (e escaper) Write(p []byte) (int, error) {
	safe := make([]byte, 0, len(p))

	// Ranging over a string turns an invalid byte, such as an 8-bit CSI, into U+FFFD.
	for _, r := range string(p) {
		if controlsTerminal(r) {
			safe = fmt.Appendf(safe, `\u%04x`, r)
		} else {
			safe = utf8.AppendRune(safe, r)
		}
	}

	if _, err := e.raw.Write(safe); err != nil {
		return 0, err
	}
	return len(p), nil
}

// streamEscaper is an escaper for buffered output, whose writes may end anywhere. It holds back the beginning of a character until
// the rest follows, so it is not safe for concurrent use.
type streamEscaper struct {
	escaper
	held []byte
}

func (e *streamEscaper) Write(p []byte) (int, error) {
	text := append(e.held, p...)
	end := endOfWholeCharacters(text)
	e.held = bytes.Clone(text[end:])

	if _, err := e.escaper.Write(text[:end]); err != nil {
		return 0, err
	}
	return len(p), nil
}

// endOfWholeCharacters returns the length of text without an unfinished character at its end.
func endOfWholeCharacters(text []byte) int {
	for i := max(0, len(text)-utf8.UTFMax+1); i < len(text); i++ {
		if !utf8.FullRune(text[i:]) {
			return i
		}
	}
	return len(text)
}

// controlsTerminal reports whether r can move the cursor, start an escape sequence or reorder text.
func controlsTerminal(r rune) bool {
	// Most text is answered here, without a search in the tables.
	if r <= unicode.MaxLatin1 {
		return r != '\n' && r != '\t' && unicode.IsControl(r)
	}
	return unicode.In(r, unicode.Bidi_Control, unicode.Zl, unicode.Zp)
}

// unescaped returns the writer behind an escaper.
func unescaped(w io.Writer) io.Writer {
	switch e := w.(type) {
	case escaper:
		return e.raw
	case *streamEscaper:
		return e.raw
	}
	return w
}

// isTerminal reports whether stream, which may be a reader or a writer, is a terminal.
func isTerminal(stream any) bool {
	if w, ok := stream.(io.Writer); ok {
		stream = unescaped(w)
	}

	switch s := stream.(type) {
	case *os.File:
		// Only a terminal has a window size. Other character devices, such as /dev/null, reject the request.
		_, err := unix.IoctlGetWinsize(int(s.Fd()), unix.TIOCGWINSZ)
		return err == nil
	case interface{ IsTerminal() bool }:
		return s.IsTerminal()
	}
	return false
}

// isPipe reports whether another program reads what is written to w. Some shells make their pipes from sockets.
func isPipe(w io.Writer) bool {
	f, ok := unescaped(w).(*os.File)
	if !ok {
		return false
	}

	info, err := f.Stat()
	return err == nil && info.Mode()&(os.ModeNamedPipe|os.ModeSocket) != 0
}

// terminalSize returns the dimensions of the terminal behind w, or a default if they are unknown.
func terminalSize(w io.Writer) (columns, rows int) {
	if f, ok := unescaped(w).(*os.File); ok {
		if size, err := unix.IoctlGetWinsize(int(f.Fd()), unix.TIOCGWINSZ); err == nil && size.Col > 0 && size.Row > 0 {
			return int(size.Col), int(size.Row)
		}
	}
	return tableWidth, 24
}

// payloadOut returns the standard output to use for payloads. They are escaped only on a terminal, so a file or a pipe gets
// them byte for byte.
func (a *app) payloadOut() io.Writer {
	raw := unescaped(a.stdout)
	if isTerminal(raw) {
		return &streamEscaper{escaper: escaper{raw}}
	}
	return raw
}
